//! The leader's replication state for each other member (etcd's `Progress`).

use super::read_index::PendingAsk;
use crate::config::ReadMode;
use crate::durable::{BOOT_BITS, FIRST_BOOT_BITS};
use crate::entry::{Entry, Room};
use crate::paxos::progress::Progress;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::{FeatureLevel, ReplicaName, Slot};
use std::collections::VecDeque;
use std::time::Duration;

/// The leader's view of another member.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) name: ReplicaName,
    /// The next slot to send.
    pub(crate) next: Slot,
    /// The last slot that the member has acknowledged as fsynced (Raft's match index).
    pub(crate) through: Slot,
    pub(crate) applied: Slot,
    /// The newest send time that the member has echoed.
    pub(crate) stamp: Instant,
    pub(crate) granted_until: Instant,
    /// The time until which node heartbeats replace the group's own heartbeat ([`crate::heartbeats`]).
    pub(crate) spared_until: Instant,
    pub(crate) answered_at: Instant,
    /// The time at which the member last acknowledged a new entry of this ballot.
    pub(in crate::paxos) wrote_at: Option<Instant>,
    /// The time at which the member last reported applying a new entry of this ballot.
    pub(in crate::paxos) applied_at: Option<Instant>,
    pub(crate) level: FeatureLevel,
    /// The free disk space that the member last reported.
    pub(crate) room: Room,
    /// The member's boot counter, taken from its freshness request numbers.
    pub(super) process: u64,
    /// The number of the member's current freshness request.
    pub(crate) ask: u64,
    pub(crate) asked_at: Instant,
    pub(crate) vouched: u64,
    /// The member's waiting ReadIndex requests, oldest first.
    pub(super) read_asks: VecDeque<PendingAsk>,
    pub(super) last_read_ask: u64,
    /// The last slot and the size of each unacknowledged message.
    in_flight: VecDeque<(Slot, usize)>,
    pub(super) in_flight_bytes: usize,
    /// The send time at the last rewind. That rewind has already handled gaps reported for earlier messages.
    pub(super) rewound: Instant,
    /// True while old entries are being read from disk for the member.
    pub(super) reading: bool,
    /// The number of consecutive disk reads that returned no entries.
    pub(super) unread: u32,
    /// The earliest time to resend entries that did not fit on the member's disk.
    pub(in crate::paxos) again_at: Instant,
    /// The first unacknowledged slot that the member was instructed to write into its disk reserve.
    pub(super) pressed: Slot,
    /// The last slot that did not fit into the member's reserve, and the time of its first rejection.
    pub(super) refused: (Slot, Instant),
    /// The round-trip time of the member's newest reply.
    pub(crate) trip: Duration,
    pub(in crate::paxos) progress: Progress,
}

impl Peer {
    pub(crate) fn new(name: ReplicaName, next: Slot, now: Instant) -> Self {
        Self {
            name,
            next,
            through: Slot(0),
            applied: Slot(0),
            stamp: Instant(0),
            granted_until: Instant(0),
            spared_until: Instant(0),
            answered_at: now,
            wrote_at: None,
            applied_at: None,
            level: FeatureLevel(0),
            room: Room::Enough,
            process: 0,
            ask: 0,
            asked_at: Instant(0),
            vouched: 0,
            read_asks: VecDeque::new(),
            last_read_ask: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            rewound: Instant(0),
            reading: false,
            unread: 0,
            again_at: Instant(0),
            pressed: Slot(0),
            refused: (Slot(0), now),
            trip: Duration::ZERO,
            progress: Progress::new(now),
        }
    }

    /// Returns true if the member has replied to this leader at least once.
    pub(crate) fn has_answered(&self) -> bool {
        self.level > FeatureLevel(0)
    }

    /// Extracts the boot counter from a number that the member has issued.
    pub(super) fn boot_of(&self, number: u64) -> u64 {
        number >> if self.level <= FeatureLevel::FIRST { FIRST_BOOT_BITS } else { BOOT_BITS }
    }

    /// Returns true if `number` comes from the same process as the member's last progress report.
    pub(crate) fn gave(&self, number: u64) -> bool {
        (self.process == self.boot_of(number)).or_bug(Bug::FreshBeforeReplay, || true)
    }

    /// Returns true if the member has replied within the minimum election timeout.
    pub(in crate::paxos) fn has_answered_lately(&self, cx: &Context<'_>) -> bool {
        cx.now.instant.since(self.answered_at) <= cx.config.election_min
    }

    /// Records a freshness request. Without leases, a waiting request is kept; otherwise newer requests could keep
    /// replacing it before a round confirms the leader.
    pub(super) fn asked(&mut self, ask: u64, last_stamp: Instant, cx: &Context<'_>) {
        let waits = self.ask != self.vouched && cx.config.read_mode == ReadMode::Quorum;
        if self.ask != ask && !waits {
            (self.ask, self.asked_at) = (ask, last_stamp);
        }
    }

    /// Returns true if the member has disk space for the entry, or may write it into the reserve.
    pub(super) fn takes(&self, slot: Slot, entry: &Entry, press: Slot) -> bool {
        slot <= press || self.room.admits(entry)
    }

    /// Returns the time since which the member has rejected an entry for its reserve, if it still lacks that entry.
    pub(in crate::paxos) fn refuses_since(&self) -> Option<Instant> {
        let (slot, since) = self.refused;
        (slot > self.through).then_some(since)
    }

    pub(super) fn sent(&mut self, last: Slot, bytes: usize) {
        self.next = last.next();
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
    }

    pub(super) fn acknowledged(&mut self, through: Slot) {
        self.through = self.through.max(through);
        self.next = self.next.max(self.through.next());
        while let Some((last, bytes)) = self.in_flight.front().copied() {
            if last > self.through {
                break;
            }
            self.in_flight.pop_front();
            self.in_flight_bytes -= bytes;
        }
    }

    pub(super) fn rewind(&mut self, to: Slot, stamp: Instant) {
        self.next = to.max(self.through.next());
        self.rewound = stamp;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }
}
