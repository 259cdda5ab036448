//! The plans of the `cuts` profile.

use super::{Plan, transactions};
use crate::random::Random;
use crate::scenarios::Scenario;

/// The salt of this module's random stream.
const SALT: u64 = 0xc075_ba5e;

/// Draws a plan of the `transactions` profile, and adapts it for cuts.
pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    let mut plan = transactions::draw(seed);
    let scenarios =
        [Scenario::DelayedCutCalls, Scenario::CutsOverIntents, Scenario::ChangesUnderCut, Scenario::ReplayedPin];
    plan.scenario = random.permille(600).then(|| *random.pick(&scenarios));
    plan
}
