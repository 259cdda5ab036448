//! Reads the pages of a cut from the nodes that its cursors name.

use super::CutError;
use crate::client::Client;
use crate::error::Reason;
use crate::limits::backoff;
use crate::shared::NO_FLOW;
use crate::survey::Survey;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use scatter_protocol::admission::Limiter;
use scatter_protocol::cut::{CutCursor, CutId, CutScope, GroupMark, MissingView, PageSources};
use scatter_protocol::scan::{Page, PageLimits};
use scatter_protocol::types::NodeId;
use scatter_wire::dial::timeout::within;
use scatter_wire::{ClientBody, Refusal, ReplicaRole, ReplyBody};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum timeout for one node in the first round. Each further round adds the same time, in case all nodes are
/// slow. A page that is arriving does not time out.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval at which a request surveys the cluster while it cannot reach a node.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// After a node has failed to serve a page, requests prefer the other nodes for this long.
const FAILURE_EXPIRY: Duration = Duration::from_secs(60);

/// The maximum number of nodes in [`FailedSources`].
const MAX_FAILED_SOURCES: usize = 256;

/// The maximum number of nodes that one renewal asks at once.
const MAX_CONCURRENT_INQUIRIES: usize = 16;

/// The nodes whose latest request for a page has failed, with the time of the failure, newest first.
#[derive(Default, Debug)]
pub(super) struct FailedSources(Mutex<VecDeque<(NodeId, Instant)>>);

impl FailedSources {
    fn failed_at(&self, node: NodeId) -> Option<Instant> {
        self.0.lock().iter().find(|(known, at)| *known == node && at.elapsed() < FAILURE_EXPIRY).map(|(_, at)| *at)
    }

    fn record(&self, node: NodeId, has_failed: bool) {
        let mut failed = self.0.lock();
        failed.retain(|(known, _)| *known != node);
        if has_failed {
            failed.push_front((node, Instant::now()));
            failed.truncate(MAX_FAILED_SOURCES);
        }
    }
}

/// The reason why a node has returned no page.
enum Miss {
    Gone,
    Silent,
    Failed(Reason),
}

impl Client {
    /// Reads the page at `cursor`. A range cut needs its `scope`. Asks the cursor's nodes in turn until the
    /// timeout.
    #[doc(hidden)]
    pub async fn cut_page(
        &self,
        scope: Option<&CutScope>,
        cursor: &CutCursor,
        limits: PageLimits,
        timeout: Option<Duration>,
    ) -> Result<Page, CutError> {
        let _permit = self.admit_read().map_err(|error| CutError::Other(error.reason))?;
        let (nodes, failed) = (&self.shared.nodes, &self.shared.cuts.failed_sources);
        let deadline = self.deadline(timeout);
        let left = || deadline.saturating_duration_since(Instant::now());
        // Even a short timeout leaves time for a second and a third node.
        let share = left() / cursor.nodes.len().clamp(1, 3) as u32;
        let is_connected = |node| nodes.existing(node).is_some_and(|connection| !connection.is_closed());
        let mut sources = PageSources::new(cursor, |node| (failed.failed_at(node), !is_connected(node)));
        let (mut asked, mut round, mut reason) = (Vec::new(), 0, Reason::Deadline);
        let (mut survey, mut survey_at) = (Survey::default(), Instant::now());
        while let Some(node) = sources.current() {
            if asked.contains(&node) {
                if Instant::now() >= survey_at && !asked.iter().all(|node| is_connected(*node)) {
                    // The survey finds the addresses of all nodes, including those that are in no group any more.
                    survey = self.survey(ATTEMPT_TIMEOUT.min(left() / 2)).await;
                    survey_at = Instant::now() + SURVEY_INTERVAL;
                }
                tokio::time::sleep(backoff(round).min(left())).await;
                asked.clear();
                round += 1;
            }
            if left().is_zero() {
                return Err(CutError::Group { group: cursor.group, reason });
            }
            asked.push(node);
            let limit = (ATTEMPT_TIMEOUT * (round + 1)).min(share).min(left());
            let answer = tokio::time::timeout_at(deadline, self.ask_for_page(node, scope, cursor, limits, limit)).await;
            failed.record(node, !matches!(answer, Ok(Ok(_))));
            let is_gone = match answer {
                Ok(Ok(page)) => return Ok(page),
                Ok(Err(Miss::Gone)) => true,
                Ok(Err(Miss::Failed(cause))) if !cause.is_retryable() => return Err(CutError::Other(cause)),
                Ok(Err(Miss::Failed(cause))) => {
                    reason = cause;
                    !is_connected(node) && has_left(&survey, node)
                }
                Ok(Err(Miss::Silent)) | Err(_) => false,
            };
            sources.on_failure(is_gone.then_some(MissingView::Gone));
        }
        Err(CutError::Lost)
    }

    /// Returns true if every node answers that it has no view of the cut. Views outlive groups and memberships, so the
    /// members of one group are asked first only because they usually make the survey unnecessary.
    pub(super) async fn is_cut_gone(
        &self,
        scope: Option<&CutScope>,
        id: CutId,
        marks: &[GroupMark],
        deadline: Instant,
    ) -> bool {
        // The three rounds below take one exchange each.
        let limit = ATTEMPT_TIMEOUT.max(3 * self.timeout_for_all_nodes(Duration::ZERO));
        let limit = limit.min(deadline.saturating_duration_since(Instant::now()) / 2);
        let is_gone = async {
            let members = marks.first().map(|mark| mark.members.clone()).unwrap_or_default();
            if !self.all_lack_cut(members, scope, id, limit).await {
                return false;
            }
            let Survey { descriptions, unreached, incomplete, .. } = self.survey(limit).await;
            let nodes = descriptions.into_keys().collect();
            !incomplete && unreached.is_empty() && self.all_lack_cut(nodes, scope, id, limit).await
        };
        tokio::time::timeout(limit, is_gone).await.unwrap_or(false)
    }

    async fn all_lack_cut(&self, nodes: Vec<NodeId>, scope: Option<&CutScope>, id: CutId, limit: Duration) -> bool {
        let lacks_cut = |node| async move {
            let (cursor, limits) = (CutCursor::inquiry(id, node), PageLimits { rows: 1, ..PageLimits::default() });
            matches!(self.ask_for_page(node, scope, &cursor, limits, limit).await, Err(Miss::Gone))
        };
        stream::iter(nodes).map(lacks_cut).buffer_unordered(MAX_CONCURRENT_INQUIRIES).all(std::future::ready).await
    }

    async fn ask_for_page(
        &self,
        node: NodeId,
        scope: Option<&CutScope>,
        cursor: &CutCursor,
        limits: PageLimits,
        limit: Duration,
    ) -> Result<Page, Miss> {
        let unreachable = |text: String| Miss::Failed(Reason::Unreachable(text));
        let nodes = &self.shared.nodes;
        let connected = within(|| nodes.connect_timeout(node, limit), nodes.connect_bulk(node)).await;
        let connection = connected.map_err(|_| Miss::Silent)?.map_err(|error| unreachable(error.to_string()))?;
        let cursor = Box::new(cursor.clone());
        let body = match scope {
            None => ClientBody::CutPage { cursor, limits },
            // An older node has no range cuts, and would close the connection.
            Some(_) if connection.version() < 12 => return Err(Miss::Gone),
            Some(scope) => ClientBody::RangeCutPage { scope: Box::new(scope.clone()), cursor, limits },
        };
        let call = connection.call(body, u32::try_from(limit.as_millis()).unwrap_or(u32::MAX), NO_FLOW);
        let reply =
            call.map_err(|error| unreachable(error.to_string()))?.within(limit).await.map_err(|_| Miss::Silent)?;
        Err(Miss::Failed(match reply.map_err(|error| unreachable(error.to_string()))? {
            // The page's epoch is not used for routing, because a view outlives changes of its group.
            ReplyBody::Page { page, .. } => return Ok(page),
            ReplyBody::NoView { missing: MissingView::Gone } => return Err(Miss::Gone),
            ReplyBody::NoView { missing: MissingView::Pending } => {
                Reason::Unavailable(format!("node {node} has not caught up with the cut yet"))
            }
            ReplyBody::Refused { refusal, retry_after_ms, .. } => match refusal {
                Refusal::Malformed { text } => Reason::malformed_or_forbidden(&text),
                Refusal::Unavailable { text } => Reason::Unavailable(text),
                Refusal::Overloaded if retry_after_ms == 0 => Reason::overloaded(Limiter::NodeQueues),
                Refusal::Overloaded => Reason::overloaded(Limiter::NodeAdmission),
                Refusal::Deadline => Reason::Deadline,
                other => Reason::Unavailable(format!("node {node} rejected the request: {other:?}")),
            },
            _ => Reason::Unavailable(format!("node {node} sent an unexpected reply")),
        }))
    }
}

/// Returns true if a working cluster no longer knows `node`, or if another node has taken over its address. A node that
/// is only reported as dead may be partitioned, and may still have its views.
fn has_left(survey: &Survey, node: NodeId) -> bool {
    let answers = || survey.descriptions.values();
    let has_leader = answers().flat_map(|it| &it.node.replicas).any(|replica| replica.role == ReplicaRole::Leader);
    if survey.incomplete || !has_leader || survey.descriptions.contains_key(&node) {
        return false;
    }
    let members = answers().flat_map(|it| &it.descriptors).flat_map(|group| &group.configuration.members);
    let members = members.map(|member| (member.node, &member.address));
    let gossip = answers().flat_map(|it| &it.nodes).map(|info| (info.node, &info.peer_address));
    let mut addresses = members.chain(gossip).filter(|(known, _)| *known == node);
    addresses.all(|(_, address)| answers().any(|other| other.node.peer_address == *address))
}
