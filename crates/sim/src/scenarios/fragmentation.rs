//! A scenario that repeatedly splits a group and merges it again.

use crate::invariants::{CheckResult, require};
use crate::world::World;
use bytes::Bytes;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Position;

/// The number of times that a group is split and merged again.
const SPLIT_MERGE_CYCLES: usize = 16;

impl World {
    /// I43: repeated splits and merges do not fragment a group's data into ever more pieces (subranges that are mapped
    /// to the store's key spaces separately).
    pub(super) fn split_and_merge_repeatedly(&mut self) -> CheckResult {
        let Some(group) = self.groups().first().copied() else { return Ok(()) };
        let pieces = |world: &Self| {
            let host = world.hosts.iter().rev().filter_map(|host| host.process.as_ref());
            host.filter_map(|process| process.applier.tablets(group)).map(|tablets| tablets.0.len()).max().unwrap_or(0)
        };
        let before = pieces(self);
        for _ in 0..SPLIT_MERGE_CYCLES {
            let Some(range) = self.observer.newest(group).map(|state| state.range.clone()) else { return Ok(()) };
            let mut drawn = (0..100).map(|_| Position(Bytes::copy_from_slice(&self.random.next().to_be_bytes()[..4])));
            let Some(at) = drawn.find(|at| *at != range.start && range.contains(at)) else { return Ok(()) };
            self.request_operation(group, AdminOperation::Split { at })?;
            self.await_settled()?;
            self.request_operation(group, AdminOperation::Transfer { from: Side::Successor, boundary: None })?;
            self.await_settled()?;
        }
        let after = pieces(self);
        require(43, after <= before + SPLIT_MERGE_CYCLES / 3, || {
            format!("group {group} fragmented from {before} to {after} pieces, although its range is unchanged")
        })
    }
}
