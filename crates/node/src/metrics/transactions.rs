//! The metrics of the transaction protocol, and of the sessions that share it.

use prometheus::{Gauge, IntGauge, Registry};
use scatter_core::serving::Backlog;
use scatter_core::txn::TxnOutcome;
use scatter_service::metrics::Counters;

/// The values of the label `outcome`, in the order of [`TxnCounts::on_outcome`].
const OUTCOMES: [&str; 17] = [
    "prepared",
    "read",
    "decided",
    "cut",
    "aborted",
    "idempotency_mismatch",
    "stale",
    "unknown",
    "blocked",
    "full",
    "unsupported",
    "resolved",
    "settled",
    "session",
    "condition_failed",
    "ranges_too_large",
    "anchored",
];

/// The node's transaction metrics.
pub struct TxnCounts {
    outcomes: Counters,
    intents: IntGauge,
    commit_records: IntGauge,
    oldest_intent: Gauge,
    lock_waiters: IntGauge,
    sessions: IntGauge,
    bindings: IntGauge,
    oldest_cleanup: Gauge,
}

impl TxnCounts {
    pub(super) fn new() -> prometheus::Result<Self> {
        Ok(Self {
            outcomes: Counters::new(
                "scatter_txn_outcomes_total",
                "Replies to requests of the transaction protocol, by outcome.",
                &["outcome"],
                &OUTCOMES.map(|name| vec![name]),
            )?,
            intents: IntGauge::new(
                "scatter_txn_intents",
                "Key locks (intents) of unfinished transactions in the groups that this node leads.",
            )?,
            commit_records: IntGauge::new(
                "scatter_txn_commit_records",
                "Commit records of unfinished transactions in the groups that this node leads.",
            )?,
            oldest_intent: Gauge::new(
                "scatter_txn_oldest_intent_seconds",
                "Time for which this node has seen the oldest intent in the groups that it leads.",
            )?,
            lock_waiters: IntGauge::new(
                "scatter_txn_lock_waiters",
                "Requests waiting for keys that transactions have locked.",
            )?,
            sessions: IntGauge::new("scatter_sessions", "Sessions in the groups that this node leads.")?,
            bindings: IntGauge::new(
                "scatter_session_bindings",
                "Keys bound to the sessions in the groups that this node leads.",
            )?,
            oldest_cleanup: Gauge::new(
                "scatter_session_cleanup_oldest_seconds",
                "Longest time for which this node has been deleting the keys of an ended session.",
            )?,
        })
    }

    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.outcomes.clone()))?;
        registry.register(Box::new(self.oldest_intent.clone()))?;
        registry.register(Box::new(self.oldest_cleanup.clone()))?;
        let gauges = [&self.intents, &self.commit_records, &self.lock_waiters, &self.sessions, &self.bindings];
        gauges.into_iter().try_for_each(|gauge| registry.register(Box::new(gauge.clone())))
    }

    /// Counts a reply.
    pub fn on_outcome(&self, outcome: &TxnOutcome) {
        self.outcomes.increment(match outcome {
            TxnOutcome::Prepared { .. } => 0,
            TxnOutcome::Read { .. } | TxnOutcome::Scanned { .. } => 1,
            TxnOutcome::Decided { verdict } if verdict.failed.is_some() => 14,
            TxnOutcome::Decided { .. } => 2,
            TxnOutcome::Cut { .. } | TxnOutcome::Divide { .. } => 3,
            TxnOutcome::Aborted => 4,
            TxnOutcome::IdempotencyMismatch => 5,
            TxnOutcome::Stale { .. } => 6,
            TxnOutcome::Unknown => 7,
            TxnOutcome::Blocked => 8,
            TxnOutcome::Full => 9,
            TxnOutcome::Unsupported => 10,
            TxnOutcome::Resolved { .. } => 11,
            TxnOutcome::Settled { .. } => 12,
            TxnOutcome::Session { .. } => 13,
            TxnOutcome::RangesTooLarge => 15,
            TxnOutcome::Anchored { .. } => 16,
        });
    }

    /// Publishes the result of the resolver's last sweep.
    pub fn set_backlog(&self, backlog: Backlog) {
        self.intents.set(backlog.intents as i64);
        self.commit_records.set(backlog.commit_records as i64);
        self.oldest_intent.set(backlog.oldest_intent.as_secs_f64());
        self.sessions.set(backlog.sessions.sessions as i64);
        self.bindings.set(backlog.sessions.bindings as i64);
        self.oldest_cleanup.set(backlog.sessions.oldest_cleanup.as_secs_f64());
    }

    /// Publishes the number of requests in the lock queues.
    pub fn set_lock_waiters(&self, waiters: usize) {
        self.lock_waiters.set(waiters as i64);
    }

    /// Returns true if any request is in the lock queues.
    #[must_use]
    pub fn has_lock_waiters(&self) -> bool {
        self.lock_waiters.get() > 0
    }
}
