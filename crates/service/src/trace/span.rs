//! The data model of a span.

use std::borrow::Cow;
use std::time::{Duration, Instant};

/// The IDs that identify a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Context {
    /// The trace ID.
    pub trace: u128,
    /// The span ID.
    pub span: u64,
}

/// The OpenTelemetry span kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The handling of an incoming request.
    Server,
    /// An internal step.
    Internal,
    /// A call to another program.
    Client,
}

/// A timed unit of work within a trace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The trace ID and span ID.
    pub context: Context,
    /// The ID of the parent span.
    pub parent: Option<u64>,
    /// The span kind.
    pub kind: Kind,
    /// The name of the operation.
    pub name: Cow<'static, str>,
    /// The start time.
    pub started: Instant,
    /// The duration.
    pub duration: Duration,
    /// True if the operation failed with a server error. Client errors do not count.
    pub is_failure: bool,
    /// The HTTP response status, if any.
    pub status: Option<u16>,
    /// Additional key-value attributes.
    pub attributes: Vec<(&'static str, String)>,
}

impl Span {
    /// Creates an internal child span with a new ID.
    #[must_use]
    pub fn child(parent: Context, name: &'static str, started: Instant, duration: Duration) -> Self {
        let context = Context { trace: parent.trace, span: rand::random() };
        Self {
            context,
            parent: Some(parent.span),
            kind: Kind::Internal,
            name: name.into(),
            started,
            duration,
            is_failure: false,
            status: None,
            attributes: Vec::new(),
        }
    }
}
