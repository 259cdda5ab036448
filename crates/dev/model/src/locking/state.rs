//! The state of the model of range conditions and moved anchors.

use super::Violation;
use crate::txn::state::{KEYS, Keys, first, last, members};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Outcome {
    Applied,
    ConditionFalse,
    Aborted,
}

/// The coordinator's part of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) struct Coordinator {
    pub(super) anchor: usize,
    /// If true, the `Commit` is empty. Otherwise its part is the anchor.
    pub(super) prepares_all: bool,
    pub(super) prepared: Keys,
    pub(super) scanned: Keys,
    /// Whether a vote or the scan has found a false condition.
    pub(super) is_false: bool,
}

impl Coordinator {
    /// Returns the part that the `Commit` carries.
    pub(super) const fn deciding(&self) -> Keys {
        if self.prepares_all { 0 } else { 1 << self.anchor }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) struct Attempt {
    pub(super) client: usize,
    /// `None` once the coordinator has died or left this attempt.
    pub(super) coordinator: Option<Coordinator>,
    /// The keys with an intent, which is exclusive if the transaction writes the key.
    pub(super) locked: Keys,
    /// The span intents, by the position at which each is stored.
    pub(super) spans: [Keys; KEYS],
    pub(super) outcome: Option<Outcome>,
    /// The keys that a `Resolve` has yet to reach.
    pub(super) unresolved: Keys,
}

impl Attempt {
    pub(super) fn held(&self) -> Keys {
        self.spans.iter().fold(self.locked, |held, span| held | span)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct State {
    /// The attempts that have a coordinator or an intent, sorted.
    pub(super) attempts: Vec<Attempt>,
    /// The first key of each group.
    pub(super) starts: Keys,
    /// The keys that exist in the groups' stores.
    pub(super) present: Keys,
    /// The keys that exist after running the committed transactions one at a time, in the order of their commits.
    pub(super) serial: Keys,
    /// The keys at which the idempotency key has a verdict.
    pub(super) verdicts: Keys,
    /// The anchor that the home's pointer names.
    pub(super) pointer: Option<usize>,
    pub(super) faults: u8,
    pub(super) reshapes: u8,
    /// A violation that the last action has caused.
    pub(super) violation: Option<Violation>,
}

impl State {
    /// Returns the keys of the group that serves `key`.
    pub(super) fn group(&self, key: usize) -> Keys {
        let end = members(self.starts).find(|start| *start > key).unwrap_or(KEYS);
        let up_to_key: Keys = (2 << key) - 1;
        (1 << end) - (1 << last(self.starts & up_to_key))
    }

    /// Returns those of `keys` that are in the same group as the first.
    pub(super) fn first_part(&self, keys: Keys) -> Keys {
        keys & self.group(first(keys))
    }

    /// Returns the keys that an attempt's spans protect. A group knows only the records that are stored in its range.
    pub(super) fn spanned(&self, attempt: &Attempt) -> Keys {
        attempt.spans.iter().enumerate().fold(0, |keys, (at, span)| keys | (span & self.group(at)))
    }
}
