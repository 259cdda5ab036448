//! TTL expiry: finds expired keys and idempotency records, and deletes them at the same slot on every replica.
//!
//! ```text
//!  leader                                every replica
//!  log time reaches next_expiry
//!  expired() lists the due items
//!  proposes Expire(key, version ...) --> decided --> deletes each key that is due and still has that version
//! ```
//!
//! A write between the listing and the `Expire` entry changes the key's version, so the new value is not deleted.
//!
//! A tablet's deadline index is ordered by time. If replicas share the tablet, the index mixes their entries, and it
//! keeps the entries of ranges that were released. A scan skips a bounded number of such foreign entries. Occasional
//! sweeps delete the orphaned entries, which belong to no replica.

use super::Expiry;
use super::apply::Applying;
use super::idempotency;
use super::layout::{self, SPACE_PREFIX, Space, damaged};
use super::release;
use super::state_machine::Machine;
use super::tablets::Place;
use crate::codec::Decode;
use crate::ops::Pending;
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::store::{Batch, Store, StoreError, Visit};
use crate::time::LogTime;
use crate::types::Version;
use bytes::Bytes;

/// The number of foreign entries after which one scan of a deadline index stops.
pub(super) const MAX_PASSED: usize = 4_000;

/// The number of skipped index entries that one sweep checks for orphans.
const SWEPT_AT_ONCE: usize = 500;

/// The maximum number of consecutive sweeps to omit. A sweep reads the records of all replicas and rarely finds
/// orphans.
const MOST_PUT_OFF: u32 = 1 << 12;

impl<S: Store> Applying<'_, S> {
    /// Applies an `Expire` entry. Skips items that were overwritten, are not due or are no longer owned.
    pub(super) fn expire(&mut self, body: Bytes) -> Result<(), StoreError> {
        let Ok(due) = Vec::<Expiry>::from_all(body) else { return Ok(()) };
        self.expired = true;
        for expiry in due {
            match expiry {
                Expiry::Key { key, version } => {
                    if !self.locate(&key)? {
                        continue;
                    }
                    let Some(current) = self.current(&key)? else { continue };
                    let is_due = current.deadline.is_some_and(|deadline| deadline <= self.state.log_time);
                    if (current.version == version && is_due).or_bug(Bug::ExpiryUnchecked, || true) {
                        self.next_version();
                        self.delete(&key, current);
                    }
                }
                Expiry::Idempotency { key, method, idempotency_key, version } => {
                    self.expire_record(&key, method, &idempotency_key, version)?;
                }
            }
        }
        Ok(())
    }
}

/// The result of one scan of the deadline indexes.
#[derive(Default, Debug)]
struct Look {
    due: Vec<Expiry>,
    /// A lower bound on the replica's deadlines, apart from due and sealed items. `None` if there are no others.
    next: Option<LogTime>,
    /// The earliest deadline in the sealed range. Sealed items do not expire until the range transfer is resolved.
    held: Option<LogTime>,
}

impl<S: Store> Machine<S> {
    /// Returns up to `limit` items that are due at the group's log time, for the body of an `Expire` entry.
    pub fn expired(&mut self, limit: usize) -> Result<Vec<Expiry>, StoreError> {
        self.expired_at(self.state().log_time, limit)
    }

    /// Returns up to `limit` items that are due at `log_time`. A scan that finds none advances
    /// [`Machine::next_expiry`].
    pub fn expired_at(&mut self, log_time: LogTime, limit: usize) -> Result<Vec<Expiry>, StoreError> {
        if self.next_expiry().is_none_or(|next| next > log_time) {
            return Ok(Vec::new());
        }
        let look = self.look(log_time, limit)?;
        if look.due.is_empty() && limit > 0 {
            self.set_next_expiry(look.next);
            if look.next.is_some_and(|next| next > log_time) {
                self.find_next_expiry()?;
            }
        }
        if self.passed.len() >= SWEPT_AT_ONCE {
            let passed = std::mem::take(&mut self.passed);
            if self.sweeps.is_due() {
                // A failed sweep, as on a full disk, is harmless: later scans skip the same entries again.
                let removed = self.sweep(passed).unwrap_or(false);
                self.sweeps.made(removed);
            }
        }
        Ok(look.due)
    }

    /// Sets `next_expiry` to the earliest deadline, or to a lower bound if too many foreign entries precede it.
    pub(super) fn find_next_expiry(&mut self) -> Result<(), StoreError> {
        let look = self.look(LogTime(u64::MAX), 0)?;
        self.set_next_expiry(look.next);
        Ok(())
    }

    /// Scans both deadline indexes of every tablet for up to `limit` items that are due by `until`. The scan starts at
    /// `next_expiry`, so it does not iterate over deleted entries.
    fn look(&mut self, until: LogTime, limit: usize) -> Result<Look, StoreError> {
        let mut look = Look::default();
        let mut passed = std::mem::take(&mut self.passed);
        for space in [Space::Deadlines, Space::IdempotencyDeadlines] {
            for place in self.tablets().places() {
                self.look_at(space, place, until, limit, &mut look, &mut passed)?;
            }
        }
        self.passed = passed;
        self.hold_expiry(look.held);
        Ok(look)
    }

    /// Scans one deadline index, which other replicas may share. To bound its cost, the scan stops after [`MAX_PASSED`]
    /// foreign entries, and the next scan resumes there. It stops only between two different deadlines, because the
    /// resume point is just a time.
    fn look_at(
        &self,
        space: Space,
        place: Place,
        until: LogTime,
        limit: usize,
        look: &mut Look,
        passed: &mut Vec<Vec<u8>>,
    ) -> Result<(), StoreError> {
        let from = place.stored_bound(self.next_expiry().unwrap_or_default());
        let start = layout::deadline_key(place.tablet, space, (from, Version(0)), &[]);
        let end = layout::space_end(place.tablet, space);
        let sealed = self.state().pending.as_ref().and_then(Pending::sealed);
        let (mut others, mut last, mut failed) = (0, LogTime(0), false);
        self.store().scan(&start, &end, &mut |key, _| {
            let Some((stored, position, expiry)) = parse(space, &key[SPACE_PREFIX..]) else {
                failed = true;
                return Visit::Stop;
            };
            let deadline = place.group_time(stored);
            let here = self.tablets().find(&position.0).is_some_and(|piece| piece.place() == place);
            let held = here && sealed.is_some_and(|sealed| sealed.contains(&position));
            let own = here && !held;
            let full = if own { look.due.len() >= limit } else { others >= MAX_PASSED && deadline > last };
            if deadline > until || full {
                look.next = look.next.into_iter().chain([deadline]).min();
                return Visit::Stop;
            }
            if own {
                look.due.push(expiry);
            } else {
                (others, last) = (others + 1, deadline);
                if held {
                    look.held = look.held.into_iter().chain([deadline]).min();
                } else if passed.len() < SWEPT_AT_ONCE {
                    passed.push(key.to_vec());
                }
            }
            Visit::Continue
        })?;
        if failed { Err(damaged("a deadline index")) } else { Ok(()) }
    }

    /// Deletes the skipped index entries that belong to no replica. Returns true if there were any.
    fn sweep(&mut self, passed: Vec<Vec<u8>>) -> Result<bool, StoreError> {
        let mut removed = false;
        let used = release::references(self.store(), &|_| false)?;
        let mut batch = S::Batch::default();
        for key in passed {
            let space = if key[SPACE_PREFIX - 1] == Space::Deadlines as u8 {
                Space::Deadlines
            } else {
                Space::IdempotencyDeadlines
            };
            let Some((_, position, _)) = parse(space, &key[SPACE_PREFIX..]) else { continue };
            let tablet = layout::tablet_of(&key);
            if !used.iter().any(|piece| piece.tablet == tablet && piece.range.contains(&position)) {
                batch.delete(&key);
                removed = true;
            }
        }
        self.store().write(batch)?;
        Ok(removed)
    }
}

/// Exponential backoff for sweeps that find no orphaned index entries.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Sweeps {
    /// The number of sweeps still to omit.
    left: u32,
    /// The current length of the backoff, in omitted sweeps.
    pause: u32,
}

impl Sweeps {
    fn is_due(&mut self) -> bool {
        let due = self.left == 0;
        self.left = self.left.saturating_sub(1);
        due
    }

    fn made(&mut self, removed: bool) {
        self.pause = if removed { 0 } else { (self.pause * 2 + 1).min(MOST_PUT_OFF) };
        self.left = self.pause;
    }
}

/// Parses the key suffix of a deadline index entry. The returned deadline is as stored, without the clock offset.
pub(super) fn parse(space: Space, rest: &[u8]) -> Option<(LogTime, Position, Expiry)> {
    let ((deadline, version), due) = layout::parse_deadline(rest)?;
    if space == Space::Deadlines {
        let position = Position(Bytes::copy_from_slice(due));
        let key = position.key()?;
        return Some((deadline, position, Expiry::Key { key, version }));
    }
    let (key, method, idempotency_key) = idempotency::parse_rest(due)?;
    Some((deadline, key.position(), Expiry::Idempotency { key, method, idempotency_key, version }))
}
