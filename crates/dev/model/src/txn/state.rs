//! The state of the transaction model.

use super::cut::Cut;

pub(crate) const KEYS: usize = 3;
pub(super) const CLIENTS: usize = 3;
pub(super) const GROUPS: usize = 3;
/// A coordinator gives up after this many attempts.
pub(super) const ATTEMPTS: usize = 3;

/// A bit set of keys. The bit order is the ring order.
pub(crate) type Keys = u8;
/// The value of each key, or 0 if it is absent. A value counts the adds of each client in two bits.
pub(super) type Values = [u8; KEYS];

pub(crate) fn members(set: u8) -> impl Iterator<Item = usize> {
    (0..8 - set.leading_zeros() as usize).filter(move |at| set >> at & 1 == 1)
}

pub(crate) const fn first(keys: Keys) -> usize {
    keys.trailing_zeros() as usize
}

pub(crate) const fn last(keys: Keys) -> usize {
    keys.ilog2() as usize
}

/// The ID of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Id {
    pub(super) client: u8,
    pub(super) sequence: u8,
}

/// A `Prepare`, or a `Commit` if the part includes the anchor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Request {
    pub(super) id: Id,
    pub(super) part: Keys,
    pub(super) vote: Vote,
}

/// The values that an attempt has read, and the highest revision of its prepared parts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) struct Vote {
    pub(super) values: Values,
    pub(super) revision: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Outcome {
    Prepared {
        revision: u8,
    },
    Decided,
    /// A new part must begin at this key.
    Cut {
        at: u8,
    },
    Aborted,
    Stale {
        revision: u8,
    },
    Unknown,
    Blocked,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Lane {
    pub(super) sequence: u8,
    pub(super) revision: u8,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Group {
    pub(super) revision: u8,
    pub(super) evicted_revision: u8,
    pub(super) lanes: [Option<Lane>; CLIENTS],
}

/// The records and messages of one attempt. A `Resolve` that was sent may arrive at any time and any number of times.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Attempt {
    /// The revision in the attempt's ID.
    pub(super) revision: u8,
    /// The revision of the intent on each key, or 0 if there is none.
    pub(super) intents: [u8; KEYS],
    /// True once a leader has seen an intent, and so may have sent `Abort`.
    pub(super) has_locked: bool,
    /// The commit record, as the keys whose `Resolve` has not been acknowledged.
    pub(super) record: Option<Keys>,
    /// The version that was sent in a `Resolve`.
    pub(super) decision: Option<u8>,
    pub(super) discard: Discard,
}

/// The sender of a `Resolve` without a decision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) enum Discard {
    #[default]
    NotSent,
    /// The coordinator does not repeat a lost release.
    ByCoordinator,
    ByResolver,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) enum Phase {
    Read,
    Validate,
    /// A single-key read waits for the intent that it met.
    Await(Id),
    /// The client prepares and commits.
    Lock,
    Applied,
    NotApplied,
    /// The client has ended without reporting "applied" or "not applied".
    #[default]
    Gone,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Client {
    pub(super) phase: Phase,
    pub(super) sequence: u8,
    /// The first key of each part.
    pub(super) starts: Keys,
    /// The keys whose parts have replied in this phase.
    pub(super) done: Keys,
    pub(super) is_ordered: bool,
    pub(super) in_doubt: bool,
    pub(super) vote: Vote,
    /// For each key that was read optimistically: its version, or the group's revision if it was absent.
    pub(super) digest: [u8; KEYS],
    /// The states that the serial execution has had since this client began to read without locks, newest first. The
    /// read must return one of them.
    pub(super) allowed: [Option<Values>; CLIENTS],
}

impl Client {
    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Applied | Phase::NotApplied | Phase::Gone)
    }
}

/// The events that may still happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Budget {
    /// The limit on the sum of the next four counts.
    pub(super) faults: u8,
    /// Extra copies of a `Prepare` or `Commit`; at most two.
    pub(super) copies: u8,
    /// Coordinators that die or give up.
    pub(super) failures: u8,
    /// `Abort`s that are premature, late or repeated. The `Abort` of abandoned intents is always possible.
    pub(super) aborts: u8,
    pub(super) evictions: u8,
    /// A split that moves the last key to a new group.
    pub(super) split: bool,
    /// A range transfer of any key to the group of another key.
    pub(super) transfer: bool,
}

impl Budget {
    /// Uses up one fault of a kind.
    pub(super) fn spend(&mut self, kind: fn(&mut Self) -> &mut u8) {
        *kind(self) -= 1;
        self.faults -= 1;
        if self.faults == 0 {
            *self = Self { split: self.split, transfer: self.transfer, ..Self::default() };
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct State {
    pub(super) values: Values,
    pub(super) versions: [u8; KEYS],
    pub(super) owners: [u8; KEYS],
    pub(super) groups: [Group; GROUPS],
    /// The key in transfer, and the source group's state at the seal.
    pub(super) sealed: Option<(u8, Group)>,
    pub(super) attempts: [[Attempt; ATTEMPTS]; CLIENTS],
    pub(super) clients: [Client; CLIENTS],
    /// The copies that are still in the network, sorted.
    pub(super) copies: [Option<Request>; 2],
    /// The cut, if the scenario has one and it is not complete.
    pub(super) cut: Option<Cut>,
    pub(super) budget: Budget,
    /// The result of running the committed transactions one at a time, in the order of their commits.
    pub(super) serial: Values,
    /// How often each client's writes have committed.
    pub(super) commits: [u8; CLIENTS],
    /// A violation that the last action has caused.
    pub(super) violation: Option<super::Violation>,
}

impl State {
    pub(super) const fn attempt(&mut self, id: Id) -> &mut Attempt {
        &mut self.attempts[id.client as usize][id.sequence as usize]
    }

    /// Iterates over the attempts that have begun.
    pub(super) fn attempts(&self) -> impl Iterator<Item = (Id, &Attempt)> {
        (0..).zip(&self.attempts).flat_map(|(client, attempts)| {
            let begun = (0..).zip(attempts).take_while(|(_, attempt)| attempt.revision > 0);
            begun.map(move |(sequence, attempt)| (Id { client, sequence }, attempt))
        })
    }

    /// Returns the group that serves a key. No group serves a sealed key.
    pub(super) fn server(&self, key: usize) -> Option<usize> {
        self.sealed.is_none_or(|(sealed, _)| usize::from(sealed) != key).then_some(self.owners[key].into())
    }
}
