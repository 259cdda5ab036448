//! Serves scan pages. A page has the same consistency checks as a key read, but is read on a low-priority thread.

use super::{NodeService, whole_milliseconds};
use crate::events::{Event, ReadAt, Reader, Waiter, store_error_reply};
use crate::request_trace::Step;
use crate::serving::{ReadError, ReplicaView, ServingState};
use parking_lot::Mutex;
use scatter_core::group::read_gate::ReadPermit;
use scatter_core::group::read_page;
use scatter_core::scan::{Page, PageLimits, Scan};
use scatter_core::store::Store as _;
use scatter_core::types::GroupId;
use scatter_wire::{Consistency, ReadSource, Refusal, ReplyBody};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The maximum number of pages that are being read or queued.
pub(crate) const MAX_PAGES: usize = 1024;

/// The maximum number of scan threads. The pool has one thread per CPU, up to this limit.
const MAX_THREADS: usize = 4;

type Reading = Box<dyn FnOnce() + Send>;

/// The pool of scan threads. Dropping it stops the threads.
pub(super) struct PageReaders {
    readings: Sender<Reading>,
    capacity: Arc<Semaphore>,
    /// Limits the page reads submitted to the pool to two per thread. Further requests wait on this semaphore. If a
    /// request expires while it waits, its page is never read.
    admission: Semaphore,
}

impl PageReaders {
    pub(super) fn start() -> std::io::Result<Self> {
        let (readings, work) = channel::<Reading>();
        let work = Arc::new(Mutex::new(work));
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        for _ in 0..threads {
            let work = work.clone();
            std::thread::Builder::new().name("scan".to_owned()).spawn(move || {
                crate::priority::lower_thread_priority();
                // The lock is released before the page is read.
                std::iter::from_fn(|| work.lock().recv().ok()).for_each(|reading| reading());
            })?;
        }
        Ok(Self { readings, capacity: Arc::new(Semaphore::new(MAX_PAGES)), admission: Semaphore::new(2 * threads) })
    }

    /// Runs `read` on a scan thread and returns its result. The scan thread does not send the reply itself. Sending
    /// takes a lock that the event loop needs, and a low-priority thread could be preempted while holding it.
    async fn read<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.readings.send(Box::new(move || drop(answer.send(read())))).ok()?;
        answered.await.ok()
    }
}

/// The reason why a replica may serve a page.
#[derive(Clone, Copy)]
enum ReadBasis {
    /// The leader holds a valid lease.
    Lease(ReadPermit),
    /// A majority has confirmed the leader since the request arrived.
    Confirmed(ReadSource),
    /// The client accepts stale data up to this age, or of any age if `None`.
    Stale(Option<Duration>),
}

impl NodeService {
    /// Scans the local replica, and returns a page or a rejection.
    pub async fn scan_local(&self, scan: Scan, limits: PageLimits, consistency: Consistency) -> Option<ReplyBody> {
        let (answer, answered) = oneshot::channel();
        let at = if consistency == Consistency::Linearizable { ReadAt::Voter } else { ReadAt::Leader };
        self.scan(scan, limits, consistency, at, Waiter::Task(answer));
        answered.await.ok()?.ok()
    }

    /// Spawns a task that replies with the next page of a scan.
    pub(super) fn scan(
        &self,
        scan: Scan,
        limits: PageLimits,
        consistency: Consistency,
        at: ReadAt,
        mut waiter: Waiter,
    ) {
        let Ok(permit) = self.page_readers.capacity.clone().try_acquire_owned() else {
            return waiter.answer(ReplyBody::refused(Refusal::Overloaded));
        };
        let service = self.clone();
        tokio::spawn(async move {
            waiter.record_step(Step::Submitted);
            let reply = service.page(&scan, limits, consistency, at, &mut waiter).await;
            waiter.answer(reply.unwrap_or_else(|refused| refused));
            drop(permit);
        });
    }

    async fn page(
        &self,
        scan: &Scan,
        limits: PageLimits,
        consistency: Consistency,
        at: ReadAt,
        waiter: &mut Waiter,
    ) -> Result<ReplyBody, ReplyBody> {
        let edge = scan.edge();
        let not_owner = || self.not_owner_of(&edge);
        let replica = self.serving.groups.load().owner_at(&edge).cloned().ok_or_else(not_owner)?;
        let (group, gate) = (replica.group, replica.gate.clone());
        let at_once = replica.gate.admit(crate::clock::instant).map(ReadBasis::Lease).or(match consistency {
            Consistency::Linearizable => None,
            Consistency::Bounded { max_staleness_ms } => {
                Some(ReadBasis::Stale(Some(Duration::from_millis(max_staleness_ms))))
            }
            Consistency::Any => Some(ReadBasis::Stale(None)),
        });
        if let Some(basis) = at_once
            && let Some(page) = self.read_page(basis, replica, scan, limits, waiter).await?
        {
            return Ok(page);
        }
        let source = self.confirm(group, at).await?;
        waiter.record_step(Step::Decided);
        // Look up the replica again. During the ReadIndex round, its range might have changed, or it might have been
        // removed and re-added with older data.
        let is_same = |replica: &Arc<ReplicaView>| Arc::ptr_eq(&replica.gate, &gate) && replica.range.contains(&edge);
        let replica = self.serving.group(group).filter(is_same).ok_or_else(not_owner)?;
        // `None` means that the page starts in a range that is being transferred to another group, or that the
        // replica's data was moved during the read. `Refusal::Sealed` makes the client retry shortly.
        self.read_page(ReadBasis::Confirmed(source), replica, scan, limits, waiter)
            .await?
            .ok_or_else(|| ReplyBody::refused(Refusal::Sealed))
    }

    /// Waits until a ReadIndex round has confirmed the group's leader and the local replica is allowed to serve the
    /// read.
    async fn confirm(&self, group: GroupId, at: ReadAt) -> Result<ReadSource, ReplyBody> {
        let (reader, confirmation) = oneshot::channel();
        self.inbox.push(Event::Read { group, at, reader: Reader::Scan(reader) });
        confirmation.await.unwrap_or_else(|_| Err(ReplyBody::refused(Refusal::Draining)))
    }

    /// Reads a page on a scan thread. Returns `None` if `basis` does not permit the read.
    async fn read_page(
        &self,
        basis: ReadBasis,
        replica: Arc<ReplicaView>,
        scan: &Scan,
        limits: PageLimits,
        waiter: &Waiter,
    ) -> Result<Option<ReplyBody>, ReplyBody> {
        let _permit = self.page_readers.admission.acquire().await;
        if waiter.is_expired() {
            return Err(self.serving.drop_expired());
        }
        let edge = scan.edge();
        let (serving, read, scan) = (self.serving.clone(), replica.clone(), scan.clone());
        let (page, age) = match self.page_readers.read(move || serving.page(&read, &scan, limits, basis)).await {
            Some(Ok(found)) => found,
            Some(Err(ReadError::Failed(error))) => return Err(store_error_reply(&error)),
            Some(Err(ReadError::NotPermitted | ReadError::NotInMemory)) | None => return Ok(None),
        };
        let path = replica.marked(match basis {
            ReadBasis::Lease(_) => ReadSource::Lease,
            ReadBasis::Confirmed(source) => source,
            ReadBasis::Stale(_) => ReadSource::Stale,
        });
        replica.stats.on_page(&edge, page.rows.len());
        self.serving.counts.on_page(path.into(), page.rows.len());
        let (group, epoch, staleness_ms) = (replica.group, replica.epoch(), age.map(whole_milliseconds));
        Ok(Some(ReplyBody::Page { page, group, epoch, path, staleness_ms }))
    }
}

impl ServingState {
    /// Reads a page from a snapshot of the store, and returns the page with its maximum staleness. Checks both before
    /// and after the read that the replica's `ReadGate` permits it. The snapshot is released before the reply is sent.
    fn page(
        &self,
        replica: &ReplicaView,
        scan: &Scan,
        limits: PageLimits,
        basis: ReadBasis,
    ) -> Result<(Page, Option<Duration>), ReadError> {
        let permit = match basis {
            ReadBasis::Lease(permit) => permit,
            ReadBasis::Confirmed(_) | ReadBasis::Stale(_) => {
                replica.gate.permit_without_lease().ok_or(ReadError::NotPermitted)?
            }
        };
        let fresh = replica.gate.fresh();
        let age = || match basis {
            ReadBasis::Lease(_) | ReadBasis::Confirmed(_) => Ok(Some(Duration::ZERO)),
            ReadBasis::Stale(max_age) => {
                let age = fresh.map(|at| crate::clock::instant().since(at));
                if max_age.is_some_and(|max_age| age.is_none_or(|age| age > max_age)) {
                    Err(ReadError::NotPermitted)
                } else {
                    Ok(age)
                }
            }
        };
        if age().is_err() || !self.is_current(replica) {
            return Err(ReadError::NotPermitted);
        }
        let page = read_page(&self.store.view(), &replica.tablets, scan, limits, replica.stats.log_time())?;
        Ok((page.filter(|_| replica.gate.confirms(permit)).ok_or(ReadError::NotPermitted)?, age()?))
    }
}
