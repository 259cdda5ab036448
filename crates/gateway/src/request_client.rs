//! Propagates the trace context of an HTTP request to the client library, and reports the timings in the reply.

use scatter_client::{Client, SpanContext, Trace, TraceId};
use scatter_service::trace::{self, Call, Context, Followed, Note};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The client for one HTTP request. If the request is traced, this client sends the trace context to the nodes.
pub(crate) struct RequestClient<'a> {
    client: &'a Client,
    active: Option<ActiveTrace>,
}

struct ActiveTrace {
    request: Arc<Followed>,
    trace: Trace,
    client: Client,
    started: Instant,
    _call: Option<Call>,
}

impl<'a> RequestClient<'a> {
    /// Wraps `client` for the HTTP request that the current task is handling.
    pub(crate) fn new(client: &'a Client) -> Self {
        let active = trace::followed().and_then(|request| {
            let id = TraceId::new(request.id().to_owned().into())?;
            let call = request.call("call node");
            let parent = call.as_ref().map(Call::context).or(request.context());
            let span = parent.map(|Context { trace, span }| SpanContext { trace, span });
            let trace = Trace::new(id, span, request.asks_times());
            Some(ActiveTrace { request, client: client.traced(&trace), trace, started: Instant::now(), _call: call })
        });
        Self { client, active }
    }

    pub(crate) fn client(&self) -> &Client {
        self.active.as_ref().map_or(self.client, |active| &active.client)
    }

    /// Records the timings of a traced request. Call this after the request has succeeded or failed.
    pub(crate) fn end(self) {
        if let Some(ActiveTrace { request, trace, started, .. }) = self.active {
            record_timings(&request, &trace, started.elapsed());
        }
    }
}

/// Records the node, group and timings of the last attempt that got a reply, and the time before that attempt.
fn record_timings(request: &Followed, trace: &Trace, took: Duration) {
    let (count, attempts) = trace.attempts();
    request.note("attempts", Note::Is(count.to_string()));
    let answered = attempts.iter().rev().find_map(|attempt| Some((attempt, attempt.took?)));
    let Some((attempt, answered_in)) = answered else { return request.note("wait", Note::Took(took)) };
    request.note("node", Note::Is(attempt.node.to_string()));
    request.note("group", Note::Is(attempt.group.to_string()));
    request.note("wait", Note::Took(attempt.sent_after));
    let Some(times) = attempt.times else { return request.note("way", Note::Took(answered_in)) };
    request.note("way", Note::Took(answered_in.saturating_sub(times.total())));
    for (step, took) in times.steps() {
        request.note(step, Note::Took(took));
    }
}
