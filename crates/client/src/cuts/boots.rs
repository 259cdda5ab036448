//! Identifies running node processes, so that a continuous backup notices a restart of the whole cluster.

use crate::Client;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_protocol::types::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The number of members to ask. All gateways choose those with the lowest IDs.
const MAX_BOOTS: usize = 16;

/// The longest wait for further replies after the first.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the boot nonces of some members that reply now, and know a leader.
    #[doc(hidden)]
    pub async fn boots(&self, timeout: Duration) -> Vec<u64> {
        let members: BTreeSet<NodeId> = self
            .ring()
            .routes()
            .iter()
            .flat_map(|route| route.configuration.members.iter().map(|member| member.node))
            .collect();
        let mut replies: FuturesUnordered<_> =
            members.into_iter().take(MAX_BOOTS).map(|node| self.boot(node)).collect();
        let (mut boots, mut deadline) = (Vec::new(), Instant::now() + timeout);
        while let Ok(Some(reply)) = timeout_at(deadline, replies.next()).await {
            if let Some(boot) = reply {
                boots.push(boot);
                deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
        }
        boots
    }

    async fn boot(&self, node: NodeId) -> Option<u64> {
        let connection = self.shared.nodes.connect(node).await.ok()?;
        // An open connection alone does not prove that the process still runs.
        let description = self.shared.describe(&connection).await.ok()?;
        // A node that starts on a rolled-back disk replies too, and resumes once its witnesses are rolled back. Its
        // process would link the two histories. It hears of no leader while it is starting or held.
        description.descriptors.iter().any(|group| group.leader.is_some()).then(|| connection.identity().nonce)
    }
}
