//! The interface between the HTTP server and the code that handles requests.

use super::{Body, RequestBody};
use http::{Request, Response};
use scatter_auth::Caller;
use std::future::Future;
use std::sync::Arc;

/// An HTTP request handler.
pub trait Handler: Send + Sync + 'static {
    /// Handles one request. The future is dropped if the client disconnects.
    fn handle(&self, request: Request<RequestBody>, caller: Caller) -> impl Future<Output = Response<Body>> + Send;
}

impl<H: Handler> Handler for Arc<H> {
    fn handle(&self, request: Request<RequestBody>, caller: Caller) -> impl Future<Output = Response<Body>> + Send {
        H::handle(self, request, caller)
    }
}
