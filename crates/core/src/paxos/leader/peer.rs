//! A member as its leader knows it.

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

/// What the leader knows of another member.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) name: ReplicaName,
    /// The next slot to send.
    pub(crate) next: Slot,
    /// Acknowledged: on its disk.
    pub(crate) through: Slot,
    pub(crate) applied: Slot,
    /// The newest stamp it echoed, and until when (by the leader's clock) it promises nobody else.
    pub(crate) stamp: Instant,
    pub(crate) granted_until: Instant,
    /// Until when beats say what the group's own heartbeat would ([`crate::heartbeats`]).
    pub(crate) spared_until: Instant,
    pub(crate) answered_at: Instant,
    /// When it last told of a further entry of this leader's on its disk.
    pub(in crate::paxos) wrote_at: Option<Instant>,
    /// When it last told of having applied a further entry of this leader's.
    pub(in crate::paxos) applied_at: Option<Instant>,
    pub(crate) level: FeatureLevel,
    /// How much room its disk has, as it said last.
    pub(crate) room: Room,
    /// The boot of its process, as its asks tell.
    pub(super) process: u64,
    /// What it asked, the last stamp before that, and which of its asks was answered last.
    pub(crate) ask: u64,
    pub(crate) asked_at: Instant,
    pub(crate) vouched: u64,
    /// Its asks for member reads that wait, oldest first, and the highest number heard.
    pub(super) read_asks: VecDeque<PendingAsk>,
    pub(super) last_read_ask: u64,
    /// Sent and not acknowledged: last slot and bytes of each message.
    in_flight: VecDeque<(Slot, usize)>,
    pub(super) in_flight_bytes: usize,
    /// Gaps reported with an older stamp were mended by the last rewind.
    pub(super) rewound: Instant,
    /// Old entries are being read from disk for it.
    pub(super) reading: bool,
    /// How often in a row they could not be.
    pub(super) unread: u32,
    /// Its disk had no room for what was read or pressed: not before then is either tried again.
    pub(in crate::paxos) again_at: Instant,
    /// The first slot that it was pressed to take and did not.
    pub(super) pressed: Slot,
    /// The last that it refused so, and since when.
    pub(super) refused: (Slot, Instant),
    /// How long it took for its newest answer.
    pub(crate) trip: Duration,
    /// Whether it comes nearer.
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

    /// Whether it has said anything to this leader yet.
    pub(crate) fn has_answered(&self) -> bool {
        self.level > FeatureLevel(0)
    }

    /// The boot of the process that gave out a number.
    pub(super) fn boot_of(&self, number: u64) -> u64 {
        number >> if self.level <= FeatureLevel::FIRST { FIRST_BOOT_BITS } else { BOOT_BITS }
    }

    /// Whether the process that gave out a number is the one that told how far it is.
    pub(crate) fn gave(&self, number: u64) -> bool {
        (self.process == self.boot_of(number)).or_bug(Bug::FreshBeforeReplay, || true)
    }

    /// Whether it has said anything a moment ago.
    pub(in crate::paxos) fn has_answered_lately(&self, cx: &Context<'_>) -> bool {
        cx.now.instant.since(self.answered_at) <= cx.config.election_min
    }

    /// It asks to be vouched for. Without a lease the ask that waits is answered first: until a round has shown that this leader still
    /// leads, there may always be a newer one.
    pub(super) fn asked(&mut self, ask: u64, last_stamp: Instant, cx: &Context<'_>) {
        let waits = self.ask != self.vouched && cx.config.read_mode == ReadMode::Quorum;
        if self.ask != ask && !waits {
            (self.ask, self.asked_at) = (ask, last_stamp);
        }
    }

    /// Whether its disk takes the entry at a slot, all up to `press` being taken out of the reserve.
    pub(super) fn takes(&self, slot: Slot, entry: &Entry, press: Slot) -> bool {
        slot <= press || self.room.admits(entry)
    }

    /// Since when it refuses what it is pressed to take, if it does.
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
