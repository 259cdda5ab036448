//! The plans of the `overload` profile.

use super::{MILLISECOND, Plan, Profile, SECOND};
use crate::random::Random;

/// The salt of this module's random stream.
const SALT: u64 = 0x0e21_0ad5;

/// Draws a plan with the faults of another profile and busy clients.
pub(super) fn draw(seed: u64) -> Plan {
    let bases = [Profile::Partitions, Profile::Crashes, Profile::HandOver, Profile::Ring, Profile::Lossy];
    let base = *Random::new(seed ^ SALT).pick(&bases);
    let mut plan = Plan::basic(seed, base);
    (plan.clients, plan.lanes, plan.keys) = (4, 3, plan.keys + 6);
    (plan.think_time, plan.duration) = (30 * MILLISECOND, plan.duration.min(8 * SECOND));
    plan.client_timeout = plan.client_timeout.max(plan.longest_queue());
    Plan { scenario: None, has_admission: true, ..plan }
}
