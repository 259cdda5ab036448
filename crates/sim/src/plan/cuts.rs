//! The plans of the `cuts` profile.

use super::{Fault, Plan, Profile, transactions};
use crate::random::Random;
use crate::scenarios::Scenario;
use scatter_core::types::FeatureLevel;

/// The salt of this module's random streams.
const SALT: u64 = 0xc075_ba5e;

/// Returns true if `seed` selects the `cuts` profile.
pub(super) fn is_drawn(seed: u64) -> bool {
    Random::new(seed ^ SALT).permille(200)
}

/// Draws a plan of the `transactions` profile, and adapts it for cuts.
pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    let mut plan = Plan { profile: Profile::Cuts, ..transactions::draw(seed) };
    if plan.releases.oldest == plan.releases.newest {
        if random.permille(80) && !plan.faults.contains(&Fault::Disaster) {
            plan.faults.extend([Fault::Upgrade; 20]);
        } else {
            plan.releases.oldest = FeatureLevel::CUTS;
        }
    }
    plan.releases.newest = FeatureLevel::CUTS;
    let scenarios =
        [Scenario::DelayedCutCalls, Scenario::CutsOverIntents, Scenario::ChangesUnderCut, Scenario::ReplayedPin];
    plan.scenario = random.permille(600).then(|| *random.pick(&scenarios));
    plan
}
