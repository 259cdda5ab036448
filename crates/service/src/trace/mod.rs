//! Following one request: the id that each one has, where its time went, and spans for those who collect them.
//!
//! Every request has an id, its client's own or one made here, which its reply carries, problems and log lines too. A request is *followed* if
//! its client gave the id, asks where the time goes, or was chosen for the trace. Only what is followed is told to nodes, logged, and
//! kept in memory beyond its id.

mod followed;
mod id;
mod otlp;
mod settings;
mod spans;

pub use followed::{Followed, Note};
pub use settings::{Endpoint, Share, TraceSettings};
pub use spans::{Call, Context, Kind, Span, record};

pub(crate) use spans::{Counts, counts, finish, start};

use crate::http::Body;
use http::header::{HeaderName, HeaderValue};
use http::{Request, Response};
use std::pin::{Pin, pin};
use std::sync::Arc;

/// The header that carries a request's id, both ways.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

tokio::task_local! {
    /// The request that the task answers.
    static CURRENT: Current;
}

/// A request while it is answered.
#[derive(Debug)]
pub(crate) struct Current {
    id: HeaderValue,
    followed: Option<Arc<Followed>>,
}

impl Current {
    /// What a request's head says, with an id of its own if it has none that is good.
    pub(crate) fn of<B>(request: &Request<B>) -> Self {
        let followed = Followed::of(request);
        let id = followed.as_ref().map_or_else(id::make, |followed| followed.header().clone());
        Self { id, followed: followed.map(Arc::new) }
    }

    /// Awaits the request's answer, so that all that is said meanwhile can name it. The future stays where it is: it is large.
    pub(crate) async fn around(self, answer: Pin<&mut impl Future<Output = Response<Body>>>) -> Response<Body> {
        let mut scope = pin!(CURRENT.scope(self, answer));
        let mut response = scope.as_mut().await;
        if let Some(current) = scope.take_value() {
            current.end(&mut response);
        }
        response
    }

    /// The request is answered: the reply names it too.
    fn end(self, response: &mut Response<Body>) {
        response.headers_mut().insert(REQUEST_ID, self.id);
        if let Some(followed) = self.followed {
            followed.end(response);
        }
    }
}

/// The id of the request that this task answers.
pub(crate) fn with_id<T>(take: impl FnOnce(&str) -> T) -> Option<T> {
    CURRENT.try_with(|current| current.id.to_str().ok().map(take)).ok().flatten()
}

/// The request that this task answers, if it is followed.
#[must_use]
pub fn followed() -> Option<Arc<Followed>> {
    CURRENT.try_with(|current| current.followed.clone()).ok().flatten()
}
