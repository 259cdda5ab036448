//! Advances log time (the group's replicated clock) at the leader, and proposes the deletion of keys whose TTL has
//! expired.

use super::{COMMAND_OVERHEAD, Leader};
use crate::effects::ApplierTask;
use crate::entry::{DiskSpace, EntryClock, EntryKind};
use crate::group::session::grace;
use crate::group::{EXPIRY_GRACE_MICROS, GroupState};
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::time::LogTime;
use crate::types::{FeatureLevel, Slot, Version};
use bytes::Bytes;
use std::time::Duration;

/// The upper limit for wall clock readings: the end of the year 9999, in microseconds.
const MAX_WALL_MICROS: u64 = 253_402_300_799_000_000;

/// To approach the wall clock, log time runs faster or slower than real time by at most the fraction `1 / SLEW`.
const SLEW: u64 = 20;

/// Replaces `SLEW` as long as any key has a TTL. Adjusting log time then lengthens or shortens a TTL by at most the
/// fraction `1 / SLEW_WITH_DEADLINES`.
const SLEW_WITH_DEADLINES: u64 = 2_000;

/// The maximum amount that an entry adds to log time while earlier entries are undecided. After a leader change, such
/// an entry can follow another leader's entry that accounts for the same period of time. That period then counts twice,
/// and this limit bounds the error.
const MAX_PIPELINED_ADVANCE: Duration = Duration::from_secs(2);

/// The maximum amount that all entries after the first undecided one add together, once a group can have sessions. It
/// is within the margin of [`crate::session::trusted_for`], so counting it twice does not end a trusted session.
const MAX_PIPELINED_ADVANCE_WITH_SESSIONS: Duration = Duration::from_millis(200);

/// The interval at which an idle group logs a no-op to advance log time. A restart loses the elapsed time that no entry
/// has recorded.
const IDLE_CLOCK_ENTRY_INTERVAL: Duration = Duration::from_secs(3600);

/// The interval of the no-op entries that advance log time, in a group whose keys have a TTL.
const CLOCK_ENTRY_INTERVAL: Duration = Duration::from_secs(60);

impl Leader {
    /// Returns the microseconds that the next entry adds to log time, and the resulting log time if known.
    fn advance(&self, cx: &Context<'_>) -> (u64, Option<LogTime>) {
        let Some(clocked_at) = self.clocked_at else { return (0, None) };
        let elapsed = crate::time::nanos(cx.now.instant.since(clocked_at)) / 1_000;
        let Some(base) = self.log_time_base else { return (elapsed, None) };
        let plain = base.saturating_add(self.advanced_micros).saturating_add(elapsed);
        let wall = cx.now.wall.0.min(MAX_WALL_MICROS);
        let slew = elapsed / if self.expires { SLEW_WITH_DEADLINES } else { SLEW };
        let advance = if wall > plain { elapsed + slew.min(wall - plain) } else { elapsed - slew.min(plain - wall) };
        let advance = advance.or_bug(Bug::LogTimeJumps, || elapsed + wall.saturating_sub(plain));
        (advance, Some(LogTime(base.saturating_add(self.advanced_micros).saturating_add(advance))))
    }

    /// Returns true if the next entry would add too much time to follow an undecided entry.
    pub(super) fn has_large_advance(&self, state: &ReplicaState, cx: &Context<'_>) -> bool {
        let elapsed = self.unrecorded_time(cx);
        let is_large = if state.report.as_ref().is_some_and(|report| report.feature_level >= FeatureLevel::SESSIONS) {
            let settled = self.advances.iter().rfind(|(slot, _)| *slot <= state.decided.next());
            let pipelined = self.advanced_micros - settled.map_or(0, |(_, total)| *total);
            elapsed + Duration::from_micros(pipelined) > MAX_PIPELINED_ADVANCE_WITH_SESSIONS
        } else {
            elapsed > MAX_PIPELINED_ADVANCE
        };
        is_large.or_bug(Bug::TimeAdvancePipelined, || false)
    }

    fn unrecorded_time(&self, cx: &Context<'_>) -> Duration {
        self.clocked_at.map_or(Duration::ZERO, |at| cx.now.instant.since(at))
    }

    pub(super) fn clock(&mut self, slot: Slot, state: &ReplicaState, cx: &Context<'_>) -> EntryClock {
        let mut advance_micros = 0;
        if slot > state.decided.next() && self.has_large_advance(state, cx) {
            // An entry must not add a large amount to log time while earlier entries are undecided. A new leader's
            // first entry (the barrier) cannot wait until they are decided. The barrier therefore adds no time, and a
            // later no-op adds the elapsed time instead.
            self.queue_internal(EntryKind::Noop, Bytes::new());
        } else {
            (advance_micros, _) = self.advance(cx);
            self.clocked_at = Some(cx.now.instant);
        }
        self.advanced_micros = self.advanced_micros.saturating_add(advance_micros);
        self.advances.push_back((slot, self.advanced_micros));
        EntryClock { revision: Version(cx.now.wall.0.min(MAX_WALL_MICROS)), advance_micros }
    }
}

impl Leading<'_> {
    /// Returns the log time that an entry proposed now would have, if known.
    pub(crate) fn log_time_now(&self, cx: &Context<'_>) -> Option<LogTime> {
        self.leader.advance(cx).1
    }

    /// Proposes a periodic no-op to record elapsed time, which otherwise exists only in the members' memory.
    pub(super) fn propose_clock_entry(&mut self, cx: &Context<'_>) {
        let expires = self.state.report.as_ref().is_some_and(|report| report.next_expiry.is_some());
        let every = if expires { CLOCK_ENTRY_INTERVAL } else { IDLE_CLOCK_ENTRY_INTERVAL };
        let every = if self.is_session_ending(cx) { grace::TICK } else { every };
        let late = self.leader.unrecorded_time(cx) >= every;
        // If no key in the group has a TTL, skip the no-op as long as any member's disk is full. The no-ops of many
        // idle groups would use up the disk reserve.
        let fits = || {
            self.leader.peers.values().map(|peer| peer.disk_space).fold(cx.disk_space, DiskSpace::min)
                > DiskSpace::Reserve
        };
        if late && (expires || fits()) && self.leader.queue.is_empty() && self.leader.internal_queue.is_empty() {
            self.leader.queue_internal(EntryKind::Noop, Bytes::new());
        }
    }

    /// Returns true if a session is in its [`grace`] period, and the disks would accept a keep-alive.
    fn is_session_ending(&self, cx: &Context<'_>) -> bool {
        let Some(deadline) = self.state.report.as_ref().and_then(|report| report.session_deadline) else {
            return false;
        };
        let is_near = |now: LogTime| Duration::from_micros(deadline.0.saturating_sub(now.0)) <= grace::GRACE;
        self.log_time_now(cx).is_some_and(is_near).or_bug(Bug::IdleTimeCountsAsOutage, || false)
            && self.leader.disk_space.min(cx.disk_space) > DiskSpace::Reserve
    }

    /// Returns the heartbeat interval. The leader's timer also drives the ticks of sessions, which must not be late.
    pub(super) fn heartbeat_interval(&self, cx: &Context<'_>) -> Duration {
        let has_sessions = self.state.report.as_ref().is_some_and(|report| report.session_deadline.is_some());
        if has_sessions { cx.config.heartbeat.min(grace::TICK) } else { cx.group_heartbeat() }
    }

    /// Records the elapsed time for a member that has restarted. That member does not know when the last entry was
    /// proposed, so its election would otherwise extend every TTL by the time since then.
    pub(super) fn on_member_restarted(&mut self, cx: &Context<'_>) {
        let expires = self.state.report.as_ref().is_some_and(|report| report.next_expiry.is_some());
        if expires && self.leader.unrecorded_time(cx) > cx.config.heartbeat && self.leader.internal_queue.is_empty() {
            self.leader.queue_internal(EntryKind::Noop, Bytes::new());
        }
    }

    /// Asks the state machine for expired keys, unless an expiry is already in progress.
    pub(super) fn request_expired(&mut self, cx: &mut Context<'_>) {
        let in_flight = self.is_in_flight(EntryKind::Expire);
        let in_flight =
            in_flight.or_bug(Bug::ExpiryOnlyWhenIdle, || in_flight || self.state.applied < self.state.cursor.through);
        let sealed = |state: &GroupState| state.pending.as_ref().is_some_and(|pending| pending.sealed().is_some());
        let report = self.state.report.as_ref();
        let report = report.or_bug(Bug::SealStopsExpiry, || report.filter(|report| !sealed(&report.state)));
        let next_expiry = report.and_then(|report| report.next_expiry);
        let group = self.state.name.group;
        if let (Some(next), (_, Some(now))) = (next_expiry, self.leader.advance(cx))
            && let due = LogTime(now.0.saturating_sub(EXPIRY_GRACE_MICROS))
            && next <= due
            && !in_flight
            && !self.leader.expiry_asked
        {
            self.leader.expiry_asked = true;
            cx.effects.tasks.push(ApplierTask::Expired { group, due });
        }
    }

    /// Proposes the deletion of the expired keys that the state machine has listed.
    pub(crate) fn on_expired(&mut self, body: Bytes, next_expiry: Option<LogTime>) {
        self.leader.expiry_asked = false;
        if let Some(report) = &mut self.state.report {
            // Remember the next deadline, so that an empty result does not trigger another request.
            report.next_expiry = next_expiry;
        }
        // Propose nothing if the list of keys is empty. An encoded empty list contains only its length prefix.
        if body.len() > COMMAND_OVERHEAD {
            self.leader.queue_internal(EntryKind::Expire, body);
        }
    }
}
