//! Polls the status of all nodes for load, security problems and departed nodes.

use crate::load::NodeLoad;
use crate::picture::{Picture, Problem};
use crate::routes::{ASKED_AT_ONCE, Admin};
use futures::StreamExt as _;
use scatter_core::types::NodeId;
use scatter_service::guard::{SECURITY_PROBLEM_KINDS, SecurityProblem};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;

/// With more than [`ASKED_AT_ONCE`] nodes, node statuses are cached for this multiple of `admin.keep_ms`.
const KEPT: u32 = 10;

/// The combined result of one status poll.
#[derive(Default)]
pub(crate) struct Statuses {
    at: Option<Instant>,
    asked: Vec<NodeId>,
    problems: Vec<Problem>,
    loads: Arc<BTreeMap<NodeId, NodeLoad>>,
    departed: BTreeSet<NodeId>,
}

impl Admin {
    /// Adds load, security problems and departed nodes to a view. Large clusters reuse a recent status poll.
    pub(crate) async fn with_statuses(&self, picture: Picture) -> Picture {
        let (mut last, nodes) = (self.statuses.lock().await, Vec::from_iter(picture.answering()));
        let is_recent = last.asked == nodes && last.at.is_some_and(|at| at.elapsed() <= self.keep * KEPT);
        if nodes.len() <= ASKED_AT_ONCE || !is_recent {
            *last = self.poll(nodes).await;
        }
        let own = self.guard.problems().into_iter().filter_map(|problem| shown(problem, None));
        picture
            .with_problems(last.problems.iter().cloned().chain(own).collect())
            .with_loads(Arc::clone(&last.loads))
            .with_departed(last.departed.clone())
    }

    async fn poll(&self, nodes: Vec<NodeId>) -> Statuses {
        let ask = |node| async move { (node, self.told(node, self.survey).await.unwrap_or_default()) };
        let mut answers = futures::stream::iter(nodes.clone()).map(ask).buffered(ASKED_AT_ONCE);
        let (mut problems, mut loads, mut departed) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        while let Some((node, told)) = answers.next().await {
            loads.extend(told.load().map(|load| (node, load)));
            departed.extend(told.departed.iter().filter_map(|id| id.parse::<NodeId>().ok()));
            problems.extend(told.security.into_iter().filter_map(|problem| shown(problem, Some(node))));
        }
        Statuses { at: Some(Instant::now()), asked: nodes, problems, loads: Arc::new(loads), departed }
    }
}

/// Converts a security problem of `node`, or of the admin server if `node` is `None`. Returns `None` for an unknown
/// kind, which a later release may report.
fn shown(problem: SecurityProblem, node: Option<NodeId>) -> Option<Problem> {
    let kind = SECURITY_PROBLEM_KINDS.into_iter().find(|kind| *kind == problem.kind)?;
    let whose = node.map_or_else(|| "the admin server".to_owned(), |node| format!("node {node}"));
    let text = format!("{whose}: {}", problem.text);
    Some(Problem { kind, text, group: None, node: node.map(|node| node.to_string()), since_ms: 0 })
}
