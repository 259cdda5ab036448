//! Spaces out log writes while many groups are active, so that their entries share one fsync.
//!
//! A leader batches its own group's commands into a few large entries. With many groups, each group has few commands,
//! so the savings must come from sharing the fsync, the socket write and the apply job across groups. After a log write
//! with several entries, the node therefore holds back new commands and log writes. The delay grows with the number of
//! entries, up to the configured linger.

use scatter_core::time::Instant;
use std::time::Duration;

/// A log write delays the next write only if it had at least this many entries. With fewer entries, waiting costs more
/// than it saves.
const MIN_ENTRIES: usize = 4;

/// After a log write with this many entries, the next write waits for the full `consensus.batch_linger_us`.
const FULL_LINGER_ENTRIES: usize = 8;

/// Computes when the next log write is due.
#[derive(Debug)]
pub(super) struct WritePacer {
    linger: Duration,
    due: Instant,
}

impl WritePacer {
    /// Creates a pacer whose maximum delay is `linger`. Zero disables all delays.
    #[must_use]
    pub(super) fn new(linger: Duration) -> Self {
        Self { linger, due: Instant(0) }
    }

    /// Returns the time at which the next write is due, which may be in the past.
    #[must_use]
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Records that a write with `entries` entries was submitted.
    pub(super) fn on_write(&mut self, now: Instant, entries: usize) {
        let share = if entries < MIN_ENTRIES { 0 } else { entries.min(FULL_LINGER_ENTRIES) };
        self.due = now
            .after(self.linger * u32::try_from(share).unwrap_or(0) / u32::try_from(FULL_LINGER_ENTRIES).unwrap_or(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_with_entries_in_last_write() {
        let now = Instant(1_000_000_000);
        let due = |linger_ms, entries| {
            let mut write_pacer = WritePacer::new(Duration::from_millis(linger_ms));
            write_pacer.on_write(now, entries);
            write_pacer.due().since(now)
        };
        for few in [0, 1, 3] {
            assert_eq!(due(2, few), Duration::ZERO);
        }
        assert_eq!(due(2, 4), Duration::from_millis(1));
        assert_eq!(due(2, 6), Duration::from_micros(1500));
        assert_eq!(due(2, 8), Duration::from_millis(2));
        assert_eq!(due(2, 1_000), Duration::from_millis(2));
        assert_eq!(due(0, 1_000), Duration::ZERO);
    }
}
