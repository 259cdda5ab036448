//! The plans of the `damage` profile.

use super::{Fault, Plan, Profile};
use crate::random::Random;
use crate::scenarios::Scenario;

/// The salt of this module's random stream.
const SALT: u64 = 0xda3a_6ed0;

/// The faults that remove copies. Only the combined plans have them.
pub(super) const REMOVALS: [Fault; 7] = [
    Fault::Members,
    Fault::RemoveAndAdd,
    Fault::StaleProposals,
    Fault::Wipe,
    Fault::Drain,
    Fault::Rollback,
    Fault::AtMembershipDecision,
];

/// Draws a plan with damage and the faults of another profile.
pub(super) fn draw(seed: u64) -> Plan {
    let bases = [Profile::Crashes, Profile::Partitions, Profile::HandOver, Profile::Snapshots, Profile::Ring];
    let mut random = Random::new(seed ^ SALT);
    let mut plan = Plan::basic(seed, *random.pick(&bases));
    plan.faults.retain(|fault| !REMOVALS.contains(fault));
    plan.has_damage = true;
    let scenario = random.permille(200).then_some(Scenario::FlushAfterQuarantine);
    Plan { extra: Vec::new(), policies: None, scenario, keeps_one_down: false, keys: plan.keys + 6, ..plan }
}
