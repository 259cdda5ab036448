//! A scenario in which the ring changes between an operator's inspection and the operator's request.

use crate::host::PendingRequest;
use crate::invariants::CheckResult;
use crate::plan::SECOND;
use crate::world::World;
use scatter_core::input::Input;
use scatter_core::ops::admin::AdminOperation;
use scatter_core::types::{GroupId, RangeVersion};

impl World {
    /// I50: an admin operation takes effect only if the groups still have the range versions that the request expects.
    pub(super) fn send_outdated_request(&mut self) -> CheckResult {
        self.await_settled()?;
        let Some((group, other, side)) = self.neighbours() else { return Ok(()) };
        let concerns_other = self.random.permille(500);
        let changed = if concerns_other { other } else { group };
        let Some(seen) = self.range_version(changed) else { return Ok(()) };
        self.request_split_of(changed)?;
        self.await_settled()?;
        if self.range_version(changed) == Some(seen) {
            return Ok(());
        }
        // Skip the scenario if `other` is no longer the successor, because the request would address a different group.
        if concerns_other && !self.neighbours_include(group, other) {
            return Ok(());
        }
        let operation = AdminOperation::Transfer { from: side, boundary: None };
        let (range_version, source) = if concerns_other { (None, Some((other, seen))) } else { (Some(seen), None) };
        let Some(host) = self.leader_of(group) else { return Ok(()) };
        let Some(request) = self.register_request(host, PendingRequest::Outdated) else { return Ok(()) };
        self.note([25, host as u64, group.0], || format!("admin request to {group} at version {seen}: {operation:?}"));
        self.input(host, Input::Reshape { request, group, operation, range_version, source })?;
        self.run_until(self.now + 8 * SECOND)
    }

    fn range_version(&self, group: GroupId) -> Option<RangeVersion> {
        self.observer.newest(group).map(|state| state.range_version)
    }

    fn neighbours_include(&self, group: GroupId, other: GroupId) -> bool {
        self.observer.newest(group).is_some_and(|state| state.links.successor.group == other)
    }
}
