//! Delivers one request of the transaction protocol to the leader of a key's group.

use crate::attempts::{Answer, Attempts, Certainty};
use crate::client::{Client, SHED_RETRY_AFTER};
use crate::error::Reason;
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::work::{AttemptResult, Failure, NextStep, Work};
use crate::write_windows::SMALL_WRITE_BYTES;
use parking_lot::RwLock;
use scatter_core::txn::{Call, Delivery, TxnOutcome, TxnRequest};
use scatter_core::types::GroupId;
use scatter_wire::{ClientBody, ReplyBody};
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of groups in [`SupportingGroups`].
const MAX_SUPPORTING_GROUPS: usize = 1 << 17;

/// The groups that are known to support transactions. A group's feature level never falls.
#[derive(Default, Debug)]
pub(crate) struct SupportingGroups(RwLock<HashSet<GroupId>>);

impl SupportingGroups {
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.0.read().contains(&group)
    }

    pub(crate) fn insert(&self, group: GroupId) {
        if !self.contains(group) {
            let mut groups = self.0.write();
            if groups.len() >= MAX_SUPPORTING_GROUPS {
                groups.clear();
            }
            groups.insert(group);
        }
    }
}

struct CallWork {
    request: TxnRequest,
    begun: Instant,
    attempts: Attempts,
}

impl CallWork {
    fn delivery(&self, outcome: TxnOutcome) -> Delivery {
        Delivery { outcome: Some(outcome), in_doubt: self.give_up() == Certainty::Unknown }
    }
}

impl Work for CallWork {
    type Output = Delivery;

    fn body(&self) -> ClientBody {
        let mut request = self.request.clone();
        if let TxnRequest::Command { wait_ms, .. } = &mut request {
            *wait_ms = wait_ms.saturating_sub(u32::try_from(self.begun.elapsed().as_millis()).unwrap_or(u32::MAX));
        }
        ClientBody::Txn { request }
    }

    fn sent(&mut self) {
        self.attempts.sent();
    }

    fn ended(&mut self, ended: AttemptResult) -> NextStep<Delivery> {
        // `attempts` tracks only the copies whose effect is unknown. The coordinator interprets outcomes.
        self.attempts.ended(match &ended {
            AttemptResult::NotSent | AttemptResult::Reply(ReplyBody::Txn { .. }) => Answer::Refused,
            AttemptResult::Refused(refusal) if refusal.is_definite() => Answer::Refused,
            AttemptResult::Lost | AttemptResult::Refused(_) | AttemptResult::Reply(_) => Answer::Lost,
        });
        match ended {
            AttemptResult::Reply(ReplyBody::Txn { outcome, .. }) => NextStep::Done(self.delivery(outcome)),
            _ => NextStep::Retry,
        }
    }

    fn unsupported(&self) -> Option<Delivery> {
        Some(self.delivery(TxnOutcome::Unsupported))
    }

    fn give_up(&self) -> Certainty {
        self.attempts.give_up()
    }
}

impl Client {
    /// Sends a call of a node's resolver. Returns `None` if it has no outcome within `timeout`. This method is not part
    /// of the stable interface.
    #[doc(hidden)]
    pub async fn send_txn_call(&self, call: Call, timeout: Duration) -> Option<TxnOutcome> {
        self.deliver(call, Instant::now() + timeout).await.ok()?.outcome
    }

    /// Like [`Self::deliver`], but a large command first waits for space in its group's write window.
    pub(super) async fn deliver_in_window(&self, call: Call, deadline: Instant) -> Result<Delivery, Failure> {
        let _window_permit = match &call.request {
            TxnRequest::Command { command, .. } if command.len() > SMALL_WRITE_BYTES => {
                let reason = Reason::Overloaded { retry_after: SHED_RETRY_AFTER };
                let permit = self.reserve_window(&call.key, command.len(), deadline).await;
                Some(permit.ok_or(Failure { certainty: Certainty::NotApplied, reason })?)
            }
            TxnRequest::Command { .. } | TxnRequest::Read { .. } => None,
        };
        self.deliver(call, deadline).await
    }

    async fn deliver(&self, call: Call, deadline: Instant) -> Result<Delivery, Failure> {
        let work = CallWork { request: call.request, begun: Instant::now(), attempts: Attempts::default() };
        if !call.delay.is_zero() {
            tokio::time::sleep(call.delay).await;
        }
        RetryLoop::new(&self.shared, RoutingKey::Key(&call.key), ReplicaChoice::Leader, deadline, work)
            .traced(self.trace.as_ref())
            .run()
            .await
    }
}
