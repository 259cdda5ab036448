//! Decides how long a positive answer must last before `--wait` accepts it.

use super::OkToStop;
use super::report::Report;
use std::time::{Duration, Instant};

/// The time for which a doubtful answer must last. It exceeds the pause between two restarts of a Kubernetes rollout.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(10);

/// A rollout may be in progress while any node is younger than this. A node can take that long to become ready.
const RECENT_START: Duration = Duration::from_secs(3600);

/// The answers so far.
#[derive(Default)]
pub(super) struct Settling {
    was_refused: bool,
    ok_since: Option<Instant>,
}

impl Settling {
    /// Records a refusal or a failed request. Lag in an early report confirms nothing, as busy replicas lag.
    pub(super) fn on_refusal(&mut self, is_confirmed: bool) {
        *self = Self { was_refused: self.was_refused || is_confirmed, ok_since: None };
    }

    pub(super) fn was_refused(&self) -> bool {
        self.was_refused
    }

    /// Records a report that allows the stop, and returns true if the answer is final. The report may fall into a
    /// pause of a fault that comes and goes, or between two restarts of a rollout.
    pub(super) fn on_ok(&mut self, question: &OkToStop, report: &Report, now: Instant) -> bool {
        let is_young = |up_ms: Option<u64>| up_ms.is_none_or(|ms| Duration::from_millis(ms) < RECENT_START);
        let may_roll_out = question.any && report.health.iter().any(|node| is_young(node.up_ms));
        let is_doubtful = question.wait && (self.was_refused || may_roll_out);
        !is_doubtful || now - *self.ok_since.get_or_insert(now) >= SETTLE_TIME
    }
}
