//! The plans of the `overload` profile.

use super::{MILLISECOND, Plan, Profile, SECOND};
use crate::member_reads::Reads;
use crate::random::Random;

/// The salt of this module's random stream.
const SALT: u64 = 0x0e21_0ad5;

/// Draws a plan with the faults of another profile, the current release and busy clients.
pub(super) fn draw(seed: u64) -> Plan {
    let bases = [Profile::Partitions, Profile::Crashes, Profile::HandOver, Profile::Ring, Profile::Lossy];
    let base = *Random::new(seed ^ SALT).pick(&bases);
    let mut plan = Plan::draw_with(seed, Some(base), Reads::AtVoters);
    plan.releases = plan.releases.with_current().with_integrity();
    (plan.config.has_ttls_after_sessions, plan.config.advances_on_events) = (true, true);
    (plan.clients, plan.lanes, plan.keys) = (4, 3, plan.keys + 6);
    (plan.think_time, plan.duration) = (30 * MILLISECOND, plan.duration.min(8 * SECOND));
    plan.client_timeout = plan.client_timeout.max(plan.longest_queue());
    Plan { profile: Profile::Overload, scenario: None, ..plan }
}
