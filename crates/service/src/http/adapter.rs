//! The interface for serving another system's API on a second port of the HTTP server.

use super::{Body, RequestBody};
use crate::Problem;
use http::{HeaderName, HeaderValue, Method, Request, Response, Uri};
use scatter_auth::Caller;
use std::pin::Pin;

/// The future of [`Adapter::handle`].
pub type Responding<'a> = Pin<Box<dyn Future<Output = Response<Body>> + Send + 'a>>;

/// The handler of a second port. Both ports share their connection limit, TLS, admission and shutdown.
pub trait Adapter: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the header that may carry a bare token in place of `Authorization`.
    fn token_header(&self) -> HeaderName;

    /// Removes a token from the URL, and returns it. It then counts as a value of [`Self::token_header`].
    fn take_token(&self, uri: &mut Uri) -> Option<HeaderValue>;

    /// Returns true if the request counts against the separate rate limit for keep-alives.
    fn is_keep_alive(&self, method: &Method, path: &str) -> bool;

    /// Returns true if a GET is likely to wait long. The server then frees the connection's buffers meanwhile.
    fn is_long_poll(&self, uri: &Uri) -> bool;

    /// Builds the reply to a request that the server rejects.
    fn refusal(&self, problem: Problem) -> Response<Body>;

    /// Handles an admitted request. The adapter acquires the [in-flight permit](Caller::acquire_permit) itself.
    fn handle(&self, request: Request<RequestBody>, caller: Caller) -> Responding<'_>;
}
