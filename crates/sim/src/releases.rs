//! Mixed-release clusters. Nodes with different feature levels must be able to run together indefinitely.

use crate::invariants::{CheckResult, require};
use crate::member_reads::Reads;
use crate::nemesis::Action;
use crate::plan::{Fault, MILLISECOND, Plan, Profile, SECOND};
use crate::random::Random;
use crate::world::{Event, World};
use scatter_core::types::{FeatureLevel, GroupId};

/// The salt of this module's random stream.
const SALT: u64 = 0x4e1e_a5e5;

/// The releases that the hosts of a cluster run.
#[derive(Clone, Copy, Debug)]
pub struct Releases {
    /// The feature level of the oldest release.
    pub oldest: FeatureLevel,
    /// The feature level of the newest release.
    pub newest: FeatureLevel,
    /// True if host 0 is not upgraded during the fault phase.
    pub keeps_one_old: bool,
}

impl Releases {
    /// Returns a single release for all hosts: the oldest one that supports `reads`.
    pub(crate) const fn one(reads: Reads) -> Self {
        let level = match reads {
            Reads::AtLeader => FeatureLevel::APPLY_FIXES,
            Reads::AtVoters => FeatureLevel::MEMBER_READS,
        };
        Self { oldest: level, newest: level, keeps_one_old: false }
    }

    /// Replaces the release that introduced follower reads with the current release.
    pub(crate) fn with_current(self) -> Self {
        let raise = |level| if level == FeatureLevel::MEMBER_READS { FeatureLevel::SESSIONS } else { level };
        Self { oldest: raise(self.oldest), newest: raise(self.newest), ..self }
    }

    /// Moves a plan whose newest release has sessions to the next feature level. A mix of releases stays a mix.
    pub(crate) fn with_integrity(self) -> Self {
        if self.newest != FeatureLevel::SESSIONS {
            return self;
        }
        let oldest = if self.oldest >= FeatureLevel::CUTS { FeatureLevel(self.oldest.0 + 1) } else { self.oldest };
        Self { oldest, newest: FeatureLevel::INTEGRITY, ..self }
    }

    fn draw(random: &mut Random) -> Self {
        let (oldest, newest) = *random.pick(&[
            (FeatureLevel::FIRST, FeatureLevel::APPLY_FIXES),
            (FeatureLevel::FIRST, FeatureLevel::APPLY_FIXES),
            (FeatureLevel::APPLY_FIXES, FeatureLevel::MEMBER_READS),
            (FeatureLevel::FIRST, FeatureLevel::MEMBER_READS),
        ]);
        Self { oldest, newest, keeps_one_old: random.permille(500) }
    }
}

/// Gives some plans a mix of releases.
pub(crate) fn draw(plan: &mut Plan) {
    let mut random = Random::new(plan.seed ^ SALT);
    let permille = match plan.profile {
        Profile::Releases => 1_000,
        Profile::Everything | Profile::Ring | Profile::Membership | Profile::Snapshots | Profile::Churn => 120,
        Profile::Calm
        | Profile::Lossy
        | Profile::Partitions
        | Profile::Crashes
        | Profile::Clocks
        | Profile::HandOver
        | Profile::Disks
        | Profile::Disaster
        | Profile::Slow
        | Profile::Busy
        | Profile::Listing
        | Profile::Transactions
        | Profile::Cuts
        | Profile::Coordination
        | Profile::Integrity
        | Profile::Ranges
        | Profile::Degraded
        | Profile::Overload
        | Profile::Birth => 0,
    };
    if !random.permille(permille) {
        return;
    }
    plan.releases = Releases::draw(&mut random);
    if plan.profile != Profile::Releases {
        plan.faults.extend([Fault::Upgrade; 3]);
    }
    if plan.releases.oldest < FeatureLevel::APPLY_FIXES {
        // Do not delay writes, and allow enough lanes (deduplication records) to avoid evictions. At the first feature
        // level, a group that has evicted a write's lane can apply a delayed copy of that write again.
        (plan.max_lanes, plan.late_permille) = (10_000, 0);
    }
}

impl World {
    /// Draws the feature level of a new host.
    pub(crate) fn any_release(&mut self) -> FeatureLevel {
        let Releases { oldest, newest, .. } = self.plan.releases;
        // Once the faults have ended, always use the newest release, because hosts are no longer upgraded. A host with
        // an old release could stay too old to join a group, and the operator would keep trying to add that host.
        if oldest == newest || self.random.permille(500) || self.nemesis.stopped { newest } else { oldest }
    }

    /// Returns and records the highest feature level that all hosts support. Real nodes learn this level through
    /// gossip.
    pub(crate) fn update_common_level(&mut self) -> FeatureLevel {
        let common = self.hosts.iter().map(|host| host.config.feature_level).min().unwrap_or_default();
        self.nemesis.common_level = self.nemesis.common_level.max(common);
        common
    }

    /// Reports a violation of I40: a process has to exit because a group uses an unsupported feature level.
    pub(crate) fn fail_too_old(&self, host: usize, group: GroupId, level: FeatureLevel) -> CheckResult {
        let own = self.hosts[host].config.feature_level;
        require(40, false, || {
            format!("host {host} supports only level {own} and exits: group {group} uses level {level}")
        })
    }

    /// Restarts a host with a different release, usually a newer one.
    pub(crate) fn change_release(&mut self, host: usize) {
        let Releases { oldest, newest, keeps_one_old } = self.plan.releases;
        let level = self.hosts[host].config.feature_level;
        // Never downgrade below a feature level that some group might already be using.
        let back = level > oldest.max(self.nemesis.common_level) && self.nemesis_random().permille(300);
        let forth = level < newest && (host > 0 || !keeps_one_old);
        self.hosts[host].config.feature_level = match (back, forth) {
            (true, _) => FeatureLevel(level.0 - 1),
            (false, true) => FeatureLevel(level.0 + 1),
            (false, false) => return,
        };
        self.crash(host);
        let down = self.nemesis_random().spread(MILLISECOND, SECOND);
        self.at(self.now + down, Event::Action(Action::Start(host)));
    }

    /// Upgrades every host to at least the highest feature level that a group might be using, and usually to the newest
    /// release.
    pub(crate) fn finish_upgrade(&mut self) {
        let Releases { oldest, newest, .. } = self.plan.releases;
        let newest =
            if oldest < newest && self.nemesis_random().permille(300) { self.nemesis.common_level } else { newest };
        for host in 0..self.hosts.len() {
            if self.hosts[host].config.feature_level < newest {
                self.hosts[host].config.feature_level = newest;
                self.crash(host);
            }
        }
    }
}
