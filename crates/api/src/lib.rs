//! The REST data API: `PUT`, `GET`, `HEAD` and `DELETE` on `/v1/kv/{key}`, and scans on `/v1/kv`, over any [`Backend`].
//!
//! One request: the path becomes a key, query and headers become a [`ReadRequest`] or [`WriteRequest`], its caller
//! is allowed it, the backend answers, and the answer becomes a reply. What a request may say is checked in `request`; each answer becomes HTTP in
//! `reply` and nowhere else.

mod backend;
mod entity_tag;
mod handler;
mod metrics;
mod openapi;
mod outgoing;
mod reply;
mod request;
mod rights;
mod scan;
mod settings;
mod span;
pub mod testing;
mod wait;

pub use backend::{
    Backend, Consistency, Epoch, Failure, ReadPath, ReadReply, ReadRequest, Reason, ScanReply, ScanRequest, WriteReply,
    WriteRequest,
};
pub use handler::Api;
pub use metrics::ApiMetrics;
pub use openapi::{openapi, openapi_of_service, scan_path};
pub use rights::needs_of;
pub use scan::Scans;
pub use settings::{API_SAMPLE, ApiSettings};
