//! Serves the requests of the transaction protocol: proposes commands, and evaluates reads off the client threads.

use super::NodeService;
use super::session_guard::{take_restricted, with_creator};
use crate::apply::TxnJob;
use crate::driver::events::{Event, ReadAt, Waiter, store_error_reply};
use crate::requests::trace::Step;
use crate::serving::{ReadError, ReplicaView, ServingState};
use bytes::Bytes;
use scatter_core::admission::Demand;
use scatter_core::codec::{Decode as _, Encode as _};
use scatter_core::group::txn::PinnedPart;
use scatter_core::ring::Position;
use scatter_core::serving::{ReadBasis, ReplicaRead};
use scatter_core::session::SessionCommand;
use scatter_core::txn::{MAX_LOCK_WAIT, MAX_STEPS, Part, ReadPart, ReadPurpose, TxnCommand, TxnOutcome, TxnRequest};
use scatter_core::types::FeatureLevel;
use scatter_wire::{Refusal, ReplyBody};
use std::sync::Arc;
use std::time::Duration;

/// A read with more steps than this runs on the low-priority scan threads, unless its transaction holds locks.
const MAX_SMALL_READ_STEPS: usize = 128;

/// The maximum number of parts that are submitted to the disk reader threads at once. It limits the memory for results,
/// and the delay for the single-key reads that share these threads.
pub(super) const MAX_PART_READS: usize = 16;

impl NodeService {
    pub(super) fn txn(&self, request: TxnRequest, mut waiter: Waiter) {
        match request {
            TxnRequest::Command { command, wait_ms } => {
                waiter.set_lock_wait(Duration::from_millis(wait_ms.into()).min(MAX_LOCK_WAIT));
                self.txn_command(command, waiter);
            }
            TxnRequest::Read { read } if read.part.is_well_formed() => {
                let Some(replica) = self.serving.find(&read.key) else {
                    return waiter.answer(self.not_owner(Some(&read.key)));
                };
                self.admit(replica.group, Demand::of_read(&read), waiter, |service, mut waiter| {
                    let service = service.clone();
                    tokio::spawn(async move {
                        let reply = service.txn_read(Arc::new(read), &mut waiter).await;
                        waiter.answer(reply.unwrap_or_else(|refused| refused));
                    });
                });
            }
            TxnRequest::Read { .. } => waiter.answer(malformed()),
        }
    }

    pub(super) fn txn_command(&self, bytes: Bytes, mut waiter: Waiter) {
        let command = match TxnCommand::from_all(bytes.clone()) {
            Ok(command) => command,
            Err(error) => return waiter.answer(ReplyBody::refused(Refusal::Malformed { text: error.to_string() })),
        };
        let Some(key) = &command.routing_key().filter(|_| command.is_well_formed()) else {
            return waiter.answer(malformed());
        };
        let Some(replica) = self.serving.find(key) else { return waiter.answer(self.not_owner(Some(key))) };
        if let TxnCommand::Session { command } = &command
            && let SessionCommand::End { session } | SessionCommand::Bind { session, .. } = command
            && let Some(caller) = take_restricted(&mut waiter)
        {
            return self.guard_session(session.id, caller, bytes, waiter);
        }
        if let TxnCommand::Session { command: SessionCommand::KeepAlive { sessions } } = &command
            && let Some(caller) = take_restricted(&mut waiter)
        {
            return self.guard_keep_alives(key.position(), sessions.clone(), caller, waiter);
        }
        // Only a leader reports `Unsupported`, because a follower's feature level may be outdated.
        if replica.level < FeatureLevel::HISTORY
            && command.claims_or_has_ranges()
            && self.serving.leads(self.node(), replica.group)
        {
            let unsupported = || self.txn_reply(&replica, TxnOutcome::Unsupported);
            // A claim need not wait for the level, because its coordinator falls back to a `Prepare`.
            let has_ranges = command.part().is_some_and(Part::has_ranges);
            return waiter.answer(if has_ranges { self.below_level(unsupported) } else { unsupported() });
        }
        let bytes = with_creator(&command, &mut waiter).map_or(bytes, |creation| creation.to_bytes());
        if matches!(command, TxnCommand::Session { .. }) {
            replica.stats.on_session_command(key);
        } else {
            replica.stats.on_write(key);
        }
        let (group, is_prepare) = (replica.group, command.prepare().is_some());
        let has_ranges = command.part().is_some_and(Part::has_ranges);
        // A `Prepare` must leave time for its `Commit`.
        waiter.origin().rounds = 1 + u32::from(is_prepare);
        self.submit(group, Demand::of_command(&command, &bytes), waiter, move |service, waiter| {
            if has_ranges || is_prepare && service.serving.counts.transactions.has_lock_waiters() {
                Event::Txn(Box::new(TxnJob::Admit(group, bytes, waiter)))
            } else {
                Event::Propose { group, command: bytes, waiter }
            }
        });
    }

    /// Returns the local replica that owns `position`, once a lease or a ReadIndex round has shown that it is the
    /// leader and has applied all acknowledged writes.
    pub(super) async fn confirmed_leader(&self, position: &Position) -> Result<Arc<ReplicaView>, ReplyBody> {
        let replica = self.owner_at(position)?;
        if replica.gate.admit(crate::host::clock::instant).is_none() {
            self.confirm(replica.group, ReadAt::Leader).await?;
        }
        self.refreshed(&replica, position)
    }

    async fn txn_read(&self, read: Arc<ReadPart>, waiter: &mut Waiter) -> Result<ReplyBody, ReplyBody> {
        waiter.record_step(Step::Submitted);
        let replica = self.confirmed_leader(&read.key.position()).await?;
        waiter.record_step(Step::Decided);
        loop {
            let outcome = self.read_part(&replica, read.clone(), waiter).await?;
            let bytes = read_bytes(&outcome);
            if waiter.try_reserve(bytes) {
                replica.stats.on_page(&read.key.position(), read.part.steps.len());
                return Ok(self.txn_reply(&replica, outcome));
            }
            // Free the values while the connection's flow control window is full, and read them again afterwards.
            drop(outcome);
            waiter.reserve(bytes).await?;
        }
    }

    /// Evaluates a confirmed read on another thread.
    async fn read_part(
        &self,
        replica: &ReplicaView,
        read: Arc<ReadPart>,
        waiter: &Waiter,
    ) -> Result<TxnOutcome, ReplyBody> {
        let range_keys: u64 = read.part.steps.iter().filter_map(|it| Some(u64::from(it.range()?.1.keys))).sum();
        let is_urgent = read.part.steps.len() <= MAX_SMALL_READ_STEPS || read.purpose == ReadPurpose::Prepared;
        let is_urgent = is_urgent && range_keys <= MAX_STEPS as u64;
        let _permit = if is_urgent { self.part_reads.acquire().await.ok() } else { self.page_readers.admit().await };
        if waiter.is_expired() {
            return Err(self.serving.drop_expired());
        }
        let (serving, replica) = (self.serving.clone(), self.refreshed(replica, &read.key.position())?);
        let has_locks = replica.locked.was_used();
        let pin = move || serving.pin_part(replica, read);
        let result = if is_urgent {
            self.serving.disk_reads.run(move || pin()?()).await
        } else {
            self.read_at_low_priority(has_locks, pin).await
        };
        match result {
            Some(Ok(outcome)) => Ok(outcome),
            Some(Err(ReadError::NotPermitted | ReadError::NotInMemory)) => Err(ReplyBody::refused(Refusal::Sealed)),
            Some(Err(ReadError::Failed(error))) => Err(store_error_reply(&error)),
            None => Err(ReplyBody::refused(Refusal::Overloaded)),
        }
    }

    fn txn_reply(&self, replica: &ReplicaView, outcome: TxnOutcome) -> ReplyBody {
        self.serving.counts.transactions.on_outcome(&outcome);
        ReplyBody::Txn { outcome, group: replica.group, epoch: replica.epoch(), stamp: replica.revision() }
    }
}

impl ServingState {
    /// Pins a snapshot of the store, and returns a function that evaluates the part. The read is not permitted if the
    /// part's first key is sealed, or if the replica's data was moved.
    fn pin_part(
        &self,
        replica: Arc<ReplicaView>,
        read: Arc<ReadPart>,
    ) -> Result<impl FnOnce() -> Result<TxnOutcome, ReadError> + use<>, ReadError> {
        let steps = ReplicaRead::begin(ReadBasis::Confirmed, &replica.gate)?.prepare(&self.context(&replica), None)?;
        let pinned = PinnedPart::pin(&self.store, &replica.locked, &read);
        Ok(move || {
            let outcome = pinned.read(replica.group, &replica.tablets, &read, replica.stats.log_time());
            steps.finish(&replica.gate, crate::host::clock::instant)?;
            outcome?.ok_or(ReadError::NotPermitted)
        })
    }
}

/// Returns the size of the values in the outcome of a read, and zero for the outcome of a command.
pub(crate) fn read_bytes(outcome: &TxnOutcome) -> usize {
    let (TxnOutcome::Read { vote, .. } | TxnOutcome::Scanned { vote, .. }) = outcome else { return 0 };
    (vote.then.read_bytes + vote.otherwise.read_bytes) as usize
}

fn malformed() -> ReplyBody {
    let text = "the request exceeds the limits of a transaction, or its ID or key order is invalid".to_owned();
    ReplyBody::refused(Refusal::Malformed { text })
}
