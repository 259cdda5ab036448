//! Distinguishes transient I/O errors from a failing disk. The errors of flushes and compactions count too.
//!
//! A transient error can be retried, and a single bad sector is [confined](super::damage). A node whose disk keeps
//! failing would stall, or fail reads that other nodes could serve.

use parking_lot::Mutex;
use scatter_core::store::StoreError;
use std::time::{Duration, Instant};

/// How long read errors must recur before the disk is considered to be failing.
const FAILING_AFTER: Duration = Duration::from_secs(120);
/// Recorded read errors are forgotten once no read has failed for this long.
const RESET_AFTER: Duration = Duration::from_secs(600);
/// The text of `EIO` in RocksDB's error messages.
pub(super) const UNREADABLE: &str = "Input/output error";

/// Returns true for an I/O error, such as that of a bad sector.
pub(crate) fn is_unreadable(error: &StoreError) -> bool {
    matches!(error, StoreError::Failed(text) if text.contains(UNREADABLE))
}

/// Returns true if RocksDB's message reports an I/O error while reading an SST file.
pub(super) fn is_unreadable_table(text: &str) -> bool {
    text.contains(UNREADABLE) && text.contains("While pread") && super::damage::table_name(text).is_some()
}

/// The times of the first and the last read error in the current series.
#[derive(Debug, Default)]
pub(super) struct FailedReads(Mutex<Option<(Instant, Instant)>>);

impl FailedReads {
    /// Records a failed read if it was caused by an I/O error.
    pub(super) fn record(&self, error: &StoreError, now: Instant) {
        if !is_unreadable(error) {
            return;
        }
        let mut failed = self.0.lock();
        let first = failed.filter(|(_, last)| now.duration_since(*last) < RESET_AFTER).map_or(now, |(first, _)| first);
        *failed = Some((first, now));
    }

    /// Returns true if a read has failed within `time` before `now`.
    pub(super) fn within(&self, time: Duration, now: Instant) -> bool {
        self.0.lock().is_some_and(|(_, last)| now.duration_since(last) < time)
    }

    /// Returns true if read errors have recurred for long enough to indicate a failing disk.
    pub(super) fn are_persistent(&self, now: Instant) -> bool {
        self.0.lock().is_some_and(|(first, last)| {
            last.duration_since(first) >= FAILING_AFTER && now.duration_since(last) < RESET_AFTER
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recurring_read_errors_mark_disk_as_failing_until_they_stop() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let failed = FailedReads::default();
        let note = |text: &str, seconds| failed.record(&StoreError::Failed(text.to_owned()), after(seconds));
        note("IO error: Too many open files", 0);
        assert!(!failed.within(RESET_AFTER, after(0)));
        let unreadable = "IO error: While pread: 12.sst: Input/output error";
        note(unreadable, 0);
        assert!(failed.within(Duration::from_secs(10), after(9)) && !failed.within(Duration::from_secs(10), after(10)));
        note(unreadable, 119);
        assert!(!failed.are_persistent(after(119)));
        note(unreadable, 121);
        assert!(failed.are_persistent(after(121)) && failed.are_persistent(after(720)));
        assert!(!failed.are_persistent(after(721)));
        // A new series of errors starts.
        note(unreadable, 800);
        assert!(!failed.are_persistent(after(800)));
    }
}
