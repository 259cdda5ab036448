//! Adds policies, damaged blocks and admission control to the plan of any profile, each independently of the others.

use super::{Fault, Plan, Profile, SECOND};
use crate::placement::Topology;
use crate::policies::PolicyPlan;
use crate::random::Random;

/// The salt of this module's random stream.
const SALT: u64 = 0xc0b1_2ed5;

/// Adds the mechanisms that `seed` selects.
pub(super) fn add(plan: &mut Plan, seed: u64) {
    // This profile checks which leaderships move and why, and every added mechanism would move more of them.
    if plan.profile == Profile::Degraded {
        return;
    }
    // The observer follows a rollback only through writes, elections and splits.
    if plan.profile == Profile::Rollbacks {
        return;
    }
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    plan.has_damage |= random.permille(250);
    plan.has_admission |= random.permille(330);
    // The stories of this profile need their own policies and disks.
    if plan.profile == Profile::ShortLived {
        return;
    }
    if random.permille(460) && plan.policies.is_none() {
        let mut policies = PolicyPlan::draw(&mut random, plan);
        (policies.settings.target_size, policies.settings.min_size) = (plan.founders, plan.founders - random.index(2));
        policies.is_added = true;
        plan.policies = Some(policies);
    }
    super::short_lived::add(plan, seed);
    let data_bytes = plan.data_bytes();
    if let Some(policies) = &mut plan.policies {
        policies.topology = Some(Topology::draw(&mut random, plan.hosts, policies.zones, data_bytes));
    }
    if plan.scenario.is_none() && random.permille(500) {
        // Only a snapshot of several chunks needs spare space, and only a small cache leaves a backlog on disk.
        plan.config.snapshot_chunk_bytes = plan.config.snapshot_chunk_bytes.min(1_000);
        plan.config.log_memory_bytes = plan.config.log_memory_bytes.min(2_000);
    }
    match plan.profile {
        Profile::Copies => {
            plan.faults = vec![Fault::Crash, Fault::CrashMany, Fault::Partition, Fault::Isolate, Fault::OneWay];
            plan.fault_gap = plan.fault_gap.min(2 * SECOND);
        }
        Profile::Damage => plan.faults.extend(super::damage::REMOVALS.into_iter().chain([Fault::Members; 4])),
        _ => {}
    }
    if let Some(policies) = plan.policies.as_mut().filter(|policies| policies.zones > 0)
        && random.permille(333)
    {
        // The last choice names a zone without nodes.
        policies.settings.leader_zone = format!("zone-{}", random.index(policies.zones + 1));
    }
}
