//! A scenario in which counting keys is slow, as in a large group, so that groups work with size estimates.

use super::setup::STEP_TIMEOUT;
use crate::invariants::{CheckResult, require};
use crate::world::World;
use scatter_core::ops::admin::{AdminOperation, Side};

/// A value size larger than all client data together. A split estimates each resulting group at half of the parent's
/// bytes, so the estimate is too low for the child that holds this value.
const LARGE: usize = 64 << 10;

/// An upper bound on the bytes that any run writes.
const MAX_BYTES: u64 = 1 << 32;

impl World {
    /// I55: a size estimate stays plausible, even if it is negative at the time of a repartition.
    pub(super) fn move_uncounted(&mut self) -> CheckResult {
        self.nemesis.counts = Some(Vec::new());
        self.shrink_and_move()?;
        let counts = self.nemesis.counts.take().unwrap_or_default();
        counts.into_iter().try_for_each(|(host, input)| self.input(host, input))?;
        crate::run::progress(self)
    }

    fn shrink_and_move(&mut self) -> CheckResult {
        let Some((target, [moves, stays])) = self.group_with_unused_keys()? else { return Ok(()) };
        if !self.put(&moves, LARGE, None)? || self.split_at(target, &moves)?.is_none() {
            return Ok(());
        }
        self.delete(&moves, STEP_TIMEOUT)?;
        self.request_operation(
            target,
            AdminOperation::Transfer { from: Side::Successor, boundary: Some(stays.position()) },
        )?;
        self.await_settled()?;
        let bytes = self.observer.newest(target).map_or(0, |state| state.bytes.cast_signed());
        require(55, bytes.unsigned_abs() <= MAX_BYTES, || format!("group {target} is estimated at {bytes} bytes"))
    }
}
