//! Drives the core's [`Coordinator`] over the network.

use super::TxnError;
use super::read_budget::HeldReads;
use crate::attempts::Certainty;
use crate::cache::RingView;
use crate::client::Client;
use crate::error::Reason;
use crate::lanes::OpenLane;
use crate::nodes::BULK_BYTES;
use crate::requests::Served;
use crate::shared::Shared;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_protocol::admission::{Demand, Limiter};
use scatter_protocol::ring::Key;
use scatter_protocol::session::{Binding, Permit};
use scatter_protocol::txn::{
    Contention, Coordinator, Delivery, INTENT_TIMEOUT, InvalidTransaction, OpError, RESPONSIVE_FOR, Routes,
    Transaction, TxnFailure, TxnRequest, TxnResult,
};
use scatter_protocol::types::{GroupId, Version};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The coordinator's clock reading at the start of a transaction.
const START: scatter_protocol::time::Instant = scatter_protocol::time::Instant(0);

/// The owner of a transaction's session, and a permit for its bound keys with the end of the permit's validity.
#[derive(Default)]
pub(crate) struct BindAs {
    pub(crate) owner: Bytes,
    pub(crate) permit: Option<(Version, Instant)>,
    /// The user to whom the transaction's digest is private.
    pub(crate) private_to: Option<u64>,
}

/// The result of a transaction, and the group that answered its last call.
type Ending = Result<(TxnResult, Option<Served>), TxnError>;

struct CachedRoutes<'a> {
    view: &'a RingView,
    shared: &'a Shared,
    /// The timeout of a large transaction, whose values may need that long on a thin link.
    transfer_timeout: Option<Duration>,
}

impl Routes for CachedRoutes<'_> {
    fn owner(&self, key: &Key) -> Option<GroupId> {
        self.view.whole().or_else(|| self.view.owner(&key.position())).map(|route| route.group)
    }

    fn is_responsive(&self, key: &Key) -> bool {
        self.owner(key).is_some_and(|group| self.shared.responsive_groups.has_replied_within(group, RESPONSIVE_FOR))
    }

    fn owner_end(&self, key: &Key) -> Option<Key> {
        self.view.owner(&key.position()).map(|route| &route.range).filter(|range| !range.is_whole())?.end.key()
    }

    fn contention(&self) -> Option<Arc<Contention>> {
        Some(self.shared.contention.clone())
    }

    fn intent_timeout(&self, key: &Key) -> Duration {
        let (nodes, route) = (&self.shared.nodes, self.view.owner(&key.position()));
        let members = || route.into_iter().flat_map(|route| &route.configuration.members).map(|member| member.node);
        let is_distant = || members().filter_map(|node| nodes.existing(node)).any(|it| it.is_distant());
        nodes.timeout(members(), INTENT_TIMEOUT).max(self.transfer_timeout.filter(|_| is_distant()).unwrap_or_default())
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
        Ok(self.run_bound(transaction, idempotency_key, BindAs::default(), timeout).await?.0)
    }

    pub(crate) async fn run_bound(
        &self,
        transaction: Transaction,
        idempotency_key: Option<Bytes>,
        bind_as: BindAs,
        timeout: Option<Duration>,
    ) -> Ending {
        let (shared, deadline) = (&self.shared, self.deadline(timeout));
        if transaction.is_read_only() { &shared.metrics.reads } else { &shared.metrics.writes }.add();
        let demand = Demand::of_transaction(&transaction);
        let permit =
            shared.in_flight.admit_at(demand.priority, self.flow).ok_or_else(|| self.shed(Limiter::InFlight))?;
        let waiting = || self.waiting(transaction.then.first().map(|(key, _)| key), demand, deadline);
        let admitted = shared.txn_admission.admit(&transaction, self.max_queue_wait(deadline), waiting).await;
        let admitted = admitted.ok_or_else(|| self.shed(Limiter::TransactionSlots))?;
        let anchor_group = transaction.anchor().and_then(|key| self.owner(key));
        let mut lane = shared.lanes.open(anchor_group, waiting).await.ok_or_else(|| self.shed(Limiter::Lanes))?;
        let begun = Instant::now();
        let mut coordinator = {
            let transfer_timeout = (transaction.bytes() >= BULK_BYTES).then(|| deadline - begun);
            let routes = CachedRoutes { view: &shared.cache.view(), shared, transfer_timeout };
            let permit =
                bind_as.permit.map(|(revision, end)| Permit { revision, valid_until: START.after(end - begun) });
            let binding = Binding { owner: bind_as.owner, permit, private_to: bind_as.private_to };
            Coordinator::bound(
                transaction,
                idempotency_key,
                binding,
                lane.lane_use(),
                &routes,
                START,
                deadline - begun,
            )?
        };
        if coordinator.parts() == 1
            && let Some(result) = self.coordinate(&mut coordinator, &mut lane, begun, deadline).await
        {
            return result;
        }
        // A separate task finishes the transaction even if the caller drops this future. The keys would otherwise stay
        // locked until their intents time out.
        let client = self.clone();
        let task = tokio::spawn(async move {
            let _permits = (permit, admitted);
            client.coordinate(&mut coordinator, &mut lane, begun, deadline).await.expect("there are several parts")
        });
        task.await.unwrap_or_else(|error| Err(TxnError::Unknown { reason: Reason::Unavailable(error.to_string()) }))
    }

    /// Runs the transaction to its end. Returns `None`, with no call in flight, if its only part is cut in two.
    async fn coordinate(
        &self,
        coordinator: &mut Coordinator,
        lane: &mut OpenLane,
        begun: Instant,
        deadline: Instant,
    ) -> Option<Ending> {
        let (has_one_part, mut held) = (coordinator.parts() == 1, HeldReads::default());
        let mut in_flight = FuturesUnordered::new();
        let (mut ending, mut reason) = (None, Reason::Forgotten);
        // The number of commands that a node may have applied. Without any, the transaction has no locks to release. A
        // shed transaction thus adds no logged command to the overload.
        let mut commands = 0;
        loop {
            let attempt = coordinator.id().sequence;
            lane.advance_to(attempt);
            for call in coordinator.take_calls() {
                if let Some(token) = call.token {
                    let is_command = matches!(call.request, TxnRequest::Command { .. });
                    commands += usize::from(is_command);
                    in_flight.push(async move { (token, is_command, self.deliver_in_window(call, deadline).await) });
                } else if commands > 0 {
                    let client = self.clone();
                    tokio::spawn(async move { client.send_txn_call(call, INTENT_TIMEOUT).await });
                }
            }
            if let Some(ending) = ending {
                return Some(Result::map_err(ending, |failure| self.txn_error(failure, reason)));
            }
            let (token, is_command, result) =
                in_flight.next().await.expect("an unfinished transaction has a call in flight");
            let (mut delivery, served) = result.unwrap_or_else(|failure| {
                commands -= usize::from(is_command && failure.certainty == Certainty::NotApplied);
                reason = failure.reason;
                (Delivery { outcome: None, in_doubt: failure.certainty == Certainty::Unknown }, None)
            });
            // A transaction with one part ends as soon as it has its values.
            if !has_one_part && delivery.outcome.take_if(|it| !held.charge(&self.shared.txn_reads, it)).is_some() {
                self.shared.metrics.shed.add();
                reason = Reason::overloaded(Limiter::TransactionReads);
            }
            let result = coordinator.on_delivery(token, delivery, START.after(begun.elapsed()));
            ending = result.map(|result| Ok((result?, served)));
            if has_one_part && coordinator.parts() > 1 && ending.is_none() {
                return None;
            }
            if coordinator.id().sequence != attempt {
                // The new attempt has discarded the values.
                held = HeldReads::default();
            }
        }
    }

    fn txn_error(&self, failure: TxnFailure, reason: Reason) -> TxnError {
        match failure {
            TxnFailure::Operation(branch, OpError { index, kind }) => {
                TxnError::Operation { branch, index: index.into(), kind }
            }
            TxnFailure::IdempotencyMismatch => TxnError::IdempotencyMismatch,
            TxnFailure::Conflict => TxnError::Conflict,
            TxnFailure::Full => self.shed(Limiter::TransactionRecords),
            TxnFailure::RangesTooLarge => InvalidTransaction::RangesTooLarge.into(),
            TxnFailure::Unsupported => TxnError::Unsupported,
            TxnFailure::SessionNotFound => TxnError::SessionNotFound,
            TxnFailure::SessionLimit(limit) => TxnError::SessionLimit(limit),
            TxnFailure::Undelivered => TxnError::NotApplied { reason },
            TxnFailure::Unknown => {
                self.shared.metrics.unknown_outcomes.add();
                TxnError::Unknown { reason }
            }
        }
    }

    pub(crate) fn shed(&self, limiter: Limiter) -> TxnError {
        self.shared.metrics.shed.add();
        TxnError::NotApplied { reason: Reason::overloaded(limiter) }
    }
}
