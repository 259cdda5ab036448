//! Releases: programs that understand different feature levels live together for as long as their operator likes, and
//! no node has to end for it.

use crate::invariants::{Checked, require};
use crate::member_reads::Reads;
use crate::nemesis::Undo;
use crate::plan::{Fault, MILLISECOND, Plan, Profile, SECOND};
use crate::random::Random;
use crate::world::{Event, World};
use scatter_core::types::{FeatureLevel, GroupId};

/// Sets the stream of what is drawn here apart.
const STREAM: u64 = 0x4e1e_a5e5;

/// Which programs the hosts of a cluster run.
#[derive(Clone, Copy, Debug)]
pub struct Releases {
    /// What the oldest of them understands.
    pub oldest: FeatureLevel,
    /// What the newest does.
    pub newest: FeatureLevel,
    /// The first host keeps its program until everything heals.
    pub lasting: bool,
}

impl Releases {
    /// All hosts run the same one: the oldest that serves these reads.
    pub(crate) const fn one(reads: Reads) -> Self {
        let level = match reads {
            Reads::AtLeader => FeatureLevel::CORRECTED,
            Reads::AtVoters => FeatureLevel::MEMBER_READS,
        };
        Self { oldest: level, newest: level, lasting: false }
    }

    fn draw(random: &mut Random) -> Self {
        let (oldest, newest) = *random.pick(&[
            (FeatureLevel::FIRST, FeatureLevel::CORRECTED),
            (FeatureLevel::FIRST, FeatureLevel::CORRECTED),
            (FeatureLevel::CORRECTED, FeatureLevel::MEMBER_READS),
            (FeatureLevel::FIRST, FeatureLevel::MEMBER_READS),
        ]);
        Self { oldest, newest, lasting: random.permille(500) }
    }
}

/// Some plans have several.
pub(crate) fn draw(plan: &mut Plan) {
    let mut random = Random::new(plan.seed ^ STREAM);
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
        | Profile::Birth => 0,
    };
    if !random.permille(permille) {
        return;
    }
    plan.releases = Releases::draw(&mut random);
    if plan.profile != Profile::Releases {
        plan.faults.extend([Fault::Upgrade; 3]);
    }
    if plan.releases.oldest < FeatureLevel::CORRECTED {
        // Such groups may apply what comes late twice once they have forgotten a lane.
        (plan.lanes_kept, plan.late_permille) = (10_000, 0);
    }
}

impl World {
    /// What the program of a new host understands.
    pub(crate) fn any_release(&mut self) -> FeatureLevel {
        let Releases { oldest, newest, .. } = self.plan.releases;
        // Once all has healed nobody would upgrade one that is too old, and the operator would invite it for ever.
        if oldest == newest || self.random.permille(500) || self.nemesis.stopped { newest } else { oldest }
    }

    /// What all programs understand, as the nodes hear of each other in time.
    pub(crate) fn tell_common_level(&mut self) -> FeatureLevel {
        let common = self.hosts.iter().map(|host| host.config.feature_level).min().unwrap_or_default();
        self.nemesis.level_told = self.nemesis.level_told.max(common);
        common
    }

    /// I40: a process ends because a group uses what it does not understand.
    pub(crate) fn is_too_old(&self, host: usize, group: GroupId, level: FeatureLevel) -> Checked {
        let own = self.hosts[host].config.feature_level;
        require(40, false, || {
            format!("host {host} knows level {own} and ends: group {group} has come to level {level}")
        })
    }

    /// A host's process starts again as that of another release, mostly of a newer one.
    pub(crate) fn change_release(&mut self, host: usize) {
        let Releases { oldest, newest, lasting } = self.plan.releases;
        let level = self.hosts[host].config.feature_level;
        // What groups may use by now no program may lack.
        let back = level > oldest.max(self.nemesis.level_told) && self.nemesis_random().permille(300);
        let forth = level < newest && (host > 0 || !lasting);
        self.hosts[host].config.feature_level = match (back, forth) {
            (true, _) => FeatureLevel(level.0 - 1),
            (false, true) => FeatureLevel(level.0 + 1),
            (false, false) => return,
        };
        self.crash(host);
        let down = self.nemesis_random().spread(MILLISECOND, SECOND);
        self.at(self.now + down, Event::Undo(Undo::Start(host)));
    }

    /// Everybody gets a program that understands what groups use; mostly the newest.
    pub(crate) fn finish_upgrade(&mut self) {
        let Releases { oldest, newest, .. } = self.plan.releases;
        let newest =
            if oldest < newest && self.nemesis_random().permille(300) { self.nemesis.level_told } else { newest };
        for host in 0..self.hosts.len() {
            if self.hosts[host].config.feature_level < newest {
                self.hosts[host].config.feature_level = newest;
                self.crash(host);
            }
        }
    }
}
