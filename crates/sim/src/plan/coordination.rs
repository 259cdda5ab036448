//! The plans of the `coordination` profile.

use super::{Fault, Plan, transactions};
use crate::random::Random;
use crate::scenarios::Scenario;
use scatter_core::group::Limits;
use scatter_core::watch::{MIN_RETENTION, WatchLimits};

/// The salt of this module's random stream.
const SALT: u64 = 0xc00d_1a7e;

/// The watches and sessions of a run.
#[derive(Clone, Copy, Debug)]
pub struct CoordinationPlan {
    /// The number of clients that watch during the fault phase.
    pub readers: usize,
    /// The limits of each node's feeds.
    pub watch_limits: WatchLimits,
    /// The size to which shared feeds are trimmed.
    pub shared_bytes: usize,
    /// The factor by which the watchers' clocks run fast, so that a short run has several `progress` events.
    pub watch_speed: u64,
    /// A small limit on the bindings of a session, or `None` for the shipped limits.
    pub max_bindings: Option<usize>,
    /// True if the cleanup of sessions is sometimes unable to reach their keys.
    pub delays_cleanups: bool,
    /// True if clients also take cuts.
    pub takes_cuts: bool,
}

impl CoordinationPlan {
    /// Returns the limits of a group, with this plan's limits on sessions.
    pub(crate) fn limits(self) -> Limits {
        self.max_bindings.map_or_else(Limits::default, |max_bindings| Limits {
            max_sessions: 2 * max_bindings,
            max_bindings,
            max_binding_bytes: 500 * max_bindings,
            min_pruned_bindings: 1,
            ..Limits::default()
        })
    }
}

/// Draws a plan of the `transactions` profile, and adapts it for watches and sessions.
pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    let mut plan = transactions::draw(seed);
    plan.txn.moves_token = false;
    let mut watch_limits = WatchLimits::default();
    if random.permille(600) {
        watch_limits.reply_bytes = random.spread(1, 2_000) as u32;
    }
    let has_short_history = random.permille(400);
    if has_short_history {
        (watch_limits.history_bytes, watch_limits.retention) = (random.spread(500, 20_000) as usize, MIN_RETENTION);
    }
    let has_disasters = plan.faults.contains(&Fault::Disaster);
    if has_disasters {
        // A recovered group detects a lost history only if the lost revisions were not far ahead of its own.
        (plan.scenario, plan.txn.ahead_permille) = (Some(Scenario::WatchedRecovery), 0);
    } else {
        plan.faults.extend([Fault::StallLoop, Fault::StallLoop, Fault::ClockRate, Fault::LongOutage, Fault::OneWay]);
        let watch = if has_short_history { Scenario::QuietRange } else { Scenario::SteadyWatch };
        let scenarios = [
            watch,
            watch,
            Scenario::SessionOnFullDisks,
            Scenario::LockedSessionKey,
            Scenario::LateSessionCalls,
            Scenario::Deadlines,
            Scenario::SessionOutage,
        ];
        plan.scenario = random.permille(750).then(|| *random.pick(&scenarios));
    }
    plan.coordination = Some(CoordinationPlan {
        readers: random.between(2, 6) as usize,
        watch_limits,
        shared_bytes: random.spread(30, 30_000) as usize,
        watch_speed: *random.pick(&[1, 4, 16]),
        max_bindings: random.permille(500).then(|| random.between(2, 8) as usize),
        delays_cleanups: random.permille(400),
        takes_cuts: !has_disasters && random.permille(200),
    });
    plan
}
