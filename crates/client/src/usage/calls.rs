//! Sends a read that any voter can serve to the leader, or to an upgraded voter if the leader is too old.

use super::UsageError;
use crate::attempts::Certainty;
use crate::client::Client;
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::work::{AttemptResult, NextStep, Work, unexpected_reply};
use scatter_protocol::ring::Position;
use scatter_protocol::usage::{Purpose, UsageQuery};
use scatter_wire::{ClientBody, ReplyBody};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of a query that prepares a voter for a failover.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    pub(super) async fn ask_voter(
        &self,
        at: &Position,
        body: ClientBody,
        deadline: Instant,
    ) -> Result<ReplyBody, UsageError> {
        let work = VoterWork(body);
        let retry = RetryLoop::new(&self.shared, RoutingKey::Position(at), ReplicaChoice::Leader, deadline, work);
        retry.sent_by(self).run().await.map_err(|failure| UsageError::Failed { reason: failure.reason })?
    }

    /// Makes the group's followers count the prefix too, in the background. The leader asks for this again later, so
    /// failures are ignored.
    pub(super) fn prepare_standbys(&self, query: &UsageQuery) {
        let view = self.shared.cache.view();
        let Some(route) = view.owner(&query.at) else { return };
        for node in route.configuration.voters().map(|voter| voter.node).filter(|node| route.leader != Some(*node)) {
            let query = Box::new(UsageQuery { purpose: Purpose::Standby, ..query.clone() });
            let (shared, body) = (self.shared.clone(), ClientBody::Usage { query });
            tokio::spawn(async move {
                if let Ok(connection) = shared.nodes.connect(node).await
                    && connection.supports(&body)
                {
                    let _ = shared.query(&connection, body, STANDBY_TIMEOUT).await;
                }
            });
        }
    }
}

pub(super) fn unexpected() -> UsageError {
    UsageError::Failed { reason: unexpected_reply(Certainty::NotApplied).reason }
}

struct VoterWork(ClientBody);

impl Work for VoterWork {
    type Output = Result<ReplyBody, UsageError>;

    fn body(&self) -> ClientBody {
        self.0.clone()
    }

    fn sent(&mut self) {}

    fn accepts_any_voter(&self) -> bool {
        true
    }

    fn ended(&mut self, ended: AttemptResult) -> NextStep<Self::Output> {
        match ended {
            AttemptResult::NotSent | AttemptResult::Lost | AttemptResult::Refused(_) => NextStep::Retry,
            AttemptResult::Reply(reply) => NextStep::Done(Ok(reply)),
        }
    }

    fn unsupported(&self) -> Option<Self::Output> {
        Some(Err(UsageError::Unsupported))
    }

    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}
