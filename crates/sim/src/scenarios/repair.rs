//! The stories of the `short-lived` profile, and their fixture: a group of five voters with running repair policies.
//!
//! A story runs before the random faults. Unlike other scenarios, it is never skipped: a step that times out fails the
//! run. Copies to the spare hosts do not finish until the story allows it, as if the group had much data.

mod departures;
mod hazards;

use crate::history::Time;
use crate::invariants::{CheckResult, require, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::{describe, progress};
use crate::world::World;
use scatter_core::ring::Key;
use scatter_core::types::{GroupId, Incarnation};

/// The time limit of a step that waits for no copy. It includes the detection of a death by gossip.
const STEP_BOUND: Time = 10 * SECOND;

/// A story about repairs and demotions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Story {
    /// Three voters die one after another during one copy.
    Sequence,
    /// Three voters get a SIGTERM together.
    Notice,
    /// The leader dies during a copy. Half of the plans have no demotions.
    Leader,
    /// Two voters pause until they are demoted.
    Pause,
    /// The voters restart one at a time.
    RollingRestart,
    /// All voters, or all but the leader, stop at nearly the same time and start again.
    FullRestart,
    /// Two of the three remaining voters stop, and then the demoted members return.
    Floor,
    /// As `Floor`, but the third voter has not learned that the demotion is decided.
    Undecided,
    /// Two voters die during a merge or repartition, and return after it has finished.
    Transfer,
    /// Two voters stop while the source of a repartition waits for a dead third one.
    Witness,
    /// A group splits while two demoted members are down.
    Split,
    /// Demoted members stay down through failed repairs, and their promotion is rolled back.
    Cleaners,
    /// Members miss their demotion, campaign and receive reads. After their promotion, all of this happens again.
    Unaware,
    /// The only voters with good copies are down. Later, demoted members return with damaged copies.
    Quarantine,
    /// Demoted members survive, alone or with one voter.
    Recovery,
    /// Two voters die while a host runs an older release, and again after its upgrade.
    OldRelease,
}

impl Story {
    /// All stories.
    pub const ALL: [Self; 16] = [
        Self::Sequence,
        Self::Notice,
        Self::Leader,
        Self::Pause,
        Self::RollingRestart,
        Self::FullRestart,
        Self::Floor,
        Self::Undecided,
        Self::Transfer,
        Self::Witness,
        Self::Split,
        Self::Cleaners,
        Self::Unaware,
        Self::Quarantine,
        Self::Recovery,
        Self::OldRelease,
    ];
}

/// The group at the start of a story.
struct Five {
    group: GroupId,
    /// The voters' hosts, with the leader first.
    hosts: [usize; 5],
    /// Keys that no client uses, in ring order.
    keys: [Key; 4],
}

impl World {
    /// Runs a story, and then lets the fault phase begin.
    pub(crate) fn run_story(&mut self, story: Story) -> CheckResult {
        let (rules, fault_time) = (self.plan.policies.clone(), self.plan.duration);
        self.restrict_policies_to_repair();
        self.nemesis.endless_copies = (self.plan.founders..self.hosts.len()).collect();
        if story == Story::OldRelease {
            self.restart_at_level(0, self.plan.releases.oldest)?;
        }
        self.run_until(3 * SECOND)?;
        self.expect(20, "the group starts", |world| world.five().is_some())?;
        let five = self.five().ok_or_else(|| self.stuck("the group has no leader".to_owned()))?;
        match story {
            Story::Sequence => self.die_in_sequence(&five),
            Story::Notice => self.stop_a_majority(&five),
            Story::Leader => self.lose_leader_during_copy(&five),
            Story::Pause => self.restart_beside_spares(&five, Self::pause_two),
            Story::RollingRestart => self.restart_beside_spares(&five, Self::restart_voters_in_turn),
            Story::FullRestart => self.restart_beside_spares(&five, Self::restart_together),
            Story::Floor => self.stop_below_floor(&five),
            Story::Undecided => self.fail_during_demotion(&five),
            Story::Transfer => self.demote_during_transfer(&five),
            Story::Witness => self.stop_witnesses(&five),
            Story::Split => self.split_while_demoted(&five),
            Story::Cleaners => self.fail_repairs(&five),
            Story::Unaware => self.miss_demotions(&five),
            Story::Quarantine => self.demote_good_copies(&five),
            Story::Recovery => self.lose_all_voters(&five),
            Story::OldRelease => self.demote_after_upgrade(&five),
        }?;
        self.nemesis.endless_copies.clear();
        (0..self.hosts.len()).try_for_each(|host| self.power_on(host))?;
        progress(self)?;
        (self.plan.policies, self.plan.duration, self.nemesis.is_paused) = (rules, self.now + fault_time, false);
        Ok(())
    }

    fn five(&self) -> Option<Five> {
        let group = *self.groups().first()?;
        let hosts = [vec![self.leader_of(group)?], self.followers_of(group)].concat().try_into().ok()?;
        Some(Five { group, hosts, keys: self.unused_keys_in(group)? })
    }

    /// Runs until `condition` holds. A timeout violates `invariant`.
    fn expect(&mut self, invariant: u32, what: &str, condition: impl Fn(&Self) -> bool) -> CheckResult {
        let end = self.now + STEP_BOUND;
        while !condition(self) {
            require(invariant, self.now < end, || format!("expected that {what}\n{}", describe(self)))?;
            self.run_until(self.now + MILLISECOND)?;
        }
        self.note([70, invariant.into(), 0], || format!("story: {what}"));
        Ok(())
    }

    fn voting_hosts(&self, group: GroupId) -> Vec<usize> {
        self.hosts_of(&self.observer.configuration(group).map(voters).unwrap_or_default())
    }

    /// Returns the spare hosts that are members of a group.
    fn newcomers(&self) -> Vec<usize> {
        self.members().into_iter().map(|(host, _)| host).filter(|host| *host >= self.plan.founders).collect()
    }

    /// I143: the members on `hosts` are demoted, and the remaining voters learn of it.
    fn expect_demoted(&mut self, group: GroupId, hosts: &[usize]) -> CheckResult {
        let nodes = self.nodes_on(hosts);
        self.expect(143, "the absent voters are demoted", |world| {
            nodes.iter().all(|node| world.observer.is_demoted(group, *node))
        })?;
        self.run_until(self.now + SECOND / 2)
    }

    /// Powers off the last two hosts, and waits for their demotion.
    fn demote_two(&mut self, five: &Five) -> CheckResult {
        five.hosts[3..].iter().for_each(|host| self.power_off(*host));
        self.expect_demoted(five.group, &five.hosts[3..])
    }

    /// Sends a SIGTERM to `hosts`, and waits for their exits.
    fn stop_all(&mut self, hosts: &[usize]) -> CheckResult {
        hosts.iter().for_each(|host| self.stop(*host, None));
        self.expect(143, "the stopping nodes exit", |world| hosts.iter().all(|host| world.is_powered_off(*host)))
    }

    /// I142: once the five hosts run again, their original replicas vote in every group.
    fn expect_return(&mut self, five: &Five) -> CheckResult {
        five.hosts.iter().try_for_each(|host| self.power_on(*host))?;
        self.expect(142, "the original replicas vote", |world| {
            world.groups().into_iter().filter_map(|group| world.observer.configuration(group)).all(|configuration| {
                configuration.voters().filter(|voter| voter.incarnation == Incarnation(1)).count() == 5
            })
        })
    }

    /// I143: once copies can finish, the group has five running voters again.
    fn expect_repair(&mut self, group: GroupId) -> CheckResult {
        self.nemesis.endless_copies.clear();
        (3..=5).try_for_each(|count| {
            self.expect(143, "the group regains a voter", |world| {
                world.voting_hosts(group).iter().filter(|host| !world.is_powered_off(**host)).count() >= count
            })
        })
    }
}
