//! Takes three teams through quotas, usage, sessions, auditing, hot keys, revocation and rate limits, with TLS.
//!
//! `search` and `config` have tokens. `shop` is a Kubernetes namespace, whose prefix comes from its JWT.

mod oversight;
mod quotas;
mod rig;

use rig::Rig;
use std::path::Path;

/// Runs the scenario. If `released` names the directory of the last release's programs, two of the three nodes run it.
pub(crate) fn run(released: Option<&Path>) {
    let mut rig = Rig::start(released);
    oversight::teams_use_and_measure_only_their_own_keys(&rig);
    quotas::a_quota_stops_only_its_team(&mut rig);
    oversight::the_operator_ends_leaked_sessions(&rig);
    quotas::the_consul_ports_enforce_a_quota(&rig);
    oversight::audit_and_history_explain_each_change(&rig);
    oversight::only_readers_see_a_hot_key(&rig);
    oversight::doctor_finds_the_gateway_that_missed_a_revocation(&mut rig);
    quotas::each_namespace_has_its_own_rate_limit(&mut rig);
}
