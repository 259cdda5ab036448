//! Request tracing: records when a traced request reaches each step, and emits its log line and spans.
//!
//! ```text
//! arrived ─queue─▶ submitted to the core ─sync─▶ fsynced locally ─agree─▶ decided ─apply─▶ replied
//! ```
//!
//! The driver takes the timestamps. The core is not involved in tracing.

use crate::driver::events::Waiter;
use scatter_core::types::{GroupId, RequestId, WriteId};
use scatter_service::trace::{Context, Kind, Span, record};
use scatter_wire::{ClientBody, ReplyBody, SpanContext, Timed, Times, Trace};
use std::time::{Duration, Instant};

/// A step in the processing of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step {
    /// The request was submitted to the core.
    Submitted,
    /// The write was fsynced to the local log.
    Synced,
    /// A majority has accepted the write or confirmed the read.
    Decided,
}

/// The waiter of a traced request, with the request's timestamps.
#[derive(Debug)]
pub struct TracedWaiter {
    trace: Trace,
    what: &'static str,
    pub(crate) waiter: Waiter,
    arrived: Instant,
    /// When each [`Step`] was reached.
    reached: [Option<Instant>; 3],
}

impl TracedWaiter {
    /// Starts timing a request that has just arrived.
    pub(crate) fn new(trace: Trace, body: &ClientBody, waiter: Waiter) -> Self {
        let what = match body {
            ClientBody::Read { .. } | ClientBody::MemberRead { .. } => "read",
            ClientBody::Write { .. } => "write",
            ClientBody::Describe | ClientBody::Locate { .. } => "look up",
            ClientBody::Administer { .. } => "order",
            ClientBody::Scan { .. } | ClientBody::MemberScan { .. } => "scan",
            ClientBody::Wait { .. } | ClientBody::Leave { .. } => "wait",
            ClientBody::Txn { .. } => "txn",
            ClientBody::Cut { .. } | ClientBody::CutPage { .. } | ClientBody::RangeCutPage { .. } => "cut",
            ClientBody::Watch { .. } | ClientBody::Subscribe { .. } | ClientBody::WatchHistory { .. } => "watch",
            ClientBody::Sessions { .. } | ClientBody::CheckSession { .. } | ClientBody::LookUpSessions { .. } => {
                "sessions"
            }
            ClientBody::Usage { .. } | ClientBody::Partitions { .. } | ClientBody::FindRecord { .. } => "usage",
            ClientBody::Traced { .. } => "request",
        };
        Self { trace, what, waiter, arrived: Instant::now(), reached: [None; 3] }
    }

    /// Records the first time that the request reaches `step`.
    pub(crate) fn record_step(&mut self, step: Step) {
        self.reached[step as usize].get_or_insert_with(Instant::now);
    }

    /// Sends the reply, and emits the log line and spans.
    pub(crate) fn answer(self, body: ReplyBody) {
        let times = times(self.arrived, self.reached, Instant::now());
        self.log(&times, &body);
        if let Some(SpanContext { trace, span }) = self.trace.span {
            self.record(Context { trace, span }, &times, &body);
        }
        self.waiter.answer(if self.trace.times {
            ReplyBody::Timed { reply: Box::new(Timed { times, body }) }
        } else {
            body
        });
    }

    fn log(&self, times: &Times, body: &ReplyBody) {
        let (request_id, what, answer) = (&self.trace.id, self.what, answer(body));
        let [queue_us, sync_us, agree_us, apply_us] = times.steps().map(|(_, took)| took.as_micros() as u64);
        if self.trace.times {
            tracing::info!(
                target: "request", %request_id, what, answer, queue_us, sync_us, agree_us, apply_us,
                "served"
            );
        } else {
            tracing::debug!(
                target: "request", %request_id, what, answer, queue_us, sync_us, agree_us, apply_us,
                "served"
            );
        }
    }

    /// Records one span for the request, with a child span for each step of non-zero duration.
    fn record(&self, parent: Context, times: &Times, body: &ReplyBody) {
        let mut whole = Span::child(parent, self.what, self.arrived, times.total());
        whole.kind = Kind::Server;
        whole.attributes =
            vec![("scatter.request_id", self.trace.id.to_string()), ("scatter.answer", answer(body).to_owned())];
        let context = whole.context;
        record(whole);
        let mut begun = self.arrived;
        for (step, took) in times.steps() {
            if took > Duration::ZERO {
                record(Span::child(context, step, begun, took));
            }
            begun += took;
        }
    }
}

fn answer(body: &ReplyBody) -> &'static str {
    match body {
        ReplyBody::Value { .. } => "value",
        ReplyBody::Outcome { .. } | ReplyBody::Txn { .. } | ReplyBody::Cut { .. } => "outcome",
        ReplyBody::NoView { .. } | ReplyBody::Refused { .. } => "refused",
        ReplyBody::Description { .. } | ReplyBody::Located { .. } => "description",
        ReplyBody::Page { .. } | ReplyBody::Sessions { .. } => "page",
        ReplyBody::Watched { .. } | ReplyBody::WatchHistory { .. } => "changes",
        ReplyBody::Administered { .. }
        | ReplyBody::Woken { .. }
        | ReplyBody::Left
        | ReplyBody::SessionsFound { .. }
        | ReplyBody::Usage { .. }
        | ReplyBody::Partitions { .. }
        | ReplyBody::Recorded { .. }
        | ReplyBody::RecordMoved { .. }
        | ReplyBody::SessionChecked { .. } => "done",
        ReplyBody::Timed { .. } => "times",
    }
}

/// Converts a request's timestamps to the duration of each step. The time of a skipped step is attributed to the next
/// step. For example, the `Synced` step can be skipped when a majority decides the entry before the local fsync
/// completes.
fn times(arrived: Instant, reached: [Option<Instant>; 3], answered: Instant) -> Times {
    let decided = reached[Step::Decided as usize];
    let mut last = arrived;
    let mut until = |moment: Option<Instant>| {
        let moment = moment.map_or(last, |moment| decided.map_or(moment, |decided| moment.min(decided)).max(last));
        moment - std::mem::replace(&mut last, moment)
    };
    let [queue, sync, agree] = reached.map(&mut until);
    Times { queue, sync, agree, apply: answered.saturating_duration_since(last) }
}

/// The traced commands that were proposed but not yet fsynced.
#[derive(Default)]
pub(crate) struct UnsyncedTraces {
    /// Each command with its group and, once known, the log write that contains it.
    requests: Vec<(RequestId, GroupId, Option<WriteId>)>,
}

impl UnsyncedTraces {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Records that a command was submitted to the core.
    pub(crate) fn add(&mut self, request: RequestId, group: GroupId) {
        self.requests.push((request, group, None));
    }

    /// Records `write` as the log write of each traced command for which `has(group)` is true. Skips commands whose log
    /// write is already known.
    pub(crate) fn written(&mut self, write: WriteId, has: impl Fn(GroupId) -> bool) {
        for (_, group, place) in &mut self.requests {
            if place.is_none() && has(*group) {
                *place = Some(write);
            }
        }
    }

    /// Removes and returns the commands whose log write is durable.
    pub(crate) fn synced(&mut self, through: WriteId) -> Vec<RequestId> {
        let synced = self.requests.extract_if(.., |(_, _, write)| write.is_some_and(|write| write <= through));
        synced.map(|(request, _, _)| request).collect()
    }

    /// Keeps only the commands that still have a waiter.
    pub(crate) fn retain(&mut self, waits: impl Fn(RequestId) -> bool) {
        self.requests.retain(|(request, _, _)| waits(*request));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_durations_are_consecutive() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let durations = |reached: [Option<u64>; 3]| {
            let times = times(start, reached.map(|millis| millis.map(at)), at(100));
            times.steps().map(|(_, took)| took.as_millis())
        };
        assert_eq!(durations([Some(1), Some(5), Some(20)]), [1, 4, 15, 80]);
        // A majority decided the entry before the local fsync completed.
        assert_eq!(durations([Some(1), Some(30), Some(20)]), [1, 19, 0, 80]);
        assert_eq!(durations([Some(1), None, Some(20)]), [1, 0, 19, 80]);
        // A read that needed no confirmation.
        assert_eq!(durations([None; 3]), [0, 0, 0, 100]);
    }

    #[test]
    fn a_command_is_synced_with_the_first_write_of_its_group() {
        let mut unsynced = UnsyncedTraces::default();
        for request in 1..=3 {
            unsynced.add(RequestId(request), GroupId(request % 2));
        }
        unsynced.written(WriteId(7), |group| group == GroupId(1));
        unsynced.written(WriteId(8), |_| true);
        assert_eq!(unsynced.synced(WriteId(6)), []);
        assert_eq!(unsynced.synced(WriteId(7)), [RequestId(1), RequestId(3)]);
        unsynced.retain(|request| request != RequestId(2));
        assert!(unsynced.is_empty());
    }
}
