//! One request that somebody follows: what it tells the nodes, and what its attempts met.

use parking_lot::Mutex;
use scatter_core::types::{GroupId, NodeId};
use scatter_wire::{ClientBody, ReplyBody, SpanContext, Times, TraceId, Traced};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most attempts that are kept; further ones are only counted.
const MOST_ATTEMPTS: usize = 16;

/// A request that is followed. [`crate::Client::traced`] makes a client whose requests carry it; clones are the same request.
#[derive(Clone, Debug)]
pub struct Trace {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    head: scatter_wire::Trace,
    begun: Instant,
    attempts: Mutex<Attempts>,
}

#[derive(Default, Debug)]
struct Attempts {
    kept: Vec<Attempt>,
    count: u32,
}

/// One attempt of a followed request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// Who was asked.
    pub node: NodeId,
    /// As what: the group that it is believed to be a member of.
    pub group: GroupId,
    /// How long after the request began it was sent.
    pub sent_after: Duration,
    /// How long the answer took; `None` if there was none.
    pub took: Option<Duration>,
    /// Where the node spent its time, if it was asked and knows how to tell.
    pub times: Option<Times>,
}

impl Trace {
    /// A request of this id, whose time begins here. Nodes put their spans under `span`, if there is one, and with `times` tell where the time
    /// went.
    #[must_use]
    pub fn new(id: TraceId, span: Option<SpanContext>, times: bool) -> Self {
        let head = scatter_wire::Trace { id, span, times };
        Self { inner: Arc::new(Inner { head, begun: Instant::now(), attempts: Mutex::default() }) }
    }

    /// How many attempts were made, and the first of them.
    #[must_use]
    pub fn attempts(&self) -> (u32, Vec<Attempt>) {
        let attempts = self.inner.attempts.lock();
        (attempts.count, attempts.kept.clone())
    }

    /// The request as a node gets it that knows traces.
    pub(crate) fn mark(&self, body: ClientBody) -> ClientBody {
        ClientBody::Traced { request: Box::new(Traced { trace: self.inner.head.clone(), body }) }
    }

    /// An attempt was sent. `at` is from before it left: the node may be at work on it, or done, by the time this is called.
    pub(crate) fn sent(&self, node: NodeId, group: GroupId, at: Instant) {
        let mut attempts = self.inner.attempts.lock();
        attempts.count += 1;
        if attempts.kept.len() < MOST_ATTEMPTS {
            let sent_after = at.saturating_duration_since(self.inner.begun);
            attempts.kept.push(Attempt { node, group, sent_after, took: None, times: None });
        }
    }

    /// A node has answered: the reply itself, without the times that may come with it.
    pub(crate) fn answered(&self, node: NodeId, reply: ReplyBody) -> ReplyBody {
        let (times, body) = match reply {
            ReplyBody::Timed { reply } => (Some(reply.times), reply.body),
            body => (None, body),
        };
        let mut attempts = self.inner.attempts.lock();
        // A node has one attempt of a request at a time.
        if let Some(attempt) = attempts.kept.iter_mut().rfind(|attempt| attempt.node == node && attempt.took.is_none())
        {
            attempt.took = Some(self.inner.begun.elapsed().saturating_sub(attempt.sent_after));
            attempt.times = times;
        }
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_counts_from_before_it_left_however_late_it_is_noted() {
        let trace = Trace::new(TraceId::new("a".into()).expect("an id"), None, true);
        trace.sent(NodeId(1), GroupId(1), trace.inner.begun);
        assert_eq!(trace.attempts().1[0].sent_after, Duration::ZERO);
    }
}
