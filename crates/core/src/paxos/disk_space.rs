//! The leader's handling of members with full disks.
//!
//! Each acknowledgement reports the member's free space. The leader rejects a write with `DiskFull` if no quorum has
//! space for it. A write that was already proposed stays in the log, where it can block an entry that is still allowed,
//! such as a delete. The leader then instructs full members to write both entries into their disk reserve.

use crate::effects::{Refused, Reply};
use crate::entry::{Entry, Room};
use crate::paxos::leader::{Leading, Peer};
use crate::paxos::log::Log;
use crate::paxos::membership::Change;
use crate::paxos::quorum::Quorum;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::types::{NodeId, Slot};
use std::time::Duration;

/// The largest backlog of decided entries that a member may write into its disk reserve, in bytes.
const MOST_PRESSED: usize = 1 << 20;

/// The most bytes that all replicas of a node may write into the disk reserve. An exhausted reserve would block the
/// promises of every group.
const MOST_TAKEN: usize = 1 << 20;

/// The limit for a single entry in an otherwise unused reserve. The log needs the rest for its own records.
const MOST_TAKEN_ALONE: usize = 7 << 18;

/// The time after which a leader steps down if full disks keep rejecting an entry that blocks the log.
const MOST_REFUSED: Duration = Duration::from_secs(5);

/// Returns true if outstanding writes of this size may use the disk reserve.
pub(crate) const fn fits_reserve(bytes: usize) -> bool {
    bytes <= MOST_TAKEN
}

/// Returns true if the decided entries that a full member lacks will probably fit into its disk reserve.
pub(super) fn may_take(peer: &Peer, log: &Log, decided: Slot) -> bool {
    let in_memory = peer.through >= decided || log.get(peer.through.next()).is_some();
    let lacks = log.above(peer.through).take_while(|(slot, _, _)| *slot <= decided);
    let fits = lacks.map(|(_, _, entry)| entry.weight()).sum::<usize>() <= MOST_PRESSED;
    in_memory && fits && peer.refuses_since().is_none()
}

impl Context<'_> {
    /// Charges an entry to the disk reserve. Returns false if it does not fit.
    pub(super) fn takes_from_reserve(&mut self, entry: &Entry) -> bool {
        let bytes = *self.taken + entry.weight();
        let fits = bytes <= if *self.taken == 0 { MOST_TAKEN_ALONE } else { MOST_TAKEN };
        if fits {
            *self.taken = bytes;
        }
        fits
    }
}

impl Leading<'_> {
    /// Recomputes the free space of a quorum, and rejects queued commands that no longer fit. Once proposed, such a
    /// command could only end with an unknown outcome.
    pub(super) fn look_for_room(&mut self, cx: &mut Context<'_>) {
        let least = self.leader.peers.values().map(|peer| peer.room).fold(cx.room, Room::min);
        if least == Room::Enough && self.leader.queue_room == Room::Enough {
            self.leader.room = Room::Enough;
            return;
        }
        // Without a live quorum, use each member's last report, so that an outage is not reported as a full disk.
        let lately = cx.config.election_max * 2;
        let hears = self.leader.hears_majority(self.state, lately, cx);
        let (Some(configuration), own) = (&self.state.configuration, self.state.name.node) else { return };
        let recovery = self.state.recovery.as_ref().filter(|recovery| recovery.stands_for(configuration));
        let of = |node: NodeId| {
            if node == own {
                return cx.room;
            }
            // A member that does not reply counts as full.
            let peer = self.leader.peers.get(&node);
            let peer = peer.filter(|peer| !hears || cx.now.instant.since(peer.answered_at) <= lately);
            peer.map_or(Room::Reserve, |peer| peer.room)
        };
        let quorum = Quorum::majority(configuration).recovering(recovery, own);
        self.leader.room = quorum.value(|voter| of(voter.node)).unwrap_or(cx.room);
        let room = self.leader.room.min(cx.room);
        if room < self.leader.queue_room {
            for (request, command) in std::mem::take(&mut self.leader.queue) {
                if room.admits_command(&command) {
                    self.leader.queue.push_back((request, command));
                } else {
                    self.leader.queue_bytes -= command.len();
                    cx.effects.replies.push((request, Reply::Refused(Refused::DiskFull)));
                }
            }
        }
        self.leader.queue_room = room;
    }

    /// Returns the slot up to which a full member must write missing entries into its disk reserve; zero for none.
    ///
    /// The reserve is used only if an entry that does not fit blocks an allowed entry. It is not used for a large
    /// backlog. A member with less space than the quorum uses it only for a structural entry or a membership change.
    pub(super) fn press_for(&self, node: NodeId, cx: &Context<'_>) -> Slot {
        self.press_with(node, Slot(0), &[], cx)
    }

    /// Computes the reserve slot for a member whose missing entries, from `first` on, were read from the disk.
    pub(super) fn press_with(&self, node: NodeId, first: Slot, read: &[Entry], cx: &Context<'_>) -> Slot {
        let Some(peer) = self.leader.peers.get(&node) else { return Slot(0) };
        // The new configuration may need members that the current one does not.
        let is_set_open = self.leader.structural.is_some_and(|structural| structural.members);
        let is_awaited = self.leader.change.as_ref().is_some_and(|change| change.presses(node));
        let room = if is_set_open || is_awaited { self.leader.room.min(peer.room) } else { self.leader.room };
        if room == Room::Enough {
            return Slot(0);
        }
        let needless = peer.room < room && self.leader.structural.is_none();
        if needless || cx.now.instant < peer.again_at {
            return Slot(0);
        }
        let (mut press, mut bytes, mut next, mut has_no_room) = (Slot(0), 0, peer.through.next(), false);
        let read = if first == next { read } else { &[] };
        let last_read = Slot(peer.through.0 + read.len() as u64);
        let in_memory = self.state.log.above(last_read).map(|(slot, _, entry)| (slot, entry));
        for (slot, entry) in (next.0..).map(Slot).zip(read).chain(in_memory) {
            // Undecided entries do not count: the pipeline already bounds them, and the whole group waits for them.
            bytes += if slot <= self.state.decided { entry.weight() } else { 0 };
            // A disk read may end before the cached entries begin. The next read closes the gap.
            let follows = slot == next || !read.is_empty();
            if !follows || bytes > MOST_PRESSED {
                return Slot(0);
            }
            next = slot.next();
            if !room.admits(entry) {
                has_no_room = true;
            } else if has_no_room {
                press = slot;
            }
        }
        let set_waits = is_awaited || self.leader.change.as_ref().is_some_and(Change::waits_for_decisions);
        let waits = set_waits || !(self.leader.own.is_empty() && self.leader.queue.is_empty());
        if has_no_room && waits { self.state.cursor.through } else { press }
    }

    /// Nominates a successor if a blocking entry is too large for the members' reserves. Returns true if this leader
    /// must step down.
    ///
    /// The members that lack the entry can elect a leader that drops it, so this replica abstains for a while. If
    /// another holder of the entry votes, the new leader adopts it regardless of disk space. Each election then adds a
    /// holder, until the holders are a majority.
    pub(super) fn hand_on_if_refused(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(configuration) = &self.state.configuration else { return false };
        // Only the replica that started a recovery can finish it.
        if self.leader.room == Room::Enough || self.state.recovery.is_some() {
            return false;
        }
        let (now, lately) = (cx.now.instant, cx.config.election_min);
        let refuses = move |peer: &Peer| {
            let long = peer.refuses_since().is_some_and(|since| now.since(since) >= MOST_REFUSED);
            long && now.since(peer.answered_at) <= lately
        };
        let Some(held) = self.leader.peers.values().filter(|peer| refuses(peer)).map(|peer| peer.through).max() else {
            return false;
        };
        // A member with less space than the quorum is never sent the entry, so it never rejects it.
        let is_spared =
            |peer: &Peer| peer.room < self.leader.room && peer.through <= held && now.since(peer.answered_at) <= lately;
        let lacks = |peer: &Peer| refuses(peer) || is_spared(peer).or_bug(Bug::FullestNotCounted, || false);
        // With an even number of voters, half of them can keep the entry undecided.
        let is_refused =
            !Quorum::majority(configuration).is_met(|node| !self.leader.peers.get(&node).is_some_and(lacks));
        if is_refused {
            self.hand_over_to_best(refuses, cx);
            self.state.no_promise_before = self.state.no_promise_before.max(now.after(cx.config.election_max * 2));
        }
        is_refused
    }
}
