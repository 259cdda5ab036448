//! Selects a plan's scenario from its seed and profile.

use super::{Scenario, duplicate_write};
use crate::member_reads::Reads;
use crate::plan::{Plan, Profile};
use crate::random::Random;

/// The salt of the first random stream that selects a scenario.
const SALT: u64 = 0x7e1a_1000;

/// The salt of the random stream that selects a profile's default scenario.
const DEFAULT_SALT: u64 = 0x7e1a_2000;

/// The salt of the random stream that selects scenarios with their own groups and keys.
const STAGED_SALT: u64 = 0x7e1a_3000;

/// The salt of the random stream that selects follower read scenarios.
const READS_SALT: u64 = 0x7e1a_4000;

/// Selects the plan's scenario, if any, and adjusts the settings that the scenario depends on.
pub(crate) fn draw(plan: &mut Plan) {
    let mut random = Random::new(plan.seed ^ SALT);
    plan.scenario = match plan.profile {
        Profile::Busy if plan.groups > 1 => Some(*random.pick(&[
            Scenario::ExpiryUnderLoad,
            Scenario::MemberDownDuringTransfer,
            Scenario::MemberDownBeforeTransfer,
            Scenario::RepeatedSplitAndMerge,
        ])),
        Profile::Busy => Some(Scenario::ExpiryUnderLoad),
        Profile::Slow => Some(Scenario::RealNetwork),
        Profile::Snapshots if random.permille(300) => Some(Scenario::LaggingCandidate),
        _ => None,
    };
    plan.scenario =
        plan.scenario.or_else(|| draw_default(plan)).or_else(|| draw_staged(plan)).or_else(|| draw_reads(plan));
    if plan.profile == Profile::Membership && plan.policies.is_none() {
        plan.scenario.get_or_insert(Scenario::OnlyLeftover);
    }
    let may_miss =
        !matches!(plan.profile, Profile::Birth | Profile::Disaster | Profile::Churn) && plan.policies.is_none();
    plan.keeps_one_down = may_miss && !plan.bootstrap && random.permille(200);
    if plan.scenario == Some(Scenario::LaggingCandidate) {
        plan.config.log_retain_slots = random.spread(1, 16);
    }
    if plan.scenario == Some(Scenario::LeftOutLane) {
        plan.config.entry_bytes = plan.config.entry_bytes.min(duplicate_write::MAX_ENTRY_BYTES);
    }
}

fn draw_default(plan: &Plan) -> Option<Scenario> {
    let mut random = Random::new(plan.seed ^ DEFAULT_SALT);
    let scenario = match plan.profile {
        Profile::Snapshots => Scenario::SnapshotQueue,
        Profile::Partitions => Scenario::Outage,
        Profile::Ring => Scenario::OutdatedRequest,
        Profile::Disaster => Scenario::OutdatedSurvivor,
        _ => return None,
    };
    (plan.policies.is_none() && random.permille(300)).then_some(scenario)
}

fn draw_reads(plan: &Plan) -> Option<Scenario> {
    let mut random = Random::new(plan.seed ^ READS_SALT);
    let fits = plan.profile == Profile::Ring && plan.policies.is_none() && plan.reads == Reads::AtVoters;
    let scenarios = [
        Scenario::ReadAfterPromise,
        Scenario::ReadAtLearner,
        Scenario::ReadAtFormerMembers,
        Scenario::ReadInMinority,
        Scenario::ReadBeforeBarrier,
        Scenario::ReadAcrossSplit,
        Scenario::PromiseBetweenRounds,
    ];
    (fits && random.permille(600)).then(|| *random.pick(&scenarios))
}

fn draw_staged(plan: &Plan) -> Option<Scenario> {
    let mut random = Random::new(plan.seed ^ STAGED_SALT);
    let scenarios: &[Scenario] = match plan.profile {
        Profile::Crashes => &[Scenario::SlowReplay],
        Profile::Disks => &[Scenario::SharedReserve, Scenario::TooLarge, Scenario::Uncounted],
        Profile::Partitions if plan.max_lanes <= duplicate_write::MAX_LANES => &[Scenario::LateDuplicate],
        Profile::Partitions => &[Scenario::LongSeal, Scenario::LostHeartbeatSet],
        Profile::Disaster => &[Scenario::HalfRecovered, Scenario::TransfersAfterRecovery],
        Profile::HandOver if plan.policies.is_none() => {
            &[Scenario::HungLog, Scenario::HungStore, Scenario::EarlySplit, Scenario::Congested]
        }
        Profile::Membership if plan.policies.is_none() => {
            &[Scenario::LostChild, Scenario::CrossedChildren, Scenario::Leftovers, Scenario::TwoUnflushedTransfers]
        }
        _ => return None,
    };
    let scenario = random.permille(500).then(|| *random.pick(scenarios));
    let extra: &[Scenario] = match plan.profile {
        Profile::Membership => &[Scenario::Grandchild, Scenario::StaleBegin, Scenario::MergedTarget],
        Profile::HandOver => &[Scenario::ManyChildren, Scenario::TwoImpairedVoters, Scenario::BusySource],
        Profile::Partitions if plan.policies.is_none() => {
            let extra = [Scenario::DroppedTime, Scenario::LeftOutLane];
            let scenario = scenario.or_else(|| random.permille(500).then(|| *random.pick(&extra)));
            return scenario.or(Some(Scenario::TrueClocks));
        }
        Profile::Disks if plan.policies.is_none() => {
            let scenario = scenario.or_else(|| random.permille(200).then_some(Scenario::FullTarget));
            return scenario.or_else(|| random.permille(300).then_some(Scenario::Surplus));
        }
        _ => return scenario,
    };
    let scenario = scenario.or_else(|| random.permille(500).then(|| *random.pick(extra)));
    let last: &[Scenario] = match plan.profile {
        Profile::Membership => &[
            Scenario::MergeRetainingSource,
            Scenario::LateResolve,
            Scenario::RemoveRetainingSource,
            Scenario::UnreachableSource,
            Scenario::TombstonedTarget,
            Scenario::EmptyTarget,
            Scenario::FullMember,
        ],
        _ => &[
            Scenario::EarlyMerge,
            Scenario::HungLeader,
            Scenario::LateSplit,
            Scenario::UnreachableNewMajority,
            Scenario::UnawareFormerMembers,
            Scenario::HungOldMajority,
            Scenario::LaggingLeader,
            Scenario::ShrinkToHung,
            Scenario::HungAtDecision,
            Scenario::HungSoleVoter,
            Scenario::HungSuccessor,
            Scenario::EndlessQueue,
            Scenario::HungWithoutTransferee,
            Scenario::BallotRelay,
            Scenario::RelayToStuckLeader,
            Scenario::StuckCandidate,
        ],
    };
    scenario.or_else(|| random.permille(700).then(|| *random.pick(last)))
}
