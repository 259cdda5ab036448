//! Log replication: streams entries to each member with flow control, and handles the acknowledgements.

use crate::config::ReadMode;
use crate::entry::{Entry, Room};
use crate::message::Message;
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, Replica};
use crate::time::Instant;
use crate::types::{Ballot, FeatureLevel, NodeId, ReplicaName, Slot};
use std::time::Duration;

/// The delay before the leader resends entries that did not fit on a member's disk.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The number of failed log reads after which a lagging member must fetch a snapshot.
const MOST_UNREAD: u32 = 5;

/// The fields of [`Message::Accepted`] (phase 2b).
pub(crate) struct Accepted {
    pub(crate) ballot: Ballot,
    pub(crate) stamp: Instant,
    pub(crate) lease_nanos: u64,
    pub(crate) through: Slot,
    pub(crate) want: Option<Slot>,
    pub(crate) applied: Slot,
    pub(crate) level: FeatureLevel,
    pub(crate) ask: u64,
    pub(crate) room: Room,
}

impl Replica {
    /// Sends old entries that were read from the disk to a lagging member.
    pub(crate) fn on_log_read(&mut self, to: ReplicaName, first: Slot, entries: Vec<Entry>, cx: &mut Context<'_>) {
        if let Some(mut leading) = self.leading() {
            leading.stream_read_entries(to, first, entries, cx);
        } else if !entries.is_empty() {
            // A replica that does not lead reads its log only to answer a catch-up request.
            self.state.send(to, Message::Decided { first, entries, decided: self.state.decided }, cx);
        }
    }
}

impl Leading<'_> {
    /// Sends a member its missing entries, or a heartbeat if one is due. Coalesced heartbeats replace a periodic
    /// heartbeat, but not the heartbeat of a ReadIndex round.
    pub(super) fn stream_to(&mut self, node: NodeId, beat: bool, round: bool, cx: &mut Context<'_>) {
        let (last, truncated) = (self.state.cursor.through, self.state.log.truncated());
        let press = self.press_for(node, cx);
        let mut sent = false;
        loop {
            let Some(peer) = self.leader.peers.get_mut(&node) else { return };
            if peer.next > last || peer.in_flight_bytes >= cx.config.peer_window_bytes {
                break;
            }
            let (name, first) = (peer.name, peer.next);
            let mut entries = self.state.log.run(first, last, cx.config.message_bytes);
            if entries.is_empty() {
                // Without the delay, entries that do not fit on the member's disk would be read in a loop.
                let reads = !peer.reading && (peer.room == Room::Enough || cx.now.instant >= peer.again_at);
                if first <= truncated && beat {
                    self.state.send(name, Message::Truncated { through: truncated }, cx);
                } else if first > truncated && reads {
                    peer.reading = true;
                    self.state.read_log(name, first, cx);
                }
                break;
            }
            let takes = |(slot, entry): &(u64, &Entry)| peer.takes(Slot(*slot), entry, press);
            entries.truncate((first.0..).zip(&entries).take_while(takes).count());
            if entries.is_empty() {
                break;
            }
            let weight = entries.iter().map(Entry::weight).sum();
            peer.sent(Slot(first.0 + entries.len() as u64 - 1), weight);
            self.send_accept(name, first, entries, cx);
            sent = true;
        }
        // Reads get a separate heartbeat, because the reply to entries waits for an fsync.
        let read_for = round && self.leader.has_readers();
        if beat && !sent || read_for {
            let Some(peer) = self.leader.peers.get(&node) else { return };
            if !round && self.state.decided == last && peer.is_spared(self.state.decided, cx.now.instant) {
                return;
            }
            let (name, first) = (peer.name, peer.next);
            self.send_accept(name, first, Vec::new(), cx);
        }
    }

    pub(crate) fn send_accept(&mut self, to: ReplicaName, first: Slot, entries: Vec<Entry>, cx: &mut Context<'_>) {
        let press = self.press_for(to.node, cx);
        self.send_pressing(to, first, entries, press, cx);
    }

    /// Sends an `Accept` with an explicit slot up to which a full member must use its disk reserve.
    fn send_pressing(&mut self, to: ReplicaName, first: Slot, entries: Vec<Entry>, press: Slot, cx: &mut Context<'_>) {
        let decided = self.state.decided;
        let vouches = self.vouch_for(to.node, cx);
        if press >= first
            && !entries.is_empty()
            && let Some(peer) = self.leader.peers.get_mut(&to.node)
            && (peer.pressed <= peer.through || first < peer.pressed)
        {
            peer.pressed = first;
        }
        let leased = cx.config.read_mode == ReadMode::Lease && self.leader.leases;
        let lease_nanos = if leased { crate::time::nanos(cx.config.lease) } else { 0 };
        let (ballot, stamp) = (self.leader.ballot, self.leader.next_stamp(cx.now.instant));
        let accept = Message::Accept { ballot, stamp, lease_nanos, first, entries, decided, vouches, press };
        self.state.send(to, accept, cx);
    }

    /// Continues a lagging member's stream with entries that were read from the log on disk.
    fn stream_read_entries(&mut self, to: ReplicaName, first: Slot, mut entries: Vec<Entry>, cx: &mut Context<'_>) {
        let press = self.press_with(to.node, first, &entries, cx);
        let Some(peer) = self.leader.peers.get_mut(&to.node).filter(|peer| peer.name == to) else { return };
        peer.reading = false;
        // If the leader cannot read its own log, the member must fetch a snapshot.
        let readable = first > self.state.decided_on_disk || !entries.is_empty();
        peer.unread = if readable { 0 } else { peer.unread + 1 };
        if peer.unread >= MOST_UNREAD {
            peer.unread = 0;
            self.state.send(to, Message::Truncated { through: first }, cx);
            return;
        }
        let takes = |(slot, entry): &(u64, &Entry)| peer.takes(Slot(*slot), entry, press);
        let count = (first.0..).zip(&entries).take_while(takes).count();
        if count == 0 {
            peer.again_at = cx.now.instant.after(TRY_AGAIN);
        }
        entries.truncate(count);
        if entries.is_empty() || peer.next != first {
            return;
        }
        let weight = entries.iter().map(Entry::weight).sum();
        peer.sent(Slot(first.0 + entries.len() as u64 - 1), weight);
        self.send_pressing(to, first, entries, press, cx);
    }

    /// Records an acknowledgement. Returns false if it belongs to another ballot or to an unknown member.
    pub(crate) fn on_accepted(&mut self, from: ReplicaName, accepted: Accepted, cx: &Context<'_>) -> bool {
        let decided = self.state.decided;
        if self.leader.ballot != accepted.ballot || accepted.stamp > self.leader.last_stamp {
            return false;
        }
        let Some(peer) = self.leader.peers.get_mut(&from.node).filter(|peer| peer.name == from) else { return false };
        // After a long silence, the reported progress may be old, and does not prove that the disk still works.
        let was_heard = cx.now.instant.since(peer.answered_at) <= cx.lately();
        peer.level = accepted.level;
        peer.room = accepted.room;
        let process = peer.boot_of(accepted.ask);
        // A restarted member may have to apply entries again.
        let since = if peer.process == process { peer.applied } else { Slot(0) };
        let has_applied = was_heard && accepted.applied > since && accepted.applied >= self.leader.barrier;
        if has_applied.or_bug(Bug::IdleStoreCounts, || has_applied || accepted.applied >= decided.min(accepted.through))
        {
            peer.applied_at = Some(cx.now.instant);
        }
        (peer.process, peer.applied) = (process, since.max(accepted.applied));
        self.leader.granted(from.node, accepted.stamp, accepted.lease_nanos, cx);
        let last_stamp = self.leader.last_stamp;
        let Some(peer) = self.leader.peers.get_mut(&from.node) else { return false };
        peer.asked(accepted.ask, last_stamp, cx);
        if was_heard && accepted.through > peer.through && accepted.through >= self.leader.barrier {
            peer.wrote_at = Some(cx.now.instant);
        }
        peer.acknowledged(accepted.through);
        peer.progress.on_gap(decided.0.saturating_sub(peer.through.0), cx.now.instant);
        if let Some(want) = accepted.want
            && accepted.stamp > peer.rewound
        {
            if want == peer.pressed {
                // The member's reserve is used up, possibly by other groups.
                peer.pressed = Slot(0);
                peer.again_at = cx.now.instant.after(TRY_AGAIN);
                if peer.refused.0 != want {
                    peer.refused = (want, cx.now.instant);
                }
            }
            peer.rewind(want, self.leader.last_stamp);
        }
        true
    }
}
