//! The metrics of watches.

use prometheus::{IntGauge, Registry};

/// The node's metrics of watches.
pub struct WatchCounts {
    polls: IntGauge,
    history_bytes: IntGauge,
}

impl WatchCounts {
    pub(super) fn new() -> prometheus::Result<Self> {
        Ok(Self {
            polls: IntGauge::new("scatter_watch_polls", "Polls of watches that wait for changes at this node.")?,
            history_bytes: IntGauge::new(
                "scatter_watch_history_bytes",
                "Size of the recent changes from which watches can resume.",
            )?,
        })
    }

    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.polls.clone()))?;
        registry.register(Box::new(self.history_bytes.clone()))
    }

    pub(crate) fn set(&self, polls: usize, history_bytes: usize) {
        self.polls.set(polls as i64);
        self.history_bytes.set(history_bytes as i64);
    }
}
