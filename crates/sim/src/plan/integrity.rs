//! The plans that reach the feature level `INTEGRITY`.

use super::{Fault, Plan};
use crate::random::Random;
use crate::scenarios::Scenario;
use scatter_core::types::FeatureLevel;

/// The salt of this module's random stream.
const SALT: u64 = 0x1a7e_6217;

/// Selects the current clients, and moves a plan with sessions to the level. Some plans get a new scenario.
pub(super) fn raise(mut plan: Plan) -> Plan {
    let mut random = Random::new(plan.seed ^ SALT);
    plan.releases = plan.releases.with_integrity();
    plan.coordination.iter_mut().for_each(|plan| plan.watch_limits.backfills = true);
    plan.txn.has_current_clients = true;
    if plan.coordination.is_some() && !plan.faults.contains(&Fault::Disaster) && random.permille(300) {
        plan.scenario = Some(*random.pick(&[Scenario::Deadlines, Scenario::SessionOutage]));
    }
    plan
}

impl Plan {
    /// Returns true if the newest release of the run has the level.
    pub(crate) fn has_integrity_level(&self) -> bool {
        self.releases.newest >= FeatureLevel::INTEGRITY
    }
}
