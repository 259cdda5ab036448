//! Scenarios in which a duplicate write arrives after a range transfer, at a group that lacks the latest state of the
//! write's lane (its deduplication record).

use super::trio::Trio;
use crate::invariants::{CheckResult, InvariantViolation};
use crate::plan::SECOND;
use crate::world::World;
use bytes::Bytes;
use scatter_core::command::{Condition, LaneUse, Operation};
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Key;
use scatter_core::types::ClientId;

/// The highest `max_lanes` limit that the scenario supports. With a higher limit, it would take too long to make a
/// group evict a lane (deduplication record).
pub(super) const MAX_LANES: usize = 16;

/// The highest entry size limit that the scenario supports. With a higher limit, it would take too long to fill a range
/// transfer's commit entry with lanes (deduplication records).
pub(super) const MAX_ENTRY_BYTES: usize = 2_000;

/// A lower bound on the encoded size of a lane.
const MIN_LANE_BYTES: usize = 32;

impl World {
    /// I10: a duplicate of a lane's second write is not applied again. The group applies the second write and evicts
    /// the lane. It then merges a neighbour that knows only the lane's first write, and receives the duplicate.
    pub(super) fn duplicate_after_merge(&mut self) -> CheckResult {
        let Some((target, [stays, moves])) = self.group_with_unused_keys()? else { return Ok(()) };
        if self.split_at(target, &moves)?.is_none() {
            return Ok(());
        }
        let session = ClientId(u128::from(self.random.next()));
        let second = self.use_lane(&stays, session, 0, 2)?;
        for lane in (1..).take(self.plan.max_lanes) {
            self.use_lane(&stays, session, lane, 1)?;
        }
        // The lane's first write reaches the neighbour long after the client gave up on that write.
        self.use_lane(&moves, session, 0, 1)?;
        self.request_operation(target, AdminOperation::Transfer { from: Side::Successor, boundary: None })?;
        self.await_settled()?;
        self.put_in_lane(&stays, second)
    }

    /// I10: a write is not applied twice, although its lane (deduplication record) did not fit into the commit entry of
    /// the range transfer that moved its key.
    pub(super) fn duplicate_after_full_commit(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: target, keys: [_, ref moves, ref stays, _], .. } = *trio;
        if self.split_at(target, moves)?.is_none() {
            return Ok(());
        }
        let session = ClientId(u128::from(self.random.next()));
        let oldest = self.use_lane(moves, session, 0, 1)?;
        for lane in (1..).take(self.plan.config.entry_bytes / MIN_LANE_BYTES + 1) {
            self.use_lane(moves, session, lane, 1)?;
        }
        self.request_operation(
            target,
            AdminOperation::Transfer { from: Side::Successor, boundary: Some(stays.position()) },
        )?;
        self.await_settled()?;
        self.put_in_lane(moves, oldest)
    }

    /// Writes `key` in the given deduplication lane. The write carries a revision newer than any evicted lane, so that
    /// the key's group accepts it.
    fn use_lane(
        &mut self,
        key: &Key,
        client_id: ClientId,
        lane: u32,
        sequence: u64,
    ) -> Result<LaneUse, InvariantViolation> {
        let state = self.server_of(&key.position()).and_then(|group| self.observer.newest(group));
        let revision = state.map(|state| state.revision.max(state.evicted_revision.next())).unwrap_or_default();
        let lane = LaneUse { client_id, lane, sequence, revision };
        self.put_in_lane(key, lane)?;
        Ok(lane)
    }

    fn put_in_lane(&mut self, key: &Key, lane: LaneUse) -> CheckResult {
        let put = Operation::Put { key: key.clone(), value: Bytes::new(), ttl_ms: None, condition: Condition::Always };
        self.propose(key, Some(lane), put)?;
        self.idle_for(SECOND / 4)
    }
}
