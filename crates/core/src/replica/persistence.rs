//! Decides when a replica persists its promise and its decided slot, and when it truncates its log.

use super::{Context, Replica, ReplicaState};
use crate::durable::{HardState, Write};
use crate::effects::LogRead;
use crate::ops::Pending;
use crate::paxos::acceptor::Unsynced;
use crate::planted::{Bug, OrBug};
use crate::types::{ReplicaName, Slot, WriteId};

/// Bytes of flushed entries that a replica retains for lagging members while disk space is low.
const LOW_SPACE_RETAIN_BYTES: usize = 2 << 20;

impl Replica {
    /// Runs the actions that waited for the fsync of the batches up to `write`.
    pub(crate) fn on_synced(&mut self, write: WriteId, cx: &mut Context<'_>) {
        while let Some((first, _)) = self.state.unsynced.front() {
            if *first > write {
                break;
            }
            if let Some((_, unsynced)) = self.state.unsynced.pop_front() {
                self.on_durable(unsynced, cx);
            }
        }
    }
}

impl ReplicaState {
    /// Persists a new promise at once. A new decided slot is usually piggybacked on other writes.
    pub(super) fn flush_hard_state(&mut self, cx: &mut Context<'_>) {
        // The persisted decided slot must never decrease. `self.decided` can be below it after a restart, while a group
        // created by a split waits for its parent group to replay that split.
        let known = self.hard_state.decided.or_bug(Bug::DecidedSlotDecreases, || Slot(0));
        let decided = self.decided.max(known);
        let state = HardState { promised: self.promised, decided, led_round: self.hard_state.led_round };
        let promised = state.promised != self.hard_state.promised;
        let piggybacks = !cx.effects.writes.is_empty() && state.decided > self.hard_state.decided;
        let lags = state.decided.0 > self.hard_state.decided.0 + 64;
        let awaited = cx.effects.writes.is_empty() && self.waits_for(cx.write);
        // Persist the decided slot at once if it has reached a new configuration entry, because other members wait
        // until this replica has durably recorded that decision.
        let configured = self.hard_state.decided < self.configuration_slot && self.configuration_slot <= state.decided;
        // Persist the decided slot at once if it covers a split, a range transfer, or a seal (the entry that freezes a
        // range for a transfer). This node must be able to reapply such an entry by itself after a crash, because peers
        // may no longer have the data.
        let seal = self.report.as_ref().and_then(|report| report.state.pending.as_ref()).and_then(Pending::seal);
        let reshaped = self.report.as_ref().map(|report| report.state.range_changed_at);
        let moved = |slot: Slot| {
            self.hard_state.decided < slot && (slot <= state.decided).or_bug(Bug::ImportNotDurable, || false)
        };
        let sealed = seal.into_iter().chain(reshaped).any(moved);
        // The persisted decided slot must not stay below the slot that the store has flushed. Otherwise, after a
        // restart, the store would have applied slots whose local log entries may differ from the decided ones.
        let flushed = self.hard_state.decided < self.flushed;
        let is_idle = std::mem::take(&mut self.became_idle) && self.hard_state.decided < state.decided;
        let needed = promised || awaited || configured || flushed || sealed || is_idle;
        if needed || piggybacks || lags {
            cx.effects.uses_reserve |= needed;
            if state.decided > self.hard_state.decided {
                self.unsynced.push_back((cx.write, Unsynced::Decided(state.decided)));
            }
            self.hard_state = state;
            cx.write(Write::HardState { group: self.name.group, state });
        }
    }

    /// Schedules a write of the decided slot if the group is idle, because no other write will come to carry it.
    ///
    /// A replica that restarts with its store ahead of its persisted decided slot must truncate its log (`close_gap`).
    /// If all members crashed at once, that could discard entries that lagging members still need.
    pub(crate) fn note_idle(&mut self, cx: &Context<'_>) {
        let quiet = cx.now.instant.since(self.last_entry_at) >= cx.config.heartbeat;
        let all = self.decided == self.cursor.through && self.hard_state.decided < self.decided;
        self.became_idle |= quiet && all;
    }

    /// Persists the decided slot before the process exits.
    pub(crate) fn persist_decided(&mut self, cx: &mut Context<'_>) {
        if self.hard_state.decided < self.decided && !self.tombstoned {
            self.hard_state = HardState { decided: self.decided, ..self.hard_state };
            self.unsynced.push_back((cx.write, Unsynced::Decided(self.decided)));
            cx.write(Write::HardState { group: self.name.group, state: self.hard_state });
        }
    }

    /// Persists `nanos` if it is the longest lease that this node has ever granted. Returns true if no lease this long
    /// is on disk yet, so that the grant must wait for an fsync. The write to wait for may have been issued by another
    /// replica on this node.
    pub(crate) fn persist_lease_length(nanos: u64, cx: &mut Context<'_>) -> bool {
        let longer = nanos > cx.record.longest_lease_nanos;
        if longer {
            cx.record.longest_lease_nanos = nanos;
            let record = cx.record.clone();
            cx.write(Write::Node { record });
        }
        (nanos > cx.lease_on_disk).or_bug(Bug::LeaseAckedBeforeSync, || longer)
    }

    /// Records that the state machine is durable up to `slot`, and truncates the log.
    pub(crate) fn on_flushed(&mut self, slot: Slot, cx: &mut Context<'_>) {
        self.flushed = self.flushed.max(slot.min(self.applied));
        self.truncate(cx);
    }

    pub(crate) fn truncate(&mut self, cx: &mut Context<'_>) {
        // A quarantined replica sends no snapshot, so a lagging member with the only good copy needs the log.
        // A shortage shows that a current member has offered a snapshot, whose space the log must not take.
        let lacks_space = cx.copy_space.shortage(self.name.group, cx.now.instant, cx.config).is_some();
        if self.rebuild.is_some().or_bug(Bug::QuarantinedTruncates, || false) && !cx.low_disk_space && !lacks_space {
            return;
        }
        let few = Slot(self.decided.0.saturating_sub(cx.config.log_retain_slots));
        // When disk space is low, keep less of the log. Members that lag far behind must then catch up from a snapshot.
        let most = if cx.low_disk_space { LOW_SPACE_RETAIN_BYTES } else { usize::MAX };
        let kept = few.max(self.log.truncation_slot(cx.config.log_retain_bytes.min(most)));
        let kept = kept.or_bug(Bug::LowSpaceRetainsNothing, || if cx.low_disk_space { self.flushed } else { kept });
        let mut through = self.flushed.min(kept);
        self.pins.retain(|_, (_, until)| (cx.now.instant < *until).or_bug(Bug::SnapshotPinIgnored, || false));
        through = self.pins.values().map(|(slot, _)| *slot).fold(through, Slot::min);
        if through > self.log.truncated() {
            self.log.truncate(through);
            cx.write(Write::Truncate { group: self.name.group, through });
        }
    }

    /// Requests old entries from the disk for a lagging member. The read ends at the persisted decided slot, because
    /// later slots on disk may still hold superseded entries.
    pub(crate) fn read_log(&self, to: ReplicaName, first: Slot, cx: &mut Context<'_>) {
        let last = self.decided.min(self.decided_on_disk).or_bug(Bug::LogReadPastDecided, || self.decided);
        let (group, bytes) = (self.name.group, cx.config.message_bytes);
        cx.effects.log_reads.push(LogRead { group, to, first, last, bytes });
    }
}
