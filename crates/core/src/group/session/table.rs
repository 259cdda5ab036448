//! The in-memory copy of a group's sessions and bindings. They are stored with the transaction records, at the position
//! of the session, and move with that position.

use crate::codec_struct;
use crate::group::Limits;
use crate::planted::{Bug, OrBug};
use crate::ring::{Key, Position};
use crate::session::{Details, MAX_BINDING_BYTES, MAX_SESSIONS, SessionId, SessionInfo, SessionLimit};
use crate::time::LogTime;
use crate::types::Version;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The approximate memory size of a binding, excluding its key.
const BINDING_BYTES: usize = 128;

/// The number of sessions that are pruned in turn when a `Bind` meets a limit that they share.
const PRUNED_PER_REJECTION: usize = 256;

/// How long a request to prune stays visible to the leader.
const PRUNE_PERIOD_MICROS: u64 = 30_000_000;

/// The stored state of a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionRecord {
    /// The session.
    pub id: SessionId,
    /// The creator's name.
    pub owner: Bytes,
    /// The time to live in milliseconds.
    pub ttl_ms: u32,
    /// The end of the time to live. In the store, it is relative to the tablet's clock offset.
    pub deadline: LogTime,
    /// True if the session has ended. The record stays until its last binding is removed.
    pub has_ended: bool,
}

codec_struct!(SessionRecord { id, owner, ttl_ms, deadline, has_ended });

/// The record that a key is bound to a session, or may become bound to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BindingRecord {
    /// The session.
    pub id: SessionId,
    /// The key.
    pub key: Key,
    /// The highest permit that was issued for the key.
    pub permit: Version,
}

codec_struct!(BindingRecord { id, key, permit });

/// A session with its bindings.
#[derive(Clone, Debug)]
pub struct Session {
    /// The stored state.
    pub record: SessionRecord,
    /// The details, unless the session was created below feature level 8. They have a record of their own, which
    /// keep-alives do not rewrite.
    pub details: Option<Box<Details>>,
    /// The highest permit for each key.
    pub bindings: BTreeMap<Key, Version>,
    /// A number that rises whenever the bindings should be pruned. It is local to the replica.
    pub(crate) prune_requests: u64,
    /// The number of bindings that were added since the last request to prune.
    added: usize,
    /// A request to prune lapses once keep-alives have moved the deadline past this time.
    prune_until: LogTime,
}

impl Session {
    pub(super) fn is_permanent(&self) -> bool {
        self.details.as_ref().is_some_and(|it| it.is_permanent).or_bug(Bug::PermanentSessionExpires, || false)
    }

    pub(crate) fn info(&self, now: LogTime) -> SessionInfo {
        let SessionRecord { id, ref owner, ttl_ms, deadline, .. } = self.record;
        let remaining_ms = (deadline.0.saturating_sub(now.0) / 1_000).min(ttl_ms.into()) as u32;
        let remaining_ms = if self.is_permanent() { ttl_ms } else { remaining_ms };
        SessionInfo { id, owner: owner.clone(), ttl_ms, remaining_ms, bindings: self.bindings.len() as u32 }
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct Usage {
    sessions: usize,
    binding_bytes: usize,
}

/// The sessions of the range that a group serves.
#[derive(Default, Debug)]
pub struct SessionTable {
    /// The sessions by nonce, which is far cheaper to look up than the position that it determines.
    sessions: BTreeMap<u64, Session>,
    /// The nonces in ring order.
    positions: BTreeMap<Position, u64>,
    /// The live sessions that can expire, by deadline.
    deadlines: BTreeSet<(LogTime, SessionId)>,
    /// The sessions that have ended, or are due for pruning.
    to_clean: BTreeMap<Position, u64>,
    /// The position at which the pruning of other sessions continues.
    next_pruned: Position,
    /// The sessions that the latest batch ended.
    latest_ended: Vec<SessionId>,
    owners: BTreeMap<Bytes, Usage>,
    bindings: usize,
    binding_bytes: usize,
}

impl SessionTable {
    /// Returns the number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns true if there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns the number of bindings.
    #[must_use]
    pub const fn bindings(&self) -> usize {
        self.bindings
    }

    /// Returns the use of [`MAX_SESSIONS`] or of [`MAX_BINDING_BYTES`] in thousandths, whichever is higher.
    #[must_use]
    pub fn fill_permille(&self) -> u64 {
        (self.len() * 1000 / MAX_SESSIONS).max(self.binding_bytes / (MAX_BINDING_BYTES / 1000)) as u64
    }

    /// Iterates over all sessions in ring order.
    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.positions.values().filter_map(|nonce| self.sessions.get(nonce))
    }

    /// Returns a session, even if it has ended.
    #[must_use]
    pub fn get(&self, id: SessionId) -> Option<&Session> {
        self.at_position_of(id).filter(|session| session.record.id == id)
    }

    /// Returns the session that has the same nonce as `id`.
    pub(super) fn at_position_of(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id.nonce)
    }

    pub(crate) fn within(&self, from: &Position, to: Option<&Position>) -> impl Iterator<Item = (&Position, &Session)> {
        let nonces = self.positions.range((Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded)));
        nonces.filter_map(|(position, nonce)| Some((position, self.sessions.get(nonce)?)))
    }

    pub(crate) fn to_clean(&self) -> impl Iterator<Item = &Session> {
        self.to_clean.values().filter_map(|nonce| self.sessions.get(nonce))
    }

    pub(crate) fn latest_ended(&self) -> impl Iterator<Item = &Session> {
        self.latest_ended.iter().filter_map(|id| self.get(*id))
    }

    /// Iterates over the live sessions that can expire, in order of deadline.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = (LogTime, SessionId)> {
        self.deadlines.iter().copied()
    }

    pub(in crate::group) fn begin_batch(&mut self) {
        self.latest_ended.clear();
    }

    /// Returns the limit that another session of `owner` would exceed.
    pub(super) fn limit_on_create(&self, owner: &Bytes, limits: &Limits) -> Option<SessionLimit> {
        if self.named_usage(owner).sessions >= limits.max_sessions.div_ceil(2) {
            Some(SessionLimit::OwnerSessions)
        } else {
            (self.len() >= limits.max_sessions).then_some(SessionLimit::Sessions)
        }
    }

    /// Returns the limit that binding `keys` would exceed. Requests pruning if there is one, or if half of the
    /// session's bindings are new.
    pub(super) fn admit_bindings(&mut self, id: SessionId, keys: &[Key], limits: &Limits) -> Option<SessionLimit> {
        let session = self.sessions.get(&id.nonce)?;
        let new = keys.iter().filter(|key| !session.bindings.contains_key(key)).count();
        let total = session.bindings.len() + new;
        let owner_bytes = self.named_usage(&session.record.owner).binding_bytes;
        let exceeded = [
            (total > limits.max_bindings, SessionLimit::Bindings),
            (owner_bytes >= limits.max_binding_bytes.div_ceil(2), SessionLimit::OwnerBindingBytes),
            (self.binding_bytes >= limits.max_binding_bytes, SessionLimit::BindingBytes),
        ];
        let limit = exceeded.into_iter().find_map(|(is_exceeded, limit)| (is_exceeded && new > 0).then_some(limit));
        if limit.is_some() || session.added >= limits.min_pruned_bindings.max(total / 2) {
            self.request_pruning(id.key().position(), id.nonce);
        }
        if limit.is_some_and(|limit| limit != SessionLimit::Bindings) {
            let next = self.positions.range(&self.next_pruned..).map(|(position, nonce)| (position.clone(), *nonce));
            let mut next = next.take(PRUNED_PER_REJECTION + 1).collect::<Vec<_>>().into_iter();
            next.by_ref().take(PRUNED_PER_REJECTION).for_each(|(at, nonce)| self.request_pruning(at, nonce));
            self.next_pruned = next.next().unwrap_or_default().0;
        }
        limit
    }

    fn request_pruning(&mut self, position: Position, nonce: u64) {
        if let Some(session) = self.sessions.get_mut(&nonce).filter(|session| !session.bindings.is_empty()) {
            (session.prune_requests, session.added) = (session.prune_requests + 1, 0);
            session.prune_until = session.record.deadline.after_micros(PRUNE_PERIOD_MICROS);
            self.to_clean.insert(position, nonce);
        }
    }

    /// Adds a session, or updates its deadline and whether it has ended.
    pub(in crate::group) fn put(&mut self, record: &SessionRecord) {
        let (nonce, position) = (record.id.nonce, || record.id.key().position());
        if record.has_ended {
            self.to_clean.insert(position(), nonce);
            self.latest_ended.push(record.id);
        }
        let session = self.sessions.entry(nonce).or_insert_with(|| {
            self.positions.insert(position(), nonce);
            // The copy keeps the session from pinning a log entry in memory.
            let record = SessionRecord { owner: Bytes::copy_from_slice(&record.owner), ..*record };
            self.owners.entry(record.owner.clone()).or_default().sessions += 1;
            Session {
                record,
                details: None,
                bindings: BTreeMap::new(),
                prune_requests: 0,
                added: 0,
                prune_until: LogTime(0),
            }
        });
        self.deadlines.remove(&(session.record.deadline, record.id));
        (session.record.deadline, session.record.has_ended) = (record.deadline, record.has_ended);
        if !record.has_ended {
            if !session.is_permanent() {
                self.deadlines.insert((record.deadline, record.id));
            }
            if record.deadline > session.prune_until && !self.to_clean.is_empty() {
                self.to_clean.remove(&position());
            }
        }
    }

    /// Sets the details of a session that is in the table.
    pub(in crate::group) fn set_details(&mut self, id: SessionId, details: &Details) {
        let Some(session) = self.sessions.get_mut(&id.nonce) else { return };
        // The copies keep the session from pinning a log entry in memory.
        let (creator, note) = (Bytes::copy_from_slice(&details.creator), Bytes::copy_from_slice(&details.note));
        session.details = Some(Box::new(Details { creator, note, ..*details }));
        if session.is_permanent() {
            self.deadlines.remove(&(session.record.deadline, id));
        }
    }

    /// Removes a session that has no bindings.
    pub(super) fn remove(&mut self, id: SessionId) {
        let position = id.key().position();
        let Some(Session { record, .. }) = self.sessions.remove(&id.nonce) else { return };
        self.positions.remove(&position);
        self.deadlines.remove(&(record.deadline, id));
        self.to_clean.remove(&position);
        match self.owners.get_mut(&record.owner) {
            Some(usage) if usage.sessions > 1 => usage.sessions -= 1,
            Some(_) | None => _ = self.owners.remove(&record.owner),
        }
    }

    /// Adds or updates a binding of a session that is in the table.
    pub(in crate::group) fn bind(&mut self, BindingRecord { id, key, permit }: &BindingRecord) {
        let Some(session) = self.sessions.get_mut(&id.nonce) else { return };
        if session.bindings.insert(key.detached(), *permit).is_none() {
            session.added += 1;
            self.bindings += 1;
            self.binding_bytes += weight(key);
            self.owners.entry(session.record.owner.clone()).or_default().binding_bytes += weight(key);
        }
    }

    /// Removes a binding unless its permit is above `through`. Returns true if it was removed.
    pub(super) fn unbind(&mut self, id: SessionId, key: &Key, through: Version) -> bool {
        let Some(session) = self.sessions.get_mut(&id.nonce) else { return false };
        let is_revoked = session.bindings.get(key).is_some_and(|permit| *permit <= through);
        if is_revoked {
            session.bindings.remove(key);
            self.bindings -= 1;
            self.binding_bytes -= weight(key);
            self.owners.entry(session.record.owner.clone()).or_default().binding_bytes -= weight(key);
        }
        is_revoked
    }

    /// Returns a copy of the sessions at the positions that `is_kept` accepts.
    pub(in crate::group) fn filtered(&self, is_kept: impl Fn(&Position) -> bool) -> Self {
        let mut table = Self::default();
        for (position, &nonce) in self.positions.iter().filter(|(position, _)| is_kept(position)) {
            let session = &self.sessions[&nonce];
            table.put(&session.record);
            if let Some(details) = &session.details {
                table.set_details(session.record.id, details);
            }
            let bytes: usize = session.bindings.keys().map(weight).sum();
            table.bindings += session.bindings.len();
            table.binding_bytes += bytes;
            table.owners.entry(session.record.owner.clone()).or_default().binding_bytes += bytes;
            table.to_clean.extend(self.to_clean.contains_key(position).then(|| (position.clone(), nonce)));
            table.sessions.insert(nonce, session.clone());
        }
        table
    }

    /// Returns the usage that counts towards an owner's share. The empty name stands for many clients, and has none.
    fn named_usage(&self, owner: &Bytes) -> Usage {
        self.owners.get(owner).filter(|_| !owner.is_empty()).copied().unwrap_or_default()
    }
}

fn weight(key: &Key) -> usize {
    BINDING_BYTES + key.bytes().len()
}
