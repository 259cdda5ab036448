//! Checks permits, and deletes or unbinds the keys of ended sessions, in the group that owns the keys.
//!
//! A revocation is kept in the deduplication table, as a lane whose sequence number is the highest revoked permit. It
//! therefore follows the keys through splits and range transfers, and takes bounded memory. When the lane is evicted,
//! `evicted_revision` rejects the same permits.

use crate::attributes::OnEnd;
use crate::command::{CommandOutcome, LaneUse};
use crate::group::Rule;
use crate::group::apply::ApplyContext;
use crate::group::kv::KeyMeta;
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::session::{SessionId, SessionOutcome};
use crate::store::{Store, StoreError};
use crate::txn::TxnOutcome;
use crate::types::{ClientId, Version};
use crate::watch::DeleteCause;

/// The lane number of revocations. The lane's client ID is the session's ID.
const REVOCATION_LANE: u32 = u32::MAX;

/// The size of the values after which a `Revoke` leaves its other keys to the next one. It reads each value.
const MAX_REVOKE_BYTES: u32 = 4 << 20;

/// The size of the kept keys after which an entry rewrites no more of them. The commands themselves are tiny, so the
/// size limit of entries does not bound this work.
pub(in crate::group) const MAX_REWRITTEN_BYTES: usize = 4 << 20;

/// The highest revoked permit of a session that has ended.
const ALL_PERMITS: Version = Version(u64::MAX);

impl<S: Store> ApplyContext<'_, S> {
    /// Returns true if a client must not use the lane, because it could forge or erase a revocation.
    pub(in crate::group) fn is_reserved(&self, lane: &LaneUse) -> bool {
        lane.lane == REVOCATION_LANE && self.state.follows(Rule::RevocationLaneReserved)
    }

    /// Returns true if no `Revoke` for any of this group's keys can have covered the permit.
    pub(in crate::group) fn is_permit_valid(&self, id: SessionId, permit: Version) -> bool {
        let evicted = self.state.evicted_revision.or_bug(Bug::EvictedRevocationIgnored, || Version(0));
        permit > self.revoked_through(id).max(evicted)
    }

    /// Returns true if the group knows that the session of the located key has ended.
    pub(in crate::group) fn is_orphaned(&mut self, key: &Key, current: KeyMeta) -> Result<bool, StoreError> {
        let is_orphaned = self.session_of(key, current)?.is_some_and(|id| self.revoked_through(id) == ALL_PERMITS);
        Ok(is_orphaned.or_bug(Bug::LocksExtendSession, || false))
    }

    /// Applies a `Revoke`. The group's revision must already be above `through`.
    pub(super) fn revoke(
        &mut self,
        id: SessionId,
        through: Version,
        has_ended: bool,
        keys: Vec<Key>,
    ) -> Result<SessionOutcome, StoreError> {
        let Version(sequence) = if has_ended { ALL_PERMITS } else { through.max(self.revoked_through(id)) };
        let lane = LaneUse { client_id: ClientId(id.bits()), lane: REVOCATION_LANE, sequence, revision: through };
        if !planted::on(Bug::PermitsNotRevoked) {
            self.record_in_lane(&lane, &CommandOutcome::Txn(TxnOutcome::Aborted));
        }
        let (mut released, mut remaining, mut bytes) = (Vec::new(), Vec::new(), 0);
        for key in keys {
            if bytes >= MAX_REVOKE_BYTES || !self.locate(&key)? {
                remaining.push(key);
                continue;
            }
            let current = self.current(&key)?;
            bytes += current.map_or(0, |current| current.bytes);
            if has_ended && self.must_defer(id, &key, current)? {
                remaining.push(key);
            } else if self.release(id, &key, current, has_ended)? {
                released.push(key);
            }
        }
        Ok(SessionOutcome::Revoked { released, remaining })
    }

    /// Returns true if the located key is a kept key of the session, and this entry may rewrite no more.
    fn must_defer(&mut self, id: SessionId, key: &Key, current: Option<KeyMeta>) -> Result<bool, StoreError> {
        if self.rewritten_bytes < MAX_REWRITTEN_BYTES || !current.is_some_and(|current| current.is_bound) {
            return Ok(false);
        }
        let extras = self.value_record(key)?.0.extras;
        Ok(extras.session == Some(id) && extras.on_end != OnEnd::Delete)
    }

    /// Deletes or unbinds the located key if its session has ended. Returns true if the key no longer needs a binding.
    fn release(
        &mut self,
        id: SessionId,
        key: &Key,
        current: Option<KeyMeta>,
        has_ended: bool,
    ) -> Result<bool, StoreError> {
        if self.transactions.may_bind(key, id).or_bug(Bug::CleanupOverlooksIntent, || false) {
            return Ok(false);
        }
        let Some(current) = current else { return Ok(true) };
        if (self.session_of(key, current)? != Some(id)).or_bug(Bug::CleanupDeletesRewrittenKey, || false) {
            return Ok(true);
        }
        let may_end = has_ended && !self.transactions.conflicts(key, true).or_bug(Bug::CleanupIgnoresLock, || false);
        if may_end {
            self.end_binding(key, current)?;
        } else if has_ended {
            self.transactions.note_overdue(key);
        }
        Ok(may_end)
    }

    /// Returns the size that [`Self::end_binding`] would rewrite for the located key.
    pub(in crate::group) fn kept_bytes(&mut self, key: &Key) -> Result<usize, StoreError> {
        let (header, payload) = self.value_record(key)?;
        Ok(if header.extras.on_end == OnEnd::Delete { 0 } else { key.bytes().len() + payload.len() })
    }

    /// Applies the [`OnEnd`] of the located key, whose session has ended.
    pub(in crate::group) fn end_binding(&mut self, key: &Key, current: KeyMeta) -> Result<(), StoreError> {
        let (header, payload) = self.value_record(key)?;
        if header.extras.on_end == OnEnd::Delete {
            self.delete(key, current, self.state.revision, DeleteCause::Session);
        } else {
            let version = self.state.revision.or_bug(Bug::ReleaseKeepsVersion, || current.version);
            self.rewritten_bytes += current.bytes as usize;
            let extras = header.extras.inherited(header.version).unbound();
            self.put(key, &payload, self.deadline_after(header.extras.on_end.ttl_ms()), extras, version, Some(current));
        }
        Ok(())
    }

    fn session_of(&mut self, key: &Key, current: KeyMeta) -> Result<Option<SessionId>, StoreError> {
        if current.is_bound { Ok(self.value_record(key)?.0.extras.session) } else { Ok(None) }
    }

    fn revoked_through(&self, id: SessionId) -> Version {
        Version(self.lanes.get((ClientId(id.bits()), REVOCATION_LANE)).map_or(0, |lane| lane.sequence))
    }
}
