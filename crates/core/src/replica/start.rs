//! Creates a replica, either empty or from its log and state machine after a restart.

use super::{Context, Replica, ReplicaState, Role};
use crate::durable::{HardState, RecoveredReplica, Write};
use crate::group::read_gate::ReadGate;
use crate::input::MachineReport;
use crate::paxos::acceptor::{Cursor, Grant};
use crate::paxos::election::Follower;
use crate::paxos::freshness::Freshness;
use crate::paxos::log::Log;
use crate::paxos::member_reads::MemberReads;
use crate::planted::{self, Bug, OrBug};
use crate::time::Instant;
use crate::types::{Ballot, ReplicaName, Slot};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

impl Replica {
    /// Creates an empty replica, which waits for a snapshot or a split to supply its state machine.
    pub(crate) fn blank(name: ReplicaName, after: Slot, cx: &mut Context<'_>) -> Self {
        let state = ReplicaState {
            name,
            log: Log::new(after),
            promised: Ballot::ZERO,
            // Round 1 is reserved for the leader that a split appoints; elections use higher rounds.
            seen_round: 1,
            fruitless: 0,
            barren: 0,
            hard: HardState::default(),
            decided_on_disk: Slot(0),
            replays_through: Slot(0),
            decided: Slot(0),
            heard_decided: Slot(0),
            entered_at: cx.now.instant,
            rests: false,
            moved_at: cx.now.instant,
            outdated: None,
            refused_at: None,
            handed: Slot(0),
            applied: Slot(0),
            flushed: Slot(0),
            configuration: None,
            configuration_slot: Slot(0),
            configuration_entry: Slot(0),
            cursor: Cursor::default(),
            unsynced: VecDeque::new(),
            grant: Grant::default(),
            no_promise_before: Instant(0),
            owed: None,

            fetch: None,
            awaits: None,
            removal: None,
            too_new: false,
            told_merged: false,
            dismissed: false,
            pins: BTreeMap::new(),
            handed_over: None,
            report: None,
            word: Arc::new(ReadGate::default()),
            freshness: Freshness::default(),
            member_reads: MemberReads::default(),
            reported_reads: 0,
            ask_at: cx.now.instant.after(cx.config.membership_patience),
            on_disk: false,
            inviter: None,
            state_asked_at: Instant(0),
            fetch_at: Instant(0),
            stalled: None,
            recovery: None,
            merger: None,
            gone: false,
        };
        Self { state, role: Role::Follower(Follower::waiting(cx)) }
    }

    /// Restores a replica from its log. `report` describes its state machine, if it has one.
    pub(crate) fn recover(recovered: RecoveredReplica, report: Option<MachineReport>, cx: &mut Context<'_>) -> Self {
        let mut replica = Self::blank(recovered.replica, recovered.truncated, cx);
        replica.state.inviter = recovered.inviter;
        replica.state.on_disk = true;
        replica.state.promised = recovered.hard.promised;
        replica.state.hard = recovered.hard;
        replica.state.decided_on_disk = recovered.hard.decided;
        for (slot, ballot, entry) in recovered.entries {
            replica.state.log.set(slot, ballot, entry);
        }
        let term = std::time::Duration::from_nanos(cx.record.longest_lease_nanos)
            .or_bug(Bug::RestartWaitOfTodaysTerm, || cx.config.lease);
        if !planted::on(Bug::NoRestartWait) {
            replica.state.no_promise_before = cx.now.instant.after(term);
        }
        if let Some(report) = report {
            replica.state.word.set_applied(report.applied);
            replica.state.decided = report.applied;
            replica.state.handed = report.applied;
            replica.state.applied = report.applied;
            replica.state.flushed = report.applied;
            replica.state.configuration = Some(report.state.configuration.clone());
            replica.state.configuration_slot = report.applied;
            replica.state.report = Some(report);
            replica.state.close_gap(cx);
            replica.state.reset_cursor(cx);
            let decided = recovered.hard.decided;
            replica.advance_decided(decided, cx);
            replica.state.resume_stream(cx);
        } else {
            replica.state.reset_cursor(cx);
        }
        let mut held = replica.state.log.truncated().max(replica.state.applied);
        while held < recovered.hard.decided && replica.state.log.get(held.next()).is_some() {
            held = held.next();
        }
        replica.state.replays_through = recovered.hard.decided.min(held);
        replica
    }
}

impl ReplicaState {
    /// Truncates the log up to the applied slot if the store is ahead of the log.
    ///
    /// Entries that other members decided can be applied and flushed before the local fsync. After a crash, the log may
    /// then lack them, or hold superseded entries in their slots.
    fn close_gap(&mut self, cx: &mut Context<'_>) {
        // Only the tail of the log can be missing, so checking the last applied slot is enough.
        let held = self.applied <= self.log.truncated() || self.log.get(self.applied).is_some();
        let unsure = (self.decided_on_disk < self.applied).or_bug(Bug::UnsureLogKept, || false);
        if !held || unsure {
            let through = self.applied;
            self.log.truncate(through);
            cx.write(Write::Truncate { group: self.name.group, through });
        }
    }
}
