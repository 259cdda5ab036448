//! TTL expiry: finds expired keys and idempotency records, and deletes them at the same slot on every replica.
//!
//! ```text
//!  leader                                every replica
//!  log time reaches next_expiry
//!  list_expired() lists the due items
//!  proposes Expire(key, version ...) --> decided --> deletes each key that is still due
//! ```
//!
//! A key that was written between the listing and the `Expire` entry is judged by its current deadline: a put replaces
//! the deadline, but an `add` keeps it. Below feature level 7, any such write keeps the key until it is listed again.
//!
//! A tablet's deadline indexes are divided into [`queue`]s, each ordered by time. If replicas share the tablet, a queue
//! mixes their entries, and it keeps the entries of ranges that were released. A scan skips a bounded number of such
//! foreign entries. Occasional sweeps delete the orphaned entries, which belong to no replica.

mod queue;

pub(super) use queue::{Fronts, Queue};

use super::Expiry;
use super::Rule;
use super::apply::ApplyContext;
use super::idempotency;
use super::layout::{self, corrupt};
use super::read_set::of_expiry;
use super::release;
use super::state_machine::StateMachine;
use super::tablets::Location;
use crate::codec::{Decode, Encode};
use crate::ops::Pending;
use crate::planted::{self, Bug, OrBug};
use crate::ring::{Key, Position};
use crate::store::{Batch, Store, StoreError, Visit, check_lost};
use crate::time::LogTime;
use crate::types::Version;
use crate::watch::DeleteCause;
use bytes::{Bytes, BytesMut};

/// How long a key is kept after its TTL deadline. This grace period is needed because log time can briefly be ahead by
/// the same amount, after a range transfer or a leader change.
pub(crate) const EXPIRY_GRACE_MICROS: u64 = crate::ops::transitions::TRANSFER_MICROS.unsigned_abs();

/// The maximum number of items in one `Expire` entry, which delays all other commands while it is applied.
const MAX_LISTED: usize = 10_000;

/// The size at which an `Expire` entry takes no further item.
const MAX_LISTED_BYTES: usize = 1 << 20;

/// The number of deadline index entries that one scan skips before it stops. A scan skips keys that are outside this
/// replica's range or are sealed (frozen) for a range transfer.
pub(super) const MAX_SKIPPED: usize = 4_000;

/// The number of deadline index entries that one sweep checks. A sweep examines the entries that an expiry scan has
/// skipped, and deletes those that belong to no replica.
const SWEEP_BATCH: usize = 500;

/// The maximum number of sweeps omitted in a row. A sweep deletes deadline index entries that belong to no replica.
/// Sweeps back off because each one reads the metadata of all replicas, and most find nothing to delete.
const MAX_SWEEP_BACKOFF: u32 = 1 << 12;

impl<S: Store> ApplyContext<'_, S> {
    /// Returns true if the deadline of a key or session has passed, including its grace period.
    pub(super) fn has_passed(&self, deadline: LogTime) -> bool {
        deadline.after_micros(EXPIRY_GRACE_MICROS) <= self.state.log_time
    }

    /// Applies an `Expire` entry. Skips an item if it is locked by a transaction, is not due, or has left this group.
    pub(super) fn expire(&mut self, body: Bytes) -> Result<(), StoreError> {
        let Ok(due) = Vec::<Expiry>::from_all(body) else { return Ok(()) };
        // Release 0.3.0 cannot decode such an entry, and ignores all of it.
        if !self.state.follows(Rule::SurplusExpires) && due.contains(&Expiry::Surplus) {
            return Ok(());
        }
        self.expired = true;
        for expiry in due {
            match expiry {
                Expiry::Key { key, version } => {
                    let is_locked = self.transactions.conflicts(&key, true).or_bug(Bug::LockedKeyExpires, || false);
                    if is_locked || !self.locate(&key)? {
                        continue;
                    }
                    let Some(current) = self.current(&key)? else { continue };
                    let is_due = current.deadline.is_some_and(|deadline| {
                        if current.version == version {
                            deadline <= self.state.log_time
                        } else {
                            self.state.follows(Rule::RewrittenKeysExpire).or_bug(Bug::AddsExtendTtl, || false)
                                && self.has_passed(deadline)
                        }
                    });
                    if is_due.or_bug(Bug::ExpiryUnchecked, || true) {
                        if !planted::on(Bug::ExpiryKeepsRevision) {
                            self.next_version();
                        }
                        self.delete(&key, current, self.state.revision, DeleteCause::Expired);
                    }
                }
                Expiry::Idempotency { key, method, idempotency_key, version } => {
                    self.expire_record(&key, method, &idempotency_key, version)?;
                }
                Expiry::Session { id } => self.expire_session(id)?,
                Expiry::Surplus => self.evict_surplus()?,
            }
        }
        Ok(())
    }
}

/// The items for one `Expire` entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpiryList {
    /// The encoded list of [`Expiry`].
    pub body: Bytes,
    /// The number of items.
    pub items: usize,
    /// The earliest deadline among the items. Surplus idempotency records have none.
    pub oldest: Option<LogTime>,
    /// True if the list has reached a limit, so that more items may be due.
    pub is_full: bool,
}

impl Default for ExpiryList {
    fn default() -> Self {
        Self { body: Vec::<Expiry>::new().to_bytes(), items: 0, oldest: None, is_full: false }
    }
}

/// The result of one scan of a queue.
#[derive(Default, Debug)]
struct DeadlineScan {
    due: Vec<Expiry>,
    /// The earliest deadline in `due`.
    oldest: Option<LogTime>,
    /// A lower bound on the deadlines of the items that are neither held nor in `due`. `None` if no items remain.
    next: Option<LogTime>,
    /// The earliest deadline of a held item. An item is held, and does not expire, while its range is sealed for a
    /// range transfer or while a transaction has locked it.
    held_deadline: Option<LogTime>,
    /// The due keys that a lock holds.
    overdue: Vec<Key>,
}

impl<S: Store> StateMachine<S> {
    /// Returns up to `limit` items that are due at the group's log time, for the body of an `Expire` entry.
    pub fn expired(&mut self, limit: usize) -> Result<Vec<Expiry>, StoreError> {
        self.expired_at(self.state().log_time, limit)
    }

    /// Returns up to `limit` items that are due at `log_time`. A scan that finds none advances
    /// [`StateMachine::next_expiry`].
    pub fn expired_at(&mut self, log_time: LogTime, limit: usize) -> Result<Vec<Expiry>, StoreError> {
        Ok(self.due_at(log_time, limit)?.0)
    }

    /// Lists as many of the items that are due at `log_time` as fit into an `Expire` entry.
    pub(crate) fn list_expired(&mut self, log_time: LogTime) -> Result<ExpiryList, StoreError> {
        let (mut due, oldest) = self.due_at(log_time, MAX_LISTED)?;
        let mut encoded = BytesMut::new();
        let fills = |item: &Expiry| {
            item.encode(&mut encoded);
            encoded.len() >= MAX_LISTED_BYTES
        };
        let limit = due.iter().position(fills).map_or(MAX_LISTED, |last| last + 1);
        due.truncate(limit);
        Ok(ExpiryList { body: due.to_bytes(), items: due.len(), oldest, is_full: due.len() == limit })
    }

    /// Returns up to `limit` due items, and the earliest of their deadlines.
    fn due_at(&mut self, log_time: LogTime, limit: usize) -> Result<(Vec<Expiry>, Option<LogTime>), StoreError> {
        let first_session = self.transactions().sessions().deadlines().next().map(|(deadline, _)| deadline);
        let mut oldest = first_session.filter(|deadline| *deadline <= log_time);
        let sessions = self.transactions().sessions().deadlines().take_while(|(deadline, _)| *deadline <= log_time);
        let mut due: Vec<Expiry> = sessions.take(limit).map(|(_, id)| Expiry::Session { id }).collect();
        let (indexed, oldest_indexed) = self.expired_in_indexes(log_time, limit - due.len())?;
        oldest = oldest.into_iter().chain(oldest_indexed).min();
        due.extend(indexed);
        match self.is_surplus_due(log_time) {
            Err(StoreError::Damaged) if self.is_sole_voter() => {}
            is_due => due.extend((is_due? && due.len() < limit).then_some(Expiry::Surplus)),
        }
        Ok((due, oldest))
    }

    /// Like [`Self::due_at`], for keys and idempotency records. The queues take turns in the result.
    fn expired_in_indexes(
        &mut self,
        log_time: LogTime,
        limit: usize,
    ) -> Result<(Vec<Expiry>, Option<LogTime>), StoreError> {
        let (mut turns, mut oldest, mut full_queues) = (Vec::new(), None, 0);
        for queue in self.fronts.due_by(log_time).filter(|_| limit > 0) {
            // A queue cannot get more turns than this beside the full ones.
            let share = limit.div_ceil(full_queues + 1);
            let scan = self.scan_queue(queue, log_time, share)?;
            scan.overdue.iter().for_each(|key| self.transactions.note_overdue(key));
            if scan.due.is_empty() {
                self.fronts.set(queue, scan.next);
                if scan.next.is_some_and(|next| next > log_time) {
                    self.advance_front(queue)?;
                }
            }
            full_queues += usize::from(scan.due.len() == share);
            oldest = oldest.into_iter().chain(scan.oldest).min();
            turns.extend(scan.due.into_iter().enumerate());
        }
        turns.sort_by_key(|(turn, _)| *turn);
        let due = Vec::from_iter(turns.into_iter().take(limit).map(|(_, expiry)| expiry));
        // A sole voter reads the records first, because it could not replay an expiry of a lost one. The next scan
        // skips the lost records.
        if self.is_sole_voter() {
            let mut records = due.iter().filter_map(|expiry| of_expiry(self.tablets(), expiry));
            match records.try_for_each(|at| self.store().inspect(&at, &mut |_| {})) {
                Err(StoreError::Damaged) => return Ok((Vec::new(), None)),
                result => result?,
            }
        }
        if self.skipped.len() >= SWEEP_BATCH {
            let skipped = std::mem::take(&mut self.skipped);
            if self.sweep_backoff.is_due() {
                // A sweep can fail, for example on a full disk. This is harmless: the orphaned index entries remain,
                // and later scans skip them again.
                let removed = self.sweep(skipped).unwrap_or(false);
                self.sweep_backoff.record_result(removed);
            }
        }
        Ok((due, oldest))
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        self.state().configuration.voters().all(|voter| voter.node == self.name().node)
    }

    /// Searches all queues for their earliest deadlines. After an error, the fronts are still lower bounds.
    pub(super) fn find_next_expiry(&mut self) -> Result<(), StoreError> {
        self.set_next_expiry(Some(LogTime(0)));
        self.advance_due_fronts()
    }

    /// Advances the fronts of the queues from which items may have expired.
    pub(super) fn advance_due_fronts(&mut self) -> Result<(), StoreError> {
        self.fronts.due_by(self.state().log_time).try_for_each(|queue| self.advance_front(queue))
    }

    /// Sets a queue's front to its earliest deadline. If the scan has to skip too many index entries of other ranges,
    /// sets it to a lower bound instead.
    fn advance_front(&mut self, queue: Queue) -> Result<(), StoreError> {
        let scan = self.scan_queue(queue, LogTime(u64::MAX), 0)?;
        self.fronts.set(queue, scan.next);
        Ok(())
    }

    /// Scans a queue, in every tablet, for up to `limit` items that are due by `until`. The scan starts at the queue's
    /// front, so it does not iterate over the deleted entries before that time.
    fn scan_queue(&mut self, queue: Queue, until: LogTime, limit: usize) -> Result<DeadlineScan, StoreError> {
        let mut scan = DeadlineScan::default();
        let mut skipped = std::mem::take(&mut self.skipped);
        for location in self.tablets().locations() {
            match self.scan_index(queue, location, until, limit, &mut scan, &mut skipped) {
                // No rebuild will restore the index, and everything else must still expire.
                Err(StoreError::Damaged) if self.is_sole_voter() => {}
                result => result?,
            }
        }
        self.skipped = skipped;
        if let Some(held) = scan.held_deadline {
            self.held_fronts.lower(queue, held);
        }
        Ok(scan)
    }

    /// Scans a queue in one tablet, which other replicas may share. To bound its cost, the scan stops after skipping
    /// [`MAX_SKIPPED`] entries of other ranges. The next scan resumes at the deadline where this scan stopped. A
    /// deadline cannot identify one entry among several with that deadline, so the scan keeps skipping past the limit
    /// until the deadline changes.
    fn scan_index(
        &self,
        queue: Queue,
        location: Location,
        until: LogTime,
        limit: usize,
        scan: &mut DeadlineScan,
        skipped: &mut Vec<Vec<u8>>,
    ) -> Result<(), StoreError> {
        let front = location.stored_bound(self.fronts.of(queue).unwrap_or_default());
        let (start, end) = (queue.index_key(location.tablet, (front, Version(0)), &[]), queue.end(location.tablet));
        let sealed = self.state().pending.as_ref().and_then(Pending::sealed);
        let lost = if self.is_sole_voter() { self.store().lost_spans() } else { Vec::new() };
        let is_lost = |expiry: &Expiry| {
            !lost.is_empty()
                && of_expiry(self.tablets(), expiry).is_some_and(|at| check_lost(&lost, &at, &at, true).is_err())
        };
        let (mut foreign, mut last, mut failed) = (0, LogTime(0), false);
        self.store().scan(&start, &end, &mut |key, _| {
            let Some(IndexEntry { stored, position, expiry, .. }) = IndexEntry::parse(key) else {
                failed = true;
                return Visit::Stop;
            };
            let deadline = location.group_time(stored);
            let here = self.tablets().find(&position.0).is_some_and(|piece| piece.location() == location);
            let is_locked = matches!(&expiry, Expiry::Key { key, .. } if self.transactions().conflicts(key, true));
            let is_locked =
                is_locked.or_bug(Bug::LockedKeyExpires, || false).or_bug(Bug::LockedExpiryRepeated, || false);
            let is_held = here && (is_locked || sealed.is_some_and(|sealed| sealed.contains(&position)));
            let own = here && !is_held && !is_lost(&expiry);
            let full = if own { scan.due.len() >= limit } else { foreign >= MAX_SKIPPED && deadline > last };
            if deadline > until || full {
                scan.next = scan.next.into_iter().chain([deadline]).min();
                return Visit::Stop;
            }
            if own {
                scan.due.push(expiry);
                scan.oldest = scan.oldest.into_iter().chain([deadline]).min();
            } else {
                (foreign, last) = (foreign + 1, deadline);
                if is_held {
                    if let Expiry::Key { key, .. } = &expiry
                        && is_locked
                        && !is_lost(&expiry)
                    {
                        scan.overdue.push(key.clone());
                    }
                    scan.held_deadline = scan.held_deadline.into_iter().chain([deadline]).min();
                } else if skipped.len() < SWEEP_BATCH {
                    skipped.push(key.to_vec());
                }
            }
            Visit::Continue
        })?;
        if failed { Err(corrupt("a deadline index")) } else { Ok(()) }
    }

    /// Deletes the skipped index entries that belong to no replica. Returns true if there were any.
    fn sweep(&mut self, skipped: Vec<Vec<u8>>) -> Result<bool, StoreError> {
        let mut removed = false;
        let used = release::references(self.store(), &|_| false)?;
        let mut batch = S::Batch::default();
        for key in skipped {
            let Some(IndexEntry { position, .. }) = IndexEntry::parse(&key) else { continue };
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
pub(super) struct SweepBackoff {
    /// The number of sweeps still to omit.
    left: u32,
    /// The current length of the backoff, in omitted sweeps.
    pause: u32,
}

impl SweepBackoff {
    fn is_due(&mut self) -> bool {
        let due = self.left == 0;
        self.left = self.left.saturating_sub(1);
        due
    }

    fn record_result(&mut self, removed: bool) {
        self.pause = if removed { 0 } else { (self.pause * 2 + 1).min(MAX_SWEEP_BACKOFF) };
        self.left = self.pause;
    }
}

/// An entry of a deadline index.
pub(super) struct IndexEntry<'a> {
    pub(super) queue: Queue,
    /// The deadline as it is stored. To convert it to the group's log time, add the tablet's clock offset.
    pub(super) stored: LogTime,
    pub(super) version: Version,
    /// The key suffix of the expiring item.
    pub(super) due: &'a [u8],
    pub(super) position: Position,
    pub(super) expiry: Expiry,
}

impl<'a> IndexEntry<'a> {
    /// Parses the entry's store key.
    pub(super) fn parse(key: &'a [u8]) -> Option<Self> {
        let (queue, rest) = Queue::split(key)?;
        let ((stored, version), due) = layout::parse_deadline(rest)?;
        let (position, expiry) = if queue == Queue::IDEMPOTENCY {
            let (key, method, idempotency_key) = idempotency::parse_suffix(due)?;
            (key.position(), Expiry::Idempotency { key, method, idempotency_key, version })
        } else {
            let position = Position(Bytes::copy_from_slice(due));
            let key = position.key()?;
            (position, Expiry::Key { key, version })
        };
        Some(Self { queue, stored, version, due, position, expiry })
    }
}
