//! Marks, which identify the history of a group's log, and the comparison of two histories.

use crate::codec_struct;
use crate::types::{Ballot, Slot};

/// The number of marks that a replica keeps.
const MAX_MARKS: usize = 32;

/// The body of a leader's first entry. Slots and rounds both rise along a history. The default value stands for the
/// start of a log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Mark {
    /// The entry's slot.
    pub slot: Slot,
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The round of that ballot, raised if necessary to exceed that of the previous mark.
    pub round: u64,
    /// Distinguishes the marks of a ballot that a rolled-back node has used twice.
    pub nonce: u64,
    /// True in an unsafe recovery, which departs from the history of the lost members on purpose.
    pub is_recovery: bool,
}

codec_struct!(Mark { slot, ballot, round, nonce, is_recovery });

impl Mark {
    /// Returns true if a history that ends with this mark prevails over a contradicting one that ends with `other`.
    /// Rounds follow the clock, so that is the history which has continued after the rollback.
    #[must_use]
    pub fn supersedes(self, other: Self) -> bool {
        (self.round, self.ballot, self.nonce) > (other.round, other.ballot, other.nonce)
    }
}

/// The summary of a replica's decided log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The decided slot.
    pub decided: Slot,
    /// The last mark up to that slot.
    pub mark: Mark,
}

codec_struct!(Stamp { decided, mark });

/// The last marks of a decided log, oldest first.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Marks {
    list: Vec<Mark>,
}

codec_struct!(Marks { list });

impl Marks {
    /// Returns the last mark.
    #[must_use]
    pub fn last(&self) -> Mark {
        self.list.last().copied().unwrap_or_default()
    }

    /// Returns true if `mark` is among the remembered marks.
    pub(crate) fn contains(&self, mark: Mark) -> bool {
        self.list.contains(&mark)
    }

    /// Appends a mark, and forgets the oldest one beyond the limit.
    pub fn push(&mut self, mark: Mark) {
        self.list.drain(..(self.list.len() + 1).saturating_sub(MAX_MARKS));
        self.list.push(mark);
    }

    /// Replaces the marks up to `through` with those of a snapshot at that slot.
    pub(crate) fn install(&mut self, snapshot: &Self, through: Slot) {
        let own = std::mem::replace(self, snapshot.clone());
        own.list.into_iter().filter(|mark| mark.slot > through).for_each(|mark| self.push(mark));
    }

    /// Returns true if neither of two decided logs can be a prefix of the other. One has these marks and ends at
    /// `decided`, and `other` describes the second. The replica with the shorter log may be unable to tell.
    #[must_use]
    pub fn contradict(&self, decided: Slot, other: Stamp) -> bool {
        let (own, theirs) = (self.last(), other.mark);
        if own == theirs || own.is_recovery || theirs.is_recovery {
            return false;
        }
        let is_before_list = theirs.slot == Slot(0) || self.list.len() == MAX_MARKS && theirs.slot < self.list[0].slot;
        let lack_theirs = theirs.slot <= decided && !is_before_list && !self.list.contains(&theirs);
        let they_lack_own = self.list.iter().any(|mark| theirs.slot < mark.slot && mark.slot <= other.decided);
        lack_theirs || they_lack_own || theirs.slot.cmp(&own.slot) != theirs.round.cmp(&own.round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the marks and the stamp of a log. Each element of `log` is the round of a mark, or `None`.
    fn summary(log: &[Option<u64>]) -> (Marks, Stamp) {
        let mut marks = Marks::default();
        for (slot, round) in (1..).zip(log).filter_map(|(slot, round)| Some((Slot(slot), (*round)?))) {
            marks.push(Mark { slot, round, nonce: round, ..Mark::default() });
        }
        let stamp = Stamp { decided: Slot(log.len() as u64), mark: marks.last() };
        (marks, stamp)
    }

    /// Appends entries to `log`. The rounds of their marks rise from `round`.
    fn extended(log: &[Option<u64>], are_marks: &[bool], round: u64) -> Vec<Option<u64>> {
        log.iter().copied().chain((round..).zip(are_marks).map(|(round, is_mark)| is_mark.then_some(round))).collect()
    }

    fn sees_contradiction(own: &[Option<u64>], other: &[Option<u64>]) -> bool {
        let (marks, stamp) = summary(own);
        marks.contradict(stamp.decided, summary(other).1)
    }

    fn entries(most: usize) -> impl Strategy<Value = Vec<bool>> {
        prop::collection::vec(any::<bool>(), 0..most)
    }

    proptest! {
        #[test]
        fn prefix_never_contradicts_its_log(are_marks in entries(5 * MAX_MARKS), cut: prop::sample::Index) {
            let log = extended(&[], &are_marks, 1);
            let prefix = &log[..cut.index(log.len() + 1)];
            prop_assert!(!sees_contradiction(&log, prefix) && !sees_contradiction(prefix, &log));
        }

        #[test]
        fn one_side_notices_a_fork_and_the_newer_history_prevails(
            common in entries(5 * MAX_MARKS),
            lost in entries(5 * MAX_MARKS),
            later in entries(MAX_MARKS),
        ) {
            let common = extended(&[], &common, 1);
            let old = extended(&common, &[&[false][..], &lost].concat(), 1_000);
            let new = extended(&common, &[&[true][..], &later].concat(), 2_000);
            prop_assert!(sees_contradiction(&old, &new) || sees_contradiction(&new, &old));
            prop_assert!(summary(&new).1.mark.supersedes(summary(&old).1.mark));
        }
    }
}
