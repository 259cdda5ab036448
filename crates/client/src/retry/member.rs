//! Member reads (follower reads): sends the first attempt of a linearizable read to a follower.
//!
//! A read makes at most one such attempt. If the attempt fails, the read continues like any request to the leader. The
//! failure says nothing about the leader, so it starts no search, costs no backoff and spends no retry budget.

use super::{RetryLoop, Target};
use crate::work::Work;
use scatter_core::group::Descriptor;
use scatter_core::types::GroupId;

impl<W: Work> RetryLoop<'_, W> {
    /// Sends the first attempt to the follower that the router chooses. Returns false if the read should go to the
    /// leader.
    pub(super) fn send_to_member(&mut self) -> bool {
        let shared = self.shared;
        if !self.may_use_member || !shared.reads.is_active() {
            return false;
        }
        let view = shared.cache.view();
        let Some(route) = self.route(&view) else { return false };
        self.open_read = shared.reads.begin(route);
        let Some(node) = self.open_read.as_ref().map(|read| read.node).filter(|node| route.leader != Some(*node))
        else {
            return false;
        };
        let target = Target { group: route.group, node, ballot: route.ballot, is_member: true };
        drop(view);
        self.member = Some(target);
        match shared.nodes.existing(node) {
            Some(connection) => self.call(&connection, target),
            None => self.connect(target),
        }
        true
    }

    /// Sends the read to the leader, unless the read has already fallen back. The open attempt at the follower may
    /// still succeed. Later reads avoid that follower for a while: in the group `avoid_in`, or in all groups if it is
    /// `None`.
    pub(super) fn fall_back_to_leader(&mut self, avoid_in: Option<GroupId>) {
        let Some(member) = self.member.take() else { return };
        self.shared.reads.avoid(member.node, avoid_in);
        self.shared.metrics.member_fallbacks.add();
        // A handshake with a distant follower can outlast the hedge delay. Finish it in the background for later reads.
        if let Some((_, dial)) = self.connecting.take() {
            tokio::spawn(dial);
        }
        self.send();
    }

    /// Caches the routes in a follower's rejection, and falls back to the leader. A report that the group has no leader
    /// is ignored, because a restarted or partitioned follower does not know the leader.
    pub(super) fn on_member_rejected(&mut self, member: Target, mut descriptors: Vec<Descriptor>) {
        descriptors.retain(|descriptor| descriptor.group != member.group || descriptor.leader.is_some());
        self.shared.learn(&descriptors);
        self.fall_back_to_leader(Some(member.group));
    }
}
