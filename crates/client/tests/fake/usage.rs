//! The fake nodes' answers about usage.

use super::Cluster;
use scatter_protocol::types::NodeId;
use scatter_protocol::usage::{GroupUsage, Purpose, Totals, UsageQuery};
use scatter_wire::ReplyBody;

impl Cluster {
    /// A node is still counting at its first query. It then reports its own ID as the number of keys.
    pub(super) fn usage(&self, id: NodeId, query: &UsageQuery) -> ReplyBody {
        let (range, mut queries) = (self.descriptor().range, self.usage_queries.lock());
        let is_first = queries.iter().all(|(node, _)| *node != id);
        queries.push((id, query.purpose));
        let exact = (!is_first).then_some(Totals { keys: id.0, bytes: 0 });
        let needs_standby = is_first && query.purpose == Purpose::Quota;
        ReplyBody::Usage { usage: Box::new(GroupUsage { range, exact, estimate: None, needs_standby }) }
    }
}
