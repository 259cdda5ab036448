//! The plans of the `damage` profile.

use super::{Fault, Plan, Profile};
use crate::random::Random;

/// The salt of this module's random stream.
const SALT: u64 = 0xda3a_6ed0;

/// Draws a plan with the faults of another profile, except those that could remove a group's last good copy.
pub(super) fn draw(seed: u64) -> Plan {
    let bases = [Profile::Crashes, Profile::Partitions, Profile::HandOver, Profile::Snapshots, Profile::Ring];
    let mut plan = Plan::basic(seed, *Random::new(seed ^ SALT).pick(&bases));
    let removes = [
        Fault::Members,
        Fault::RemoveAndAdd,
        Fault::StaleProposals,
        Fault::Wipe,
        Fault::Drain,
        Fault::Rollback,
        Fault::AtMembershipDecision,
    ];
    plan.faults.retain(|fault| !removes.contains(fault));
    Plan { extra: Vec::new(), policies: None, scenario: None, keeps_one_down: false, keys: plan.keys + 6, ..plan }
}
