//! Gives a quarter of the plans thin links during their fault phase, independently of all other choices.

use super::Plan;
use crate::network::Bandwidth;
use crate::random::Random;

/// The salt of this module's random stream.
const SALT: u64 = 0x7417_11c5;

pub(super) fn add(plan: &mut Plan, seed: u64) {
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    if !random.permille(250) {
        return;
    }
    let bytes_per_second = random.spread(100_000, 10_000_000);
    plan.bandwidth = Some(Bandwidth { bytes_per_second, has_one_queue: random.permille(300) });
    // The workload's values are small, so the limits shrink with them.
    plan.config.control_window_bytes = random.spread(50, 4_000) as usize;
    plan.config.send_queue_bytes = random.spread(1_000, 64_000) as usize;
}
