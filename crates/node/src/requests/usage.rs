//! Serves the usage of prefixes, and the lookups of idempotency records. Any voter answers both.

use super::{NodeService, malformed};
use crate::apply::UsageJob;
use crate::driver::events::{Event, ReadAt, Waiter, store_error_reply};
use crate::serving::{ReadError, ReplicaView, ServingState};
use crate::storage::rocks::DiskReader;
use scatter_auth::Permission;
use scatter_core::admission::Demand;
use scatter_core::command::MAX_IDEMPOTENCY_KEY_BYTES;
use scatter_core::group::{RecordStatus, find_record};
use scatter_core::ring::{MAX_POSITION_BYTES, Position};
use scatter_core::serving::{ReadBasis, ReplicaRead};
use scatter_core::usage::{Purpose, RecordQuery, UsageQuery};
use scatter_wire::{Refusal, ReplyBody};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// A replica whose data is at most this old measures without a ReadIndex round.
const MAX_STALENESS: Duration = Duration::from_millis(250);

/// The maximum numbers of unanswered queries for quotas, and for reports.
const MAX_QUOTA_QUERIES: usize = 4_096;
const MAX_REPORT_QUERIES: usize = 256;

/// The limits on unanswered queries.
pub(super) struct UsageLimits {
    quotas: Arc<Semaphore>,
    reports: Arc<Semaphore>,
}

impl UsageLimits {
    pub(super) fn new() -> Self {
        let [quotas, reports] = [MAX_QUOTA_QUERIES, MAX_REPORT_QUERIES].map(|limit| Arc::new(Semaphore::new(limit)));
        Self { quotas, reports }
    }
}

impl NodeService {
    /// Replies with a group's share of a prefix. Quotas bypass admission control, because they end an overload.
    pub(super) fn usage(&self, query: UsageQuery, waiter: Waiter) {
        if query.at.0.len() > MAX_POSITION_BYTES || !query.prefix.span().contains(&query.at) {
            return waiter.answer(malformed("the position is outside the prefix"));
        }
        match self.owner_at(&query.at) {
            Ok(replica) if query.purpose == Purpose::Report => {
                self.admit(replica.group, Demand::READ, waiter, move |service, waiter| {
                    service.spawn_usage(&service.usage_limits.reports, query, waiter)
                })
            }
            Ok(_) => self.spawn_usage(&self.usage_limits.quotas, query, waiter),
            Err(refusal) => waiter.answer(refusal),
        }
    }

    fn spawn_usage(&self, limit: &Arc<Semaphore>, query: UsageQuery, waiter: Waiter) {
        let Ok(permit) = limit.clone().try_acquire_owned() else {
            return waiter.answer(ReplyBody::refused(Refusal::Overloaded));
        };
        let service = self.clone();
        tokio::spawn(async move {
            let replica = match query.purpose {
                Purpose::Standby => service.owner_at(&query.at),
                Purpose::Quota | Purpose::Report => service.recent_replica(&query.at).await,
            };
            match replica {
                Ok(it) => service.inbox.push(Event::Usage(Box::new(UsageJob::Measure(it, query, waiter, permit)))),
                Err(refusal) => waiter.answer(refusal),
            }
        });
    }

    /// Returns the local owner of `position`, once its data is at most [`MAX_STALENESS`] old.
    pub(super) async fn recent_replica(&self, position: &Position) -> Result<Arc<ReplicaView>, ReplyBody> {
        let replica = self.owner_at(position)?;
        let read = ReplicaRead::begin(ReadBasis::Stale(Some(MAX_STALENESS)), &replica.gate);
        if read.and_then(|read| read.staleness(crate::host::clock::instant)).is_err() {
            self.confirm(replica.group, ReadAt::Voter).await?;
        }
        self.refreshed(&replica, position)
    }

    /// Replies whether a write has an idempotency record.
    pub(super) fn find_record(&self, query: RecordQuery, waiter: Waiter) {
        if query.idempotency_key.len() > MAX_IDEMPOTENCY_KEY_BYTES {
            return waiter.answer(malformed("the idempotency key is too long"));
        }
        let Some(replica) = self.serving.find(&query.key) else {
            return waiter.answer(self.not_owner(Some(&query.key)));
        };
        self.admit(replica.group, Demand::READ, waiter, move |service, mut waiter| {
            let service = service.clone();
            tokio::spawn(async move {
                let reply = match service.read_record(&replica, query).await {
                    Ok(status) => record_reply(status, &mut waiter),
                    Err(refusal) => refusal,
                };
                waiter.answer(reply);
            });
        });
    }

    async fn read_record(&self, replica: &ReplicaView, query: RecordQuery) -> Result<RecordStatus, ReplyBody> {
        self.confirm(replica.group, ReadAt::Voter).await?;
        let (serving, replica) = (self.serving.clone(), self.refreshed(replica, &query.key.position())?);
        match self.serving.disk_reads.run(move || serving.read_record(&replica, &query)).await {
            Some(Ok(status)) => Ok(status),
            Some(Err(ReadError::Failed(error))) => Err(store_error_reply(&error)),
            Some(Err(ReadError::NotPermitted | ReadError::NotInMemory)) | None => {
                Err(ReplyBody::refused(Refusal::Sealed))
            }
        }
    }
}

/// Hides a pointer from a sender that may not use its anchor. That sender's request must be a different one, so the
/// pointer makes it fail.
fn record_reply(status: RecordStatus, waiter: &mut Waiter) -> ReplyBody {
    let caller = waiter.responder().and_then(|responder| responder.caller.as_ref());
    match status {
        RecordStatus::Moved(query) if caller.is_none_or(|it| it.may(Permission::ReadOrWrite(query.key.bytes()))) => {
            ReplyBody::RecordMoved { query: Box::new(query) }
        }
        RecordStatus::Moved(_) | RecordStatus::Recorded => ReplyBody::Recorded { is_recorded: true },
        RecordStatus::Absent => ReplyBody::Recorded { is_recorded: false },
    }
}

impl ServingState {
    /// Takes the steps of a confirmed read. Locks do not matter, because a record is written with the decision.
    fn read_record(&self, replica: &ReplicaView, query: &RecordQuery) -> Result<RecordStatus, ReadError> {
        let read = ReplicaRead::begin(ReadBasis::Confirmed, &replica.gate)?.prepare(&self.context(replica), None)?;
        let found = find_record(&DiskReader(&self.store), &replica.tablets, replica.level, query)?;
        read.finish(&replica.gate, crate::host::clock::instant)?;
        found.ok_or(ReadError::NotPermitted)
    }
}
