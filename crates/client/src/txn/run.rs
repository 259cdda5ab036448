//! Drives the core's [`Coordinator`] over the network.

use super::{SupportingGroups, TxnError};
use crate::attempts::Certainty;
use crate::cache::RingView;
use crate::client::{Client, SHED_RETRY_AFTER};
use crate::error::Reason;
use crate::lanes::OpenLane;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_core::ring::Key;
use scatter_core::txn::{Coordinator, Delivery, INTENT_TIMEOUT, OpError, Routes, Transaction, TxnFailure, TxnResult};
use scatter_core::types::GroupId;
use std::time::Duration;
use tokio::time::Instant;

/// The coordinator's clock reading at the start of a transaction.
const START: scatter_core::time::Instant = scatter_core::time::Instant(0);

struct CachedRoutes<'a>(&'a RingView, &'a SupportingGroups);

impl Routes for CachedRoutes<'_> {
    fn owner(&self, key: &Key) -> Option<GroupId> {
        self.0.whole().or_else(|| self.0.owner(&key.position())).map(|route| route.group)
    }

    fn supports_transactions(&self, group: GroupId) -> bool {
        self.1.contains(group)
    }
}

impl Client {
    /// Runs a transaction in the core's types, for gateways. This method is not part of the stable interface.
    #[doc(hidden)]
    pub async fn run_transaction(
        &self,
        transaction: Transaction,
        idempotency_key: Option<Bytes>,
        timeout: Option<Duration>,
    ) -> Result<TxnResult, TxnError> {
        let (shared, deadline) = (&self.shared, self.deadline(timeout));
        if transaction.is_read_only() { &shared.metrics.reads } else { &shared.metrics.writes }.add();
        let permit = shared.in_flight.admit().ok_or_else(|| self.shed())?;
        let admit_by = Instant::now() + self.max_queue_wait(deadline);
        let admitted = tokio::time::timeout_at(admit_by, shared.txn_admission.admit(&transaction)).await;
        let admitted = admitted.ok().flatten().ok_or_else(|| self.shed())?;
        let lane = self.open_lane(deadline).await.ok_or_else(|| self.shed())?;
        let begun = Instant::now();
        let coordinator = {
            let routes = CachedRoutes(&shared.cache.view(), &shared.supporting_groups);
            Coordinator::new(transaction, idempotency_key, lane.lane_use(), &routes, START, deadline - begun)?
        };
        if coordinator.parts() == 1 {
            return self.coordinate(coordinator, lane, begun, deadline).await;
        }
        // A separate task finishes the transaction even if the caller drops this future. The keys would otherwise stay
        // locked until their intents time out.
        let client = self.clone();
        let task = tokio::spawn(async move {
            let _permits = (permit, admitted);
            client.coordinate(coordinator, lane, begun, deadline).await
        });
        task.await.unwrap_or_else(|error| Err(TxnError::Unknown { reason: Reason::Unavailable(error.to_string()) }))
    }

    async fn coordinate(
        &self,
        mut coordinator: Coordinator,
        mut lane: OpenLane,
        begun: Instant,
        deadline: Instant,
    ) -> Result<TxnResult, TxnError> {
        let mut in_flight = FuturesUnordered::new();
        let (mut ending, mut reason) = (None, Reason::Forgotten);
        loop {
            lane.advance_to(coordinator.id().sequence);
            for call in coordinator.take_calls() {
                if let Some(token) = call.token {
                    in_flight.push(async move { (token, self.deliver_in_window(call, deadline).await) });
                } else {
                    let client = self.clone();
                    tokio::spawn(async move { client.send_txn_call(call, INTENT_TIMEOUT).await });
                }
            }
            if let Some(ending) = ending {
                return Result::map_err(ending, |failure| self.txn_error(failure, reason));
            }
            let (token, result) = in_flight.next().await.expect("an unfinished transaction has a call in flight");
            let delivery = result.unwrap_or_else(|failure| {
                reason = failure.reason;
                Delivery { outcome: None, in_doubt: failure.certainty == Certainty::Unknown }
            });
            ending = coordinator.on_delivery(token, delivery, START.after(begun.elapsed()));
        }
    }

    fn txn_error(&self, failure: TxnFailure, reason: Reason) -> TxnError {
        match failure {
            TxnFailure::Operation(branch, OpError { index, kind }) => {
                TxnError::Operation { branch, index: index.into(), kind }
            }
            TxnFailure::IdempotencyMismatch => TxnError::IdempotencyMismatch,
            TxnFailure::Conflict => TxnError::Conflict,
            TxnFailure::Full => self.shed(),
            TxnFailure::Unsupported => TxnError::Unsupported,
            TxnFailure::Undelivered => TxnError::NotApplied { reason },
            TxnFailure::Unknown => {
                self.shared.metrics.unknown_outcomes.add();
                TxnError::Unknown { reason }
            }
        }
    }

    fn shed(&self) -> TxnError {
        self.shared.metrics.shed.add();
        TxnError::NotApplied { reason: Reason::Overloaded { retry_after: SHED_RETRY_AFTER } }
    }
}
