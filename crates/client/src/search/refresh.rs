//! The periodic refresh of the routing cache. It starts no leader search: only requests do.

use super::sample;
use crate::shared::{DESCRIBE_TIMEOUT, Shared};
use crate::survey::mentioned_nodes;
use futures::future::join_all;
use scatter_protocol::ring::Position;
use scatter_protocol::types::NodeId;
use scatter_wire::{Boundary, Description};
use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between refreshes of the routing cache grows by `ClientConfig::refresh` for every `GROUPS_PER_INTERVAL`
/// groups. Refreshes cost more on a large ring, because every reply lists all known groups.
const GROUPS_PER_INTERVAL: usize = 256;

/// The number of nodes unknown to gossip above which a refresh forgets them without querying them first. Nodes can die
/// faster than the refreshes sample them.
const MAX_UNLISTED_NODES: usize = 256;

/// The maximum factor by which the refresh interval grows.
const MAX_INTERVAL_FACTOR: u32 = 8;

/// The interval at which the seeds are asked for their clusters, so that a seed which disagrees is reported.
const SEED_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The longest interval between refreshes while no group has a known leader. A gateway is then not ready, so it gets no
/// requests that would start a search.
const LEADERLESS_INTERVAL: Duration = Duration::from_millis(250);

/// Periodically queries a few nodes to keep connections open and routes fresh. Returns when the client is dropped.
pub(crate) async fn refresh_periodically(client: Weak<Shared>, interval: Duration) {
    let mut polled_at = Instant::now();
    while let Some(shared) = client.upgrade() {
        if polled_at.elapsed() >= SEED_POLL_INTERVAL {
            polled_at = Instant::now();
            shared.nodes.choice.start_poll();
        }
        shared.nodes.release_closed();
        if shared.cache.view().route_count() == 0 {
            shared.search_ring();
        } else {
            shared.refresh().await;
        }
        let delay = shared.refresh_delay(interval);
        drop(shared);
        tokio::time::sleep(delay.mul_f64(rand::random_range(0.75..1.25))).await;
    }
}

impl Shared {
    /// Checks with a lookup which nodes of a sample reply, and fetches as many descriptions as the rate limit allows.
    async fn refresh(self: &Arc<Self>) {
        let known = self.nodes.known();
        let position = &Boundary::new(Position::first()).expect("the first position is short");
        let probe = |node| async move {
            let has_replied = self.locate(node, position, DESCRIBE_TIMEOUT).await.is_ok();
            if !has_replied {
                // Long polls must not wait for the probes of distant nodes before they leave this one.
                self.cache.distrust_nodes(&[node]);
            }
            (node, has_replied)
        };
        let (mut alive, mut silent) = (Vec::new(), Vec::new());
        for (node, has_replied) in join_all(sample(&known).into_iter().map(probe)).await {
            if has_replied { &mut alive } else { &mut silent }.push(node);
        }
        if alive.is_empty() {
            self.describe_sample();
        }
        alive.retain(|_| self.admit_description());
        let answers = join_all(alive.into_iter().map(|node| self.describe_node(node))).await;
        self.cache.distrust_nodes(&silent);
        let descriptions = Vec::from_iter(answers.iter().flatten());
        let listed = descriptions.iter().map(|description| description.nodes.len()).max().unwrap_or(0);
        let candidates = if known.len() > listed + MAX_UNLISTED_NODES { known } else { silent };
        self.forget_departed(candidates, &descriptions);
    }

    fn refresh_delay(&self, interval: Duration) -> Duration {
        let view = self.cache.view();
        if view.route_count() > 0 && view.routes().iter().all(|route| route.leader.is_none()) {
            return interval.min(LEADERLESS_INTERVAL);
        }
        let factor = u32::try_from(1 + view.route_count() / GROUPS_PER_INTERVAL).unwrap_or(u32::MAX);
        interval * factor.min(MAX_INTERVAL_FACTOR)
    }

    /// Forgets the `candidates` that neither a cached route nor any of the `descriptions` names. Under churn,
    /// dead nodes would otherwise crowd the live ones out of the samples that searches query.
    ///
    /// A node that is reported dead stays known. It may only be partitioned, which an unsafe recovery must find out.
    fn forget_departed(&self, candidates: Vec<NodeId>, descriptions: &[&Description]) {
        if descriptions.is_empty() {
            return;
        }
        let view = self.cache.view();
        let members = view.routes().iter().flat_map(|route| &route.configuration.members).map(|member| member.node);
        let named: HashSet<NodeId> = descriptions.iter().copied().flat_map(mentioned_nodes).chain(members).collect();
        candidates.into_iter().filter(|node| !named.contains(node)).for_each(|node| self.nodes.forget(node));
    }
}
