//! The plans of the `degraded` profile.

use super::{MILLISECOND, Plan, Profile, SECOND};
use crate::member_reads::Reads;
use crate::policies::PolicyPlan;
use crate::random::Random;
use scatter_core::config::Config;
use scatter_core::policy::Switches;

/// The salt of this module's random stream.
const SALT: u64 = 0xde62_aded;

/// Draws a plan without random faults, in which only leadership can move.
pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    let mut plan = Plan::basic(seed, Profile::Calm);
    // With a group per host, a host that leads none has two fewer than some other host.
    (plan.hosts, plan.groups, plan.keys) = (plan.founders, plan.founders, 12);
    (plan.clients, plan.lanes, plan.think_time) = (2, 1, 300 * MILLISECOND);
    plan.config = Config { read_mode: plan.config.read_mode, ..Config::default() };
    plan.quality.delay_jitter = plan.quality.delay_jitter.min(2 * MILLISECOND);
    plan.speed.apply_jitter = plan.speed.apply_jitter.min(MILLISECOND);
    let mut policies = PolicyPlan::draw(&mut random, &plan);
    policies.settings.switches = Switches { leaders: true, resilience: true, ..Switches::OFF };
    policies.settings.target_size = plan.hosts;
    (policies.gossip, policies.period, policies.capacity) = (Default::default(), SECOND / 2, 1_000_000);
    Plan { reads: Reads::AtVoters, policies: Some(policies), scenario: None, ..plan }
}
