//! Chooses the nodes that are asked for a page of a cut.

use super::{CutCursor, MissingView};
use crate::planted::{self, Bug};
use crate::types::NodeId;
use std::collections::VecDeque;

/// The nodes that may still have the view of a part, in the order in which to ask them.
#[derive(Debug)]
pub struct PageSources(VecDeque<NodeId>);

impl PageSources {
    /// Orders the cursor's nodes by `cost`, lowest first. Among nodes of equal cost, the order depends on the group,
    /// which spreads the parts over the nodes.
    pub fn new<C: Ord>(cursor: &CutCursor, mut cost: impl FnMut(NodeId) -> C) -> Self {
        let mut nodes = cursor.nodes.clone();
        nodes.rotate_left((cursor.group.0 % cursor.nodes.len().max(1) as u64) as usize);
        nodes.sort_by_cached_key(|node| cost(*node));
        Self(nodes.into())
    }

    /// Returns the node to ask, or `None` if the part is lost.
    #[must_use]
    pub fn current(&self) -> Option<NodeId> {
        self.0.front().copied()
    }

    /// Moves on after the current node has returned no page. `missing` is `None` if it gave no definite reason.
    pub fn on_failure(&mut self, missing: Option<MissingView>) {
        let node = self.0.pop_front().filter(|_| missing != Some(MissingView::Gone));
        if planted::on(Bug::CutLostWithOneMember) {
            self.0.retain(|_| node.is_some());
        }
        self.0.extend(node);
    }
}
