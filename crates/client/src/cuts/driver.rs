//! Delivers the calls of a [`CutProtocol`] to the leaders of the groups.

use super::CutError;
use crate::attempts::Certainty;
use crate::error::Reason;
use crate::limits::InFlightPermit;
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::shared::Shared;
use crate::work::{AttemptResult, NextStep, Work};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_protocol::cut::{CutAction, CutCall, CutCommand, CutFailure, CutOutcome, CutProtocol};
use scatter_wire::{ClientBody, ReplyBody};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for freeing a failed or abandoned cut. It allows for the election of a leader.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The I/O layer of one cut or sweep.
pub(super) struct Driver {
    shared: Arc<Shared>,
    /// Clean-up calls keep the driver alive, so the permits also limit them.
    _permits: Vec<InFlightPermit>,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, permits: Vec<InFlightPermit>) -> Arc<Self> {
        Arc::new(Self { shared, _permits: permits })
    }

    /// Runs `protocol` to its result. All calls are concurrent, because writes are paused until the last one arrives.
    pub(super) async fn run<P: CutProtocol>(
        self: &Arc<Self>,
        mut protocol: P,
        deadline: Instant,
    ) -> Result<P::Output, CutError> {
        let (mut calls, mut errors, mut result) = (FuturesUnordered::new(), BTreeMap::new(), None);
        let failure = loop {
            for call in protocol.take_calls() {
                if call.is_awaited {
                    calls.push(Arc::clone(self).deliver(call, deadline));
                } else {
                    tokio::spawn(Arc::clone(self).deliver(call, Instant::now() + CLEANUP_TIMEOUT));
                }
            }
            match result {
                Some(Ok(output)) => return Ok(output),
                Some(Err(failure)) => break failure,
                None => {}
            }
            let Some((command, outcome)) = calls.next().await else { break CutFailure::Interrupted };
            if let Err(reason) = &outcome {
                errors.insert(command.at.clone(), self.error(&command, reason.clone()));
            }
            result = protocol.on_outcome(&command, outcome.ok());
        };
        Err(match failure {
            CutFailure::Unavailable(at) => errors.remove(&at).unwrap_or(CutError::Other(Reason::Deadline)),
            CutFailure::Interrupted => CutError::Interrupted,
            CutFailure::TooManyCuts(open) => CutError::TooManyCuts(open),
            CutFailure::Unsupported => CutError::Unsupported,
        })
    }

    pub(super) async fn call(self: Arc<Self>, command: CutCommand, deadline: Instant) -> Result<CutOutcome, CutError> {
        let call = CutCall { command, delay: Duration::ZERO, is_awaited: true };
        let (command, outcome) = Arc::clone(&self).deliver(call, deadline).await;
        outcome.map_err(|reason| self.error(&command, reason))
    }

    async fn deliver(self: Arc<Self>, call: CutCall, deadline: Instant) -> (CutCommand, Result<CutOutcome, Reason>) {
        let CutCall { command, delay, .. } = call;
        if !delay.is_zero() {
            // Only the retry of an interrupted attempt has a delay. If the delay would pass the deadline, report the
            // interruption instead of an unavailable group.
            if Instant::now() + delay >= deadline {
                return (command, Ok(CutOutcome::Changed));
            }
            tokio::time::sleep(delay).await;
        }
        let outcome = self.shared.send_cut_command(&command, deadline).await;
        (command, outcome)
    }

    /// Explains why `command` has no outcome.
    fn error(&self, command: &CutCommand, reason: Reason) -> CutError {
        let Some(group) = self.shared.cache.view().owner(&command.at).map(|route| route.group) else {
            return CutError::Other(reason);
        };
        match (command.action.step(), reason) {
            // This cut's own interrupted attempts have used up the leader's budget for pauses.
            (CutAction::Probe { id } | CutAction::ProbeMark { id, .. }, Reason::Overloaded { .. })
                if id.attempt > 0 =>
            {
                CutError::Interrupted
            }
            (CutAction::Probe { .. } | CutAction::ProbeMark { .. }, Reason::Overloaded { .. }) => {
                CutError::Throttled(group)
            }
            (_, reason) => CutError::Group { group, reason },
        }
    }
}

impl Shared {
    /// Sends a command to the leader of its position.
    pub(crate) async fn send_cut_command(
        self: &Arc<Self>,
        command: &CutCommand,
        deadline: Instant,
    ) -> Result<CutOutcome, Reason> {
        let (at, work) = (RoutingKey::Position(&command.at), CommandWork(command));
        let outcome = RetryLoop::new(self, at, ReplicaChoice::Leader, deadline, work).run().await;
        outcome.or_else(|failure| match failure.reason {
            Reason::Unavailable(text) if text == crate::work::OLD_NODE => Ok(CutOutcome::Unsupported),
            reason => Err(reason),
        })
    }
}

struct CommandWork<'a>(&'a CutCommand);

impl Work for CommandWork<'_> {
    type Output = CutOutcome;

    fn body(&self) -> ClientBody {
        ClientBody::Cut { command: Box::new(self.0.clone()) }
    }

    fn wire_version(&self) -> u16 {
        if matches!(self.0.action, CutAction::CheckContinuity { .. } | CutAction::InRange { .. }) { 12 } else { 0 }
    }

    fn sent(&mut self) {}

    fn outlasts_overload(&self) -> bool {
        true
    }

    fn ended(&mut self, ended: AttemptResult) -> NextStep<CutOutcome> {
        match ended {
            AttemptResult::Reply(ReplyBody::Cut { outcome }) => NextStep::Done(*outcome),
            _ => NextStep::Retry,
        }
    }

    /// All commands are idempotent, so they can fail like reads, with the cause of the last attempt's failure.
    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}
