//! Room on the members' disks, as the leader counts it.
//!
//! Each answer tells how much room a member's disk has. What a majority has no room for is refused to clients by name. What was proposed
//! before that was known stays under way; as soon as something stands behind it that does have room, full disks are *pressed* to take
//! both, out of their log's reserve.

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

/// How many bytes a member may lack of what is decided, and still take that out of its reserve.
const MOST_PRESSED: usize = 1 << 20;

/// How many bytes all replicas of a node may take for which it has no room. Its log has one reserve, and what does not fit in there holds up
/// the promises of all groups.
const MOST_TAKEN: usize = 1 << 20;

/// How large an entry may be that is taken so as the only one. A larger one would not fit the reserve beside what the log itself needs.
const MOST_TAKEN_ALONE: usize = 7 << 18;

/// For how long a majority refuses what others wait behind, before it is let go on without that.
const MOST_REFUSED: Duration = Duration::from_secs(5);

/// Whether so much that waits for a disk without room may share the reserve.
pub(crate) const fn fits_reserve(bytes: usize) -> bool {
    bytes <= MOST_TAKEN
}

/// Whether a full member is likely to take soon, out of its reserve, what it lacks of what is decided.
pub(super) fn may_take(peer: &Peer, log: &Log, decided: Slot) -> bool {
    let in_memory = peer.through >= decided || log.get(peer.through.next()).is_some();
    let lacks = log.above(peer.through).take_while(|(slot, _, _)| *slot <= decided);
    let fits = lacks.map(|(_, _, entry)| entry.weight()).sum::<usize>() <= MOST_PRESSED;
    in_memory && fits && peer.refuses_since().is_none()
}

impl Context<'_> {
    /// Whether an entry for which there is no room may be taken out of the reserve, which is then counted.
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
    /// Counts whose disks have room. If that is less than before, what waits and has none is refused: once proposed, nobody could
    /// tell what became of it.
    pub(super) fn look_for_room(&mut self, cx: &mut Context<'_>) {
        let least = self.leader.peers.values().map(|peer| peer.room).fold(cx.room, Room::min);
        if least == Room::Enough && self.leader.queue_room == Room::Enough {
            self.leader.room = Room::Enough;
            return;
        }
        // Without a majority last words are all there is to go by, and it is not for want of room that nothing is decided.
        let lately = cx.config.election_max * 2;
        let hears = self.leader.hears_majority(self.state, lately, cx);
        let (Some(configuration), own) = (&self.state.configuration, self.state.name.node) else { return };
        let recovery = self.state.recovery.as_ref().filter(|recovery| recovery.stands_for(configuration));
        let of = |node: NodeId| {
            if node == own {
                return cx.room;
            }
            // Whoever is gone has no room for anything.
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

    /// Up to which slot a member's full disk is to take what it lacks, out of its reserve: something that has no room is among that, and
    /// something that has stands behind it, or waits for the pipeline. Whoever lacks much takes nothing so, for the reserve is small, and
    /// who has less room than the majority is needed only if the members change.
    pub(super) fn press_for(&self, node: NodeId, cx: &Context<'_>) -> Slot {
        self.press_with(node, Slot(0), &[], cx)
    }

    /// The same if entries from `first` on were read from the disk for it: what it lacks is not all in memory.
    pub(super) fn press_with(&self, node: NodeId, first: Slot, read: &[Entry], cx: &Context<'_>) -> Slot {
        let Some(peer) = self.leader.peers.get(&node) else { return Slot(0) };
        // A new set may need members that the present one can do without.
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
            // What is undecided is bounded by the pipeline already, and everybody waits for it.
            bytes += if slot <= self.state.decided { entry.weight() } else { 0 };
            // One reading may end before what is in memory begins: the next goes on from there.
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

    /// Lets somebody else lead if a majority has refused for long what others wait behind, for it is larger than their reserves. Those who refuse it
    /// can elect one of them by themselves, and do not know of it. So this replica, which does, neither votes nor stands until they had time
    /// to. Should another member that holds it vote, the one elected takes it whatever room there is: each time one more holds it, until they are a
    /// majority. True if this replica leads no longer.
    pub(super) fn hand_on_if_refused(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(configuration) = &self.state.configuration else { return false };
        // Only the one whom a recovery began with can bring it to its end.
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
        // A member with less room than the majority is not even pressed.
        let is_spared =
            |peer: &Peer| peer.room < self.leader.room && peer.through <= held && now.since(peer.answered_at) <= lately;
        let lacks = |peer: &Peer| refuses(peer) || is_spared(peer).or_bug(Bug::FullestNotCounted, || false);
        // Of an even number of voters half are enough to keep it undecided.
        let is_refused =
            !Quorum::majority(configuration).is_met(|node| !self.leader.peers.get(&node).is_some_and(lacks));
        if is_refused {
            self.hand_over_to_best(refuses, cx);
            self.state.no_promise_before = self.state.no_promise_before.max(now.after(cx.config.election_max * 2));
        }
        is_refused
    }
}
