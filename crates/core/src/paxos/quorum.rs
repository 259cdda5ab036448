//! Quorum arithmetic: majorities, joint majorities, and the survivors of an unsafe recovery.
//!
//! This module evaluates the quorums for elections, the decided slot, leases, ReadIndex rounds and a group's disk space
//! level.

pub use scatter_protocol::group::majority_of;

use crate::group::{Configuration, Member, Role};
use crate::ops::recovery::Recovery;
use crate::types::NodeId;
use smallvec::SmallVec;

/// The rule that determines which sets of members may act for a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quorum<'a> {
    current: &'a Configuration,
    /// A proposed configuration whose majority is needed too.
    next: Option<&'a Configuration>,
    /// The unsafe recovery in progress, and the node that runs it.
    recovery: Option<(&'a Recovery, NodeId)>,
    miscount: Option<Miscount>,
}

/// A deliberately wrong way to count a majority. Only the bugs that are planted to check the tests use it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Miscount {
    WithLearners,
    OneShort,
}

impl<'a> Quorum<'a> {
    /// Requires a majority of the voters of `current`.
    pub(crate) fn majority(current: &'a Configuration) -> Self {
        Self { current, next: None, recovery: None, miscount: None }
    }

    /// Also requires a majority of `next`, if given.
    pub(crate) fn joint(self, next: Option<&'a Configuration>) -> Self {
        Self { next, ..self }
    }

    /// If `recovery` is given, requires all survivors in place of the lost majority. A configuration that is newer than
    /// the lost one needs either all survivors or a majority of its own voters.
    pub(crate) fn recovering(self, recovery: Option<&'a Recovery>, own: NodeId) -> Self {
        Self { recovery: recovery.map(|recovery| (recovery, own)), ..self }
    }

    pub(crate) fn miscounted(self, miscount: Miscount) -> Self {
        Self { miscount: Some(miscount), ..self }
    }

    /// Returns the highest value that every member of some quorum has reached. The closure `of` returns a member's
    /// value. With three voters, the result is the median. Returns `None` if no quorum exists.
    pub(crate) fn value<T: Ord + Copy>(&self, of: impl Fn(&Member) -> T) -> Option<T> {
        self.combine(&of, |configuration| {
            let mut values: SmallVec<T, 8> = self.voters(configuration).map(&of).collect();
            values.sort_unstable_by(|a, b| b.cmp(a));
            values.get(self.needed(configuration) - 1).copied()
        })
    }

    /// Returns true if the nodes that satisfy `counts` contain a quorum.
    pub(crate) fn is_met(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let majority = |configuration| {
            Some(self.voters(configuration).filter(|voter| counts(voter.node)).count() >= self.needed(configuration))
        };
        self.combine(|member| counts(member.node), majority) == Some(true)
    }

    /// Computes the value that this quorum has reached. The closure `majority` returns the value that a simple majority
    /// of one configuration has reached. A joint quorum takes the lower value of its two configurations. During an
    /// unsafe recovery, the survivors count as described on the `recovering` method.
    fn combine<T: Ord>(
        &self,
        of: impl Fn(&Member) -> T,
        majority: impl Fn(&'a Configuration) -> Option<T>,
    ) -> Option<T> {
        let value = |configuration: &'a Configuration| {
            let Some((recovery, own)) = self.recovery else { return majority(configuration) };
            let survivors = recovery.quorum(own).map(|node| configuration.member(node).map(&of)).min().flatten();
            if recovery.replaces_majority_of(configuration) {
                survivors
            } else {
                survivors.max(majority(configuration))
            }
        };
        self.next.into_iter().map(&value).fold(value(self.current), Ord::min)
    }

    fn voters(&self, configuration: &'a Configuration) -> impl Iterator<Item = &'a Member> {
        let counts = |member: &&Member| member.role == Role::Voter || self.miscount == Some(Miscount::WithLearners);
        configuration.members.iter().filter(counts)
    }

    fn needed(&self, configuration: &Configuration) -> usize {
        (configuration.majority() - usize::from(self.miscount == Some(Miscount::OneShort))).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ConfigurationVersion, Incarnation};

    fn configuration(voters: &[u8], learners: &[u8]) -> Configuration {
        let member = |id: &u8| Member {
            node: NodeId((*id).into()),
            incarnation: Incarnation(1),
            role: if voters.contains(id) { Role::Voter } else { Role::Learner },
            address: String::new(),
        };
        Configuration { version: ConfigurationVersion(1), members: voters.iter().chain(learners).map(member).collect() }
    }

    /// Asserts that `Quorum::value` and `Quorum::is_met` agree that the quorum has reached `id`. Each node's id serves
    /// as its progress.
    fn assert_reaches(quorum: Quorum<'_>, id: u8) {
        let reached = NodeId(id.into());
        assert_eq!(quorum.value(|member| member.node), Some(reached));
        assert!(quorum.is_met(|node| node >= reached));
        assert!(!quorum.is_met(|node| node > reached));
    }

    #[test]
    fn majority_is_more_than_half_of_the_voters() {
        assert_reaches(Quorum::majority(&configuration(&[1], &[])), 1);
        assert_reaches(Quorum::majority(&configuration(&[1, 2, 3, 4], &[])), 2);
        assert_reaches(Quorum::majority(&configuration(&[1, 2, 3], &[8, 9])), 2);
    }

    #[test]
    fn joint_quorum_needs_both_majorities() {
        let (low, high) = (configuration(&[1, 2, 3], &[]), configuration(&[3, 4, 5], &[]));
        assert_reaches(Quorum::majority(&low).joint(Some(&high)), 2);
        assert_reaches(Quorum::majority(&high).joint(Some(&low)), 2);
    }
}
