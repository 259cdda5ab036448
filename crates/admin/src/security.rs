//! The problems that the nodes and this program have with their security, as problems of the ring.

use crate::picture::{Picture, Problem};
use crate::routes::{ASKED_AT_ONCE, Admin};
use futures::StreamExt as _;
use scatter_core::types::NodeId;
use scatter_service::guard::{SECURITY_PROBLEM_KINDS, SecurityProblem};
use tokio::time::Instant;

/// How many times as long as a picture the nodes' word is good, if they are more than are asked at once.
const KEPT: u32 = 10;

/// The nodes' last word.
#[derive(Default)]
pub(crate) struct Heard {
    at: Option<Instant>,
    asked: Vec<NodeId>,
    problems: Vec<Problem>,
}

impl Admin {
    /// Asks the nodes that answer, unless they are many and the same ones were asked lately.
    pub(crate) async fn security_problems(&self, picture: &Picture) -> Vec<Problem> {
        let (mut heard, nodes) = (self.security.lock().await, Vec::from_iter(picture.answering()));
        let is_recent = heard.asked == nodes && heard.at.is_some_and(|at| at.elapsed() <= self.keep * KEPT);
        if nodes.len() <= ASKED_AT_ONCE || !is_recent {
            let ask = |node| async move {
                let told = self.told(node, self.survey).await.unwrap_or_default();
                futures::stream::iter(told.security.into_iter().filter_map(move |problem| shown(problem, Some(node))))
            };
            let problems =
                futures::stream::iter(nodes.clone()).map(ask).buffered(ASKED_AT_ONCE).flatten().collect().await;
            *heard = Heard { at: Some(Instant::now()), asked: nodes, problems };
        }
        let own = self.guard.problems().into_iter().filter_map(|problem| shown(problem, None));
        heard.problems.iter().cloned().chain(own).collect()
    }
}

/// Nothing for a kind of a later release.
fn shown(problem: SecurityProblem, node: Option<NodeId>) -> Option<Problem> {
    let kind = SECURITY_PROBLEM_KINDS.into_iter().find(|kind| *kind == problem.kind)?;
    let whose = node.map_or_else(|| "the admin program".to_owned(), |node| format!("node {node}"));
    let text = format!("{whose}: {}", problem.text);
    Some(Problem { kind, text, group: None, node: node.map(|node| node.to_string()), since_ms: 0 })
}
