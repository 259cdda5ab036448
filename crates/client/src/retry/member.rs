//! Follower reads: sends the first attempt of a linearizable read to a follower.
//!
//! A read makes at most one such attempt. If the attempt fails, the read continues like any request to the leader. A
//! follower's failure says nothing about the leader, so the client does not search for a new leader, back off or spend
//! its retry budget.

use super::{RetryLoop, Target};
use crate::work::Work;
use scatter_protocol::group::Descriptor;
use scatter_protocol::types::GroupId;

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
        let timeout = shared.nodes.timeout(route.leader, shared.config.patience);
        if timeout > shared.config.patience {
            // The follower must ask a distant leader. Its reply to a lookup shows meanwhile that it is alive.
            self.member_timeout = timeout.min((self.deadline - self.begun) / 2);
            shared.refresh_route(node, route.group, route.range.start.clone());
        }
        drop(view);
        self.member = Some(target);
        self.send_to(target);
        true
    }

    /// Falls back to the leader for a read that first went to a follower. Does nothing if the read has already fallen
    /// back. The attempt at the follower is not cancelled and can still succeed. For a while, later reads avoid that
    /// follower: only reads of the group in `avoid_in`, or reads of all groups if `avoid_in` is `None`.
    pub(super) fn fall_back_to_leader(&mut self, avoid_in: Option<GroupId>) {
        let Some(member) = self.member.take() else { return };
        self.shared.reads.avoid(member.node, avoid_in);
        self.shared.metrics.member_fallbacks.add();
        self.connecting = None;
        self.send();
    }

    /// Handles a follower's rejection of a read: caches the group descriptors that came with it, and sends the read to
    /// the leader. The descriptor of the follower's own group is ignored if it names no leader, because a restarted or
    /// partitioned follower can be unaware of a working leader.
    pub(super) fn on_member_rejected(&mut self, member: Target, mut descriptors: Vec<Descriptor>) {
        descriptors.retain(|descriptor| descriptor.group != member.group || descriptor.leader.is_some());
        self.shared.learn(&descriptors);
        self.fall_back_to_leader(Some(member.group));
    }
}
