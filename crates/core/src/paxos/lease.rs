//! The leader lease: the time until which no other leader can have decided anything.
//!
//! A follower that grants a lease promises no other ballot for the lease's length, counted on its own clock from the
//! arrival of the request. The leader counts from the send time, and subtracts twice the bound on clock drift. The
//! lease therefore ends at the leader first. A lease and an election each need a majority of voters, so every new
//! leader needs a promise from at least one voter that granted the lease.
//!
//! The leader discards its lease before it proposes a configuration, because the majority may change. Only messages
//! sent after the configuration is decided can renew the lease.

use crate::config::{Config, ReadMode};
use crate::group::Member;
use crate::paxos::acceptor::Grant;
use crate::paxos::leader::{Activity, Leading};
use crate::paxos::quorum::{Miscount, Quorum};
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::NodeId;
use std::time::Duration;

/// The most that distance adds to a lease. A node records its longest grant for good, and waits that long after each
/// restart, so a congested link must not raise it without limit.
const MAX_LEASE_EXTENSION: Duration = Duration::from_millis(600);

impl Context<'_> {
    /// Returns the length of the lease to request from `node`. It must last until the next request has been answered.
    /// Each grant states its own length, so the lengths may differ between followers and change at any time.
    pub(crate) fn lease_for(&self, node: NodeId) -> Duration {
        let Config { lease, lease_limit, .. } = *self.config;
        self.timeout(node, lease)
            .min(lease + MAX_LEASE_EXTENSION)
            .min(lease_limit)
            .max(lease)
            .or_bug(Bug::LeaseIgnoresDistance, || lease)
    }
}

impl Leading<'_> {
    /// Returns the end of the lease on the local clock; zero without a lease.
    pub(crate) fn lease_deadline(&self, cx: &Context<'_>) -> Instant {
        let Some(configuration) = &self.state.configuration else { return Instant(0) };
        if self.state.recovery.is_some() {
            // No lease during unsafe recovery: the survivors are not a majority.
            return Instant(0);
        }
        let structural = self.is_busy_with(&[Activity::StructuralEntry]).or_bug(Bug::GateNotClosed, || false);
        if cx.config.read_mode == ReadMode::Quorum || structural {
            return Instant(0);
        }
        let term = cx.config.usable_lease(cx.config.lease).or_bug(Bug::LeaseIgnoresDrift, || cx.config.lease);
        let granted_until = |member: &Member| {
            if member.node == self.state.name.node {
                let own =
                    self.state.grant.ballot == self.leader.ballot && self.state.grant.sent_at > self.leader.lease_after;
                return if own { self.state.grant.sent_at.after(term) } else { Instant(0) };
            }
            self.leader.peers.get(&member.node).map_or(Instant(0), |peer| peer.granted_until)
        };
        let quorum = Quorum::majority(configuration);
        let quorum = quorum.or_bug(Bug::LearnerGrantCounts, || quorum.miscounted(Miscount::WithLearners));
        quorum.value(granted_until).unwrap_or_default()
    }

    /// Returns the latest time T such that a majority has replied to messages sent at or after T. This replica was
    /// still the leader at T.
    pub(crate) fn confirmed_at(&self) -> Instant {
        let pending =
            self.leader.structural.as_ref().and_then(|structural| self.state.proposed_configuration(structural.slot));
        let Some(configuration) = &self.state.configuration else { return Instant(0) };
        let echoed = |member: &Member| {
            if member.node == self.state.name.node {
                return Instant(u64::MAX);
            }
            self.leader.peers.get(&member.node).map_or(Instant(0), |peer| peer.echoed)
        };
        Quorum::majority(configuration).joint(pending.as_ref()).value(echoed).unwrap_or_default()
    }

    /// Renews the lease grant that the leader gives itself. As one of the voters, it too must promise no other ballot
    /// during the lease.
    pub(crate) fn renew_own_grant(&mut self, cx: &Context<'_>) {
        if cx.config.read_mode == ReadMode::Quorum || !self.leader.leases || cx.disk_stalled {
            return;
        }
        let until = self.leader.last_sent_at.max(cx.now.instant).after(cx.config.lease);
        self.state.grant = Grant {
            ballot: self.leader.ballot,
            sent_at: self.leader.last_sent_at,
            until: until.max(self.state.grant.until),
        };
    }

    /// Publishes the lease and the decided slot in the read gate, for reads on other threads.
    pub(crate) fn publish_lease(&self, cx: &Context<'_>) {
        let structural = self.is_busy_with(&[Activity::StructuralEntry]).or_bug(Bug::GateNotClosed, || false);
        let barred = self.is_busy_with(&[Activity::Barrier]).or_bug(Bug::NoBarrier, || false);
        if structural || barred || self.is_busy_with(&[Activity::LeaderTransfer]) {
            return;
        }
        let deadline = self.lease_deadline(cx);
        let floor = self.state.decided.or_bug(Bug::FloorNotRaised, || crate::types::Slot(0));
        self.state.read_gate.publish(floor, deadline);
    }
}
