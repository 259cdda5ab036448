//! Log time as the leader hands it out, and the expiry of keys by it.

use super::{COMMAND_OVERHEAD, Leader};
use crate::effects::MachineOrder;
use crate::entry::{EntryClock, EntryKind, Room};
use crate::group::GroupState;
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::time::LogTime;
use crate::types::{Slot, Version};
use bytes::Bytes;
use std::time::Duration;

/// The last moment a stamp may name: the end of the year 9999. A clock beyond it is not believed.
const LATEST_STAMP: u64 = 253_402_300_799_000_000;

/// Log time is slewed toward the wall clock by at most one part in this many.
const SLEW: u64 = 20;

/// The same while keys have a time to live, which may be off by so much.
const SLEW_WITH_DEADLINES: u64 = 2_000;

/// The most time that an entry tells of while others before it are undecided. It may be left over behind another leader's entry that tells of the same
/// time, which then counts twice.
const MOST_ADVANCE_BEHIND: Duration = Duration::from_secs(2);

/// Microseconds for which a key outlives its deadline: of one that came from another group it may be told too early by as much.
const EXPIRY_GRACE_MICROS: u64 = crate::ops::transitions::TAKEOVER_MICROS.unsigned_abs();

/// How often a quiet group makes an entry for the sake of log time, which else falls behind with each member that is started anew.
const IDLE_CLOCK_ENTRY_EVERY: Duration = Duration::from_secs(3600);

/// The same if it has deadlines.
const CLOCK_ENTRY_EVERY: Duration = Duration::from_secs(60);

impl Leader {
    /// Microseconds that the next entry adds to log time, and what log time will then be.
    fn advance(&self, cx: &Context<'_>) -> (u64, Option<LogTime>) {
        let Some(clocked_at) = self.clocked_at else { return (0, None) };
        let elapsed = crate::time::nanos(cx.now.instant.since(clocked_at)) / 1_000;
        let Some(base) = self.log_time_base else { return (elapsed, None) };
        let plain = base.saturating_add(self.advanced_micros).saturating_add(elapsed);
        let wall = cx.now.wall.0.min(LATEST_STAMP);
        let slew = elapsed / if self.expires { SLEW_WITH_DEADLINES } else { SLEW };
        let advance = if wall > plain { elapsed + slew.min(wall - plain) } else { elapsed - slew.min(plain - wall) };
        let advance = advance.or_bug(Bug::LogTimeJumps, || elapsed + wall.saturating_sub(plain));
        (advance, Some(LogTime(base.saturating_add(self.advanced_micros).saturating_add(advance))))
    }

    /// Whether the next entry would tell of more than [`MOST_ADVANCE_BEHIND`].
    pub(super) fn owes_much_time(&self, cx: &Context<'_>) -> bool {
        self.clocked_at
            .is_some_and(|at| cx.now.instant.since(at) > MOST_ADVANCE_BEHIND)
            .or_bug(Bug::TimeToldBehind, || false)
    }

    pub(super) fn clock(&mut self, slot: Slot, behind_undecided: bool, cx: &Context<'_>) -> EntryClock {
        let mut advance_micros = 0;
        if behind_undecided && self.owes_much_time(cx) {
            // A barrier cannot wait for what it adopts. The next entry does, and tells of the time.
            self.propose_own(EntryKind::Noop, Bytes::new());
        } else {
            (advance_micros, _) = self.advance(cx);
            self.clocked_at = Some(cx.now.instant);
        }
        self.advanced_micros = self.advanced_micros.saturating_add(advance_micros);
        self.advances.push_back((slot, self.advanced_micros));
        EntryClock { stamp: Version(cx.now.wall.0.min(LATEST_STAMP)), advance_micros }
    }
}

impl Leading<'_> {
    /// The log time that an entry made now would have, if this replica leads and knows it.
    pub(crate) fn log_time_now(&self, cx: &Context<'_>) -> Option<LogTime> {
        self.leader.advance(cx).1
    }

    /// Time that passes without an entry only the members remember, and lose when they are started anew. So a group makes an entry now and then that
    /// tells of nothing else: often if it has deadlines.
    pub(super) fn keep_time(&mut self, cx: &Context<'_>) {
        let expires = self.state.report.as_ref().is_some_and(|report| report.next_expiry.is_some());
        let every = if expires { CLOCK_ENTRY_EVERY } else { IDLE_CLOCK_ENTRY_EVERY };
        let late = self.leader.clocked_at.is_some_and(|at| cx.now.instant.since(at) >= every);
        // Many idle groups would use up the reserve of a full log.
        let has_room = || self.leader.peers.values().map(|peer| peer.room).fold(cx.room, Room::min) > Room::Reserve;
        if late && (expires || has_room()) && self.leader.queue.is_empty() && self.leader.own.is_empty() {
            self.leader.propose_own(EntryKind::Noop, Bytes::new());
        }
    }

    /// Has the machine list what is due, unless something that was is still on its way.
    pub(super) fn order_expired(&mut self, cx: &mut Context<'_>) {
        let under_way = self.under_way(EntryKind::Expire);
        let under_way =
            under_way.or_bug(Bug::ExpiryAwaitsRest, || under_way || self.state.applied < self.state.cursor.through);
        let sealed = |state: &GroupState| state.pending.as_ref().is_some_and(|pending| pending.sealed().is_some());
        let report = self.state.report.as_ref();
        let report = report.or_bug(Bug::SealStopsExpiry, || report.filter(|report| !sealed(&report.state)));
        let next_expiry = report.and_then(|report| report.next_expiry);
        let group = self.state.name.group;
        if let (Some(next), (_, Some(now))) = (next_expiry, self.leader.advance(cx))
            && let due = LogTime(now.0.saturating_sub(EXPIRY_GRACE_MICROS))
            && next <= due
            && !under_way
            && !self.leader.expiry_asked
        {
            self.leader.expiry_asked = true;
            cx.effects.orders.push(MachineOrder::Expired { group, due });
        }
    }

    /// The machine lists what has expired.
    pub(crate) fn on_expired(&mut self, body: Bytes, next_expiry: Option<LogTime>) {
        self.leader.expiry_asked = false;
        if let Some(report) = &mut self.state.report {
            // What was found spares further orders, though nothing be applied.
            report.next_expiry = next_expiry;
        }
        // An encoded empty list is its length alone.
        if body.len() > COMMAND_OVERHEAD {
            self.leader.propose_own(EntryKind::Expire, body);
        }
    }
}
