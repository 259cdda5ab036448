//! The plans of the `spans` profile.

use super::{Plan, Profile, ranges, transactions};
use crate::random::Random;

/// The salt of this module's random stream.
const SALT: u64 = 0x59a2_a2c4;

/// Draws a plan of the `transactions` or `ranges` profile, and leaves room for splits inside the spans.
pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::new(seed.rotate_left(32) ^ SALT);
    let mut plan = if random.permille(500) { transactions::draw(seed) } else { ranges::draw(seed) };
    (plan.groups, plan.max_groups, plan.txn.moves_token) = (plan.groups.min(3), 6, false);
    plan
}

impl Plan {
    /// Returns true if the run has range conditions, and clients that move their anchors.
    pub(crate) fn has_spans(&self) -> bool {
        self.profile == Profile::Spans
    }
}
