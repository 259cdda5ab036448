//! Decides all long polls of one range from one shared watch, whatever their indexes are.
//!
//! A new waiter needs a *check*: a short watch that ends at `Live`. It finds the changes that the shared watch began
//! too late for, or has yet to deliver. The waiters that arrive during one check share the next.
//!
//! An index below the end of a group's last gap may belong to a history that a rollback has lost. Only a group can
//! tell, so each such index first gets one check of its own.

use crate::planted::{Bug, OrBug};
use crate::types::Version;
use crate::watch::{Cursor, Event, EventKind, Start};
use std::collections::BTreeSet;

/// The number of old indexes whose own check is remembered.
const MAX_VERIFIED: usize = 1_024;

/// One long poll.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    index: Version,
    /// The number of checks that began before the waiter arrived.
    arrival: u64,
}

/// The state of a [`Waiter`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The range has changed since the index, or the index cannot be continued.
    Changed,
    /// The range was unchanged when the waiter arrived, and the shared watch will deliver the next change.
    Unchanged,
    /// The waiter needs [`RangeWaits::begin_check`].
    Unchecked,
}

/// A running check.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    number: u64,
    index: Version,
    /// The lowest index that the check decides.
    lowest: Version,
    /// True if the check starts at the shared cursor instead of the index.
    is_shared: bool,
    /// True if the check only shows that the index belongs to the current history.
    only_verifies: bool,
    /// The end of the last gap that was known when the check began.
    gap_end: Version,
}

/// The caller's next step in a check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CheckStep {
    /// Pass on the next event.
    Continue,
    /// Stop the check's watch. The waiter may need another check.
    Done,
    /// Stop the check's watch, start the shared watch, and pass its events to [`RangeWaits::on_event`].
    Share(Start),
}

/// The state of the long polls of one range.
#[derive(Default, Debug)]
pub struct RangeWaits {
    /// The highest revision of a known change.
    changed: Version,
    checks: u64,
    /// The last check that became live, while the shared watch runs.
    passed: Option<Check>,
    /// All changes between the lowest index of `passed` and this cursor are known.
    cursor: Cursor,
    /// True if a feed no longer reaches back to `cursor`, which advances only with events.
    is_cursor_lost: bool,
    /// The last check from an index that was reset.
    failed: Option<Check>,
    /// The end of the last known gap.
    gap_end: Version,
    /// Lower indexes that have passed a check of their own since that gap.
    verified: BTreeSet<Version>,
}

impl RangeWaits {
    /// Returns the waiter for a long poll that arrives now.
    #[must_use]
    pub const fn waiter(&self, index: Version) -> Waiter {
        Waiter { index, arrival: self.checks }
    }

    /// Returns the state of a waiter.
    #[must_use]
    pub fn verdict(&self, Waiter { index, arrival }: Waiter) -> Verdict {
        if index < self.changed || self.failed.is_some_and(|check| check.number > arrival && check.index == index) {
            Verdict::Changed
        } else if !self.passed.is_some_and(|check| check.number > arrival && check.lowest <= index)
            || !self.is_verified(index)
        {
            Verdict::Unchecked
        } else if self.cursor.spans().all(|(_, revision)| revision >= Some(index)) {
            Verdict::Unchanged
        } else {
            // All groups have reached every real index, so this one is from the future or from another cluster.
            Verdict::Changed
        }
    }

    /// Returns true if the waiter's check would start at the shared cursor. Any other check may decide only one index.
    #[must_use]
    pub fn shares_check(&self, waiter: Waiter) -> bool {
        self.is_covered(waiter.index) && self.is_verified(waiter.index)
    }

    /// Returns true if all changes between `index` and the shared cursor are known.
    fn is_covered(&self, index: Version) -> bool {
        !self.is_cursor_lost && self.passed.is_some_and(|check| check.lowest <= index)
    }

    fn is_verified(&self, index: Version) -> bool {
        (index >= self.gap_end || self.verified.contains(&index)).or_bug(Bug::LostIndexShared, || true)
    }

    /// Begins a check, and returns the start of its watch. The previous check must have ended or been abandoned.
    pub fn begin_check(&mut self, waiter: Waiter) -> (Check, Start) {
        self.checks += 1;
        let (index, is_shared) = (waiter.index, self.shares_check(waiter));
        let (lowest, cursor) = match self.passed {
            Some(Check { lowest, .. }) if is_shared => (lowest, self.cursor.clone()),
            Some(_) | None => (index, Cursor::uniform(index)),
        };
        let only_verifies = !is_shared && self.is_covered(index);
        (
            Check { number: self.checks, index, lowest, is_shared, only_verifies, gap_end: self.gap_end },
            Start::After(cursor),
        )
    }

    /// Handles an event of a check's watch.
    pub fn on_check_event(&mut self, check: Check, event: &Event) -> CheckStep {
        self.record(event);
        match event.kind {
            EventKind::Changes if self.changed <= check.index => return CheckStep::Continue,
            EventKind::Changes => {}
            EventKind::Whole => return CheckStep::Continue,
            EventKind::Reset if check.is_shared => self.is_cursor_lost = true,
            EventKind::Reset => self.failed = Some(check),
            EventKind::Live | EventKind::Progress if check.only_verifies => self.note_verified(check, event),
            EventKind::Live | EventKind::Progress => {
                if !check.is_shared {
                    self.note_verified(check, event);
                }
                (self.cursor, self.is_cursor_lost) = (self.cursor.joined(&event.cursor), false);
                if self.passed.replace(check).is_none() {
                    return CheckStep::Share(Start::After(self.cursor.clone()));
                }
            }
        }
        CheckStep::Done
    }

    /// Handles an event of the shared watch. Returns false after a reset, or after `None`, which reports that the watch
    /// has ended. The caller then stops the watch, and the waiters need new checks.
    pub fn on_event(&mut self, event: Option<&Event>) -> bool {
        match event.filter(|event| event.kind != EventKind::Reset) {
            Some(event) => {
                self.record(event);
                self.cursor = self.cursor.joined(&event.cursor);
            }
            None => (self.passed, self.cursor, self.verified) = (None, Cursor::default(), BTreeSet::new()),
        }
        self.passed.is_some()
    }

    fn note_verified(&mut self, check: Check, event: &Event) {
        // The check may have ended before a gap that the shared watch has reported meanwhile.
        if check.gap_end.max(event.gap_end) < self.gap_end {
            return;
        }
        if self.verified.len() == MAX_VERIFIED {
            self.verified.pop_first();
        }
        self.verified.insert(check.index);
    }

    fn record(&mut self, event: &Event) {
        if event.gap_end > self.gap_end {
            (self.gap_end, self.verified) = (event.gap_end, BTreeSet::new());
        }
        self.changed = event.changes.iter().map(|change| change.revision).fold(self.changed, Version::max);
    }
}
