//! Delivers one request of the transaction protocol to the leader of a key's group.

use crate::attempts::{Answer, Attempts, Certainty};
use crate::client::Client;
use crate::error::Reason;
use crate::nodes::BULK_BYTES;
use crate::requests::Served;
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::work::{AttemptResult, Failure, NextStep, Work};
use crate::write_windows::SMALL_WRITE_BYTES;
use bytes::Bytes;
use parking_lot::RwLock;
use scatter_protocol::admission::{Demand, Limiter, Waiting};
use scatter_protocol::codec::Decode as _;
use scatter_protocol::txn::{Call, Delivery, RESPONSIVE_FOR, TxnCommand, TxnOutcome, TxnRequest};
use scatter_protocol::types::GroupId;
use scatter_wire::{ClientBody, FORBIDDEN, Refusal, ReplyBody};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of groups in [`ResponsiveGroups`].
const MAX_RESPONSIVE_GROUPS: usize = 1 << 17;

/// The groups that have served a transaction, each with the time of a recent reply.
#[derive(Default, Debug)]
pub(crate) struct ResponsiveGroups(RwLock<HashMap<GroupId, Instant>>);

impl ResponsiveGroups {
    pub(crate) fn has_replied_within(&self, group: GroupId, time: Duration) -> bool {
        self.0.read().get(&group).is_some_and(|at| at.elapsed() < time)
    }

    pub(crate) fn insert(&self, group: GroupId) {
        // Most replies of a busy group need no write lock.
        if !self.has_replied_within(group, RESPONSIVE_FOR / 10) {
            let mut groups = self.0.write();
            if groups.len() >= MAX_RESPONSIVE_GROUPS {
                groups.clear();
            }
            groups.insert(group, Instant::now());
        }
    }
}

/// The result of a call, and the group that produced it.
type Delivered = (Delivery, Option<Served>);

struct CallWork {
    request: TxnRequest,
    begun: Instant,
    attempts: Attempts,
}

impl CallWork {
    /// Returns true if a node has called the request malformed for a reason that the coordinator knows as
    /// `Unsupported`. Release 0.5.0 decodes neither ranges nor claims, and only a claim's own part counts as written.
    fn is_unsupported(&self, reason: &str) -> bool {
        let TxnRequest::Command { command, .. } = &self.request else { return false };
        match TxnCommand::from_all(command.clone()) {
            Ok(TxnCommand::Claim { .. }) => true,
            Ok(command) => command.claims_or_has_ranges() && command.is_well_formed() && !reason.starts_with(FORBIDDEN),
            Err(_) => false,
        }
    }

    fn delivery(&self, outcome: TxnOutcome) -> Delivery {
        Delivery { outcome: Some(outcome), in_doubt: self.give_up() == Certainty::Unknown }
    }
}

impl Work for CallWork {
    type Output = Delivered;

    fn body(&self) -> ClientBody {
        let mut request = self.request.clone();
        if let TxnRequest::Command { wait_ms, .. } = &mut request {
            *wait_ms = wait_ms.saturating_sub(u32::try_from(self.begun.elapsed().as_millis()).unwrap_or(u32::MAX));
        }
        ClientBody::Txn { request }
    }

    fn is_large(&self) -> bool {
        matches!(&self.request, TxnRequest::Command { command, .. } if command.len() >= BULK_BYTES)
    }

    fn sent(&mut self) {
        self.attempts.sent();
    }

    fn ended(&mut self, ended: AttemptResult) -> NextStep<Delivered> {
        // `attempts` tracks only the sends whose effect is unknown. The coordinator interprets outcomes.
        self.attempts.ended(match &ended {
            AttemptResult::NotSent | AttemptResult::Reply(ReplyBody::Txn { .. }) => Answer::Refused,
            AttemptResult::Refused(refusal) if refusal.is_definite() => Answer::Refused,
            AttemptResult::Lost | AttemptResult::Refused(_) | AttemptResult::Reply(_) => Answer::Lost,
        });
        match ended {
            AttemptResult::Reply(ReplyBody::Txn { outcome, group, epoch, .. }) => {
                NextStep::Done((self.delivery(outcome), Some(Served { group, epoch })))
            }
            AttemptResult::Refused(Refusal::Malformed { text }) if self.is_unsupported(text.as_str()) => {
                NextStep::Done((self.delivery(TxnOutcome::Unsupported), None))
            }
            _ => NextStep::Retry,
        }
    }

    fn give_up(&self) -> Certainty {
        self.attempts.give_up()
    }
}

const fn not_sent(reason: Reason) -> Failure {
    Failure { certainty: Certainty::NotApplied, reason }
}

impl Client {
    /// Sends a call of a node's resolver. Returns `None` if it has no outcome within `timeout`. This method is not part
    /// of the stable interface.
    #[doc(hidden)]
    pub async fn send_txn_call(&self, call: Call, timeout: Duration) -> Option<TxnOutcome> {
        let begun = Instant::now();
        self.deliver(call, begun, begun + timeout).await.ok()?.0.outcome
    }

    /// Like [`Self::deliver`], but a large command first waits for space in its group's write window.
    pub(super) async fn deliver_in_window(&self, call: Call, deadline: Instant) -> Result<Delivered, Failure> {
        let begun = Instant::now();
        match &call.request {
            TxnRequest::Command { command, wait_ms } if command.len() > SMALL_WRITE_BYTES => {
                let (command, wait) = (command.clone(), Duration::from_millis((*wait_ms).into()));
                Box::pin(self.deliver_large(call, command, wait, deadline)).await
            }
            TxnRequest::Command { .. } | TxnRequest::Read { .. } => self.deliver(call, begun, deadline).await,
        }
    }

    /// A command that waited for a lock inside the write window would delay all large writes to its group. The first
    /// send therefore does not wait. If that send is blocked, a second one waits in a separate window.
    async fn deliver_large(
        &self,
        call: Call,
        command: Bytes,
        wait: Duration,
        deadline: Instant,
    ) -> Result<Delivered, Failure> {
        let (begun, bytes) = (Instant::now(), command.len());
        let first = {
            let permit = self.reserve_window(self.write_windows(), &call.key, bytes, deadline).await;
            let _permit = permit.ok_or(not_sent(Reason::overloaded(Limiter::WriteWindow)))?;
            let request = TxnRequest::Command { command, wait_ms: 0 };
            self.deliver(Call { request, ..call.clone() }, begun, deadline).await?
        };
        // The coordinator must learn of a send whose effect is unknown. It then repeats the call itself.
        if first.0.outcome != Some(TxnOutcome::Blocked) || first.0.in_doubt || wait.is_zero() {
            return Ok(first);
        }
        let max_wait = wait.saturating_sub(begun.elapsed());
        let waiting = || Waiting { max_wait, ..self.waiting(None, Demand::of_bytes(bytes), deadline) };
        match self.shared.blocked_windows.reserve(self.owner(&call.key), bytes, waiting).await {
            Some(_permit) => self.deliver(Call { delay: Duration::ZERO, ..call }, begun, deadline).await,
            None => Ok(first),
        }
    }

    /// Repeats a call until it has an outcome. The time that it may wait for locks counts from `begun`.
    pub(crate) async fn deliver(&self, call: Call, begun: Instant, deadline: Instant) -> Result<Delivered, Failure> {
        let work = CallWork { request: call.request, begun, attempts: Attempts::default() };
        if !call.delay.is_zero() {
            tokio::time::sleep(call.delay).await;
        }
        // A late `Commit` would only turn a definite failure into an unknown outcome.
        if Instant::now() >= deadline {
            return Err(not_sent(Reason::Deadline));
        }
        RetryLoop::new(&self.shared, RoutingKey::Key(&call.key), ReplicaChoice::Leader, deadline, work)
            .sent_by(self)
            .run()
            .await
    }
}
