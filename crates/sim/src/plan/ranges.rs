//! The plans of the `ranges` profile.

use super::{Fault, Plan, Profile};
use crate::random::Random;

/// The salt of this module's random streams.
const SALT: u64 = 0x4a26_e5ce;

/// Returns true if `seed` moves a plan with sessions at the latest feature level to the `ranges` profile.
pub(super) fn is_drawn(seed: u64) -> bool {
    Random::new(seed ^ SALT).permille(600)
}

/// Adapts a plan of the `integrity` profile for range reads and extended puts.
pub(super) fn adapt(mut plan: Plan) -> Plan {
    let mut random = Random::new(plan.seed.rotate_left(32) ^ SALT);
    plan.config.has_ttls_after_sessions = true;
    if !plan.faults.contains(&Fault::Disaster) {
        plan.faults.extend([Fault::WallJump; 4]);
        plan.coordination.iter_mut().for_each(|plan| plan.takes_cuts |= random.permille(200));
    }
    // A range of several groups has a snapshot only in a pause between writes.
    plan.txn.think_time *= random.between(1, 3);
    Plan { profile: Profile::Ranges, ..plan }
}

impl Plan {
    /// Returns true if the run has range reads and extended puts.
    pub(crate) fn has_ranges(&self) -> bool {
        self.profile == Profile::Ranges
    }
}
