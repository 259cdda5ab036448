//! Simulates how a node reads keys that transactions may have locked. A read can be paused between its steps.

use super::calls::{Request, Response};
use super::service::{OpenRequest, TxnWork};
use crate::history::Time;
use crate::host::{Host, PendingRequest, ReplicaView, Work};
use crate::invariants::{CheckResult, require};
use crate::plan::{MICROSECOND, SECOND};
use crate::store::HostStore;
use crate::world::{Event, World};
use scatter_core::group::read_served;
use scatter_core::group::txn::{PinnedPage, PinnedPart};
use scatter_core::ring::Key;
use scatter_core::serving::{Listing, ReadBasis, ReadRejection, ReplicaRead};
use scatter_core::store::map::MapView;
use scatter_core::store::{Store, StoreError};
use scatter_core::time::LogTime;
use scatter_core::watch::Poll;
use std::time::Duration;

/// The progress of a read.
#[derive(Default, Debug)]
pub(super) struct ReadState {
    allowed: Option<(ReplicaView, ReplicaRead)>,
    /// The key that the read has found unlocked or has waited for. The read ignores newer intents on this key.
    cleared: Option<Key>,
    /// For a bounded read, a time at which the replica was up to date.
    fresh: Option<Time>,
    /// The pinned page of a watch.
    listing: Option<Listing<MapView>>,
}

enum Step {
    /// The key is not locked, and the next step reads it.
    Unlocked(Key),
    Locked(Key),
    /// The leader is confirmed, and the applier answers the poll.
    Confirmed(Box<Poll>),
    /// The read has ended. `None` if this replica cannot serve it.
    Done(Option<Response>),
}

impl World {
    pub(super) fn begin_txn_read(&mut self, host: usize, attempt: u64) -> CheckResult {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let Some(open) = process.txn.open.get(&attempt) else { return Ok(()) };
        let group = open.group;
        if matches!(open.request, Request::BoundedGet(_)) && process.served[&group].gate.fresh().is_some() {
            // The oracle checks the result against the replica's freshness time, so the bound itself is irrelevant.
            self.continue_read(host, attempt, ReadBasis::Stale(Some(Duration::MAX)));
        } else if self.admit_txn_read(host, attempt, ReadBasis::Lease) == Some(true) {
            self.schedule_read_step(host, attempt);
        } else if let Some(request) = self.register_request(host, PendingRequest::Txn(attempt)) {
            return self.input(host, self.plan.reads.input(request, group));
        }
        Ok(())
    }

    /// Continues a read that is bounded or already confirmed.
    pub(super) fn continue_read(&mut self, host: usize, attempt: u64, basis: ReadBasis) {
        if self.admit_txn_read(host, attempt, basis).is_some() {
            self.schedule_read_step(host, attempt);
        }
    }

    /// Returns whether the gate admits the read, or `None` if the request has ended.
    fn admit_txn_read(&mut self, host: usize, attempt: u64, basis: ReadBasis) -> Option<bool> {
        let Host { process, clock, .. } = &mut self.hosts[host];
        let process = process.as_mut()?;
        let allowed = process.admit_read(process.txn.open.get(&attempt)?.group, basis, clock.instant(self.now));
        let state = &mut process.txn.open.get_mut(&attempt)?.read;
        state.fresh = allowed.as_ref().and_then(|(_, read)| read.fresh()).map(|at| clock.freshness_time(at));
        state.allowed = allowed;
        Some(state.allowed.is_some())
    }

    pub(super) fn read_listing_later(&mut self, host: usize, attempt: u64, listing: Listing<MapView>) {
        if let Some(open) = self.hosts[host].process.as_mut().and_then(|process| process.txn.open.get_mut(&attempt)) {
            open.read.listing = Some(listing);
            self.schedule_read_step(host, attempt);
        }
    }

    fn schedule_read_step(&mut self, host: usize, attempt: u64) {
        let pauses = self.txn_fault(self.plan.reader_pause_permille);
        let pause = if pauses { self.txn.random.spread(100 * MICROSECOND, SECOND) } else { 0 };
        self.at(self.now + pause, Event::TxnRead(host, self.hosts[host].epoch, attempt));
    }

    /// Takes the next step of a read. I21: the store returns no error.
    pub(crate) fn run_txn_read(&mut self, host: usize, attempt: u64) -> CheckResult {
        let target = &mut self.hosts[host];
        let Some(process) = &mut target.process else { return Ok(()) };
        let Some(&OpenRequest { group, .. }) = process.txn.open.get(&attempt) else { return Ok(()) };
        let clock = target.clock.instant(self.now);
        let now = process.txn.log_time(group, clock);
        let Some(open) = process.txn.open.get_mut(&attempt) else { return Ok(()) };
        let step = match (open.read.listing.take(), &open.read.allowed) {
            (Some(listing), _) => listing.read().map(|reply| Step::Done(Some(Response::Watched(Box::new(reply))))),
            (None, Some((served, read))) => {
                let key = match &open.request {
                    Request::Get(key) | Request::BoundedGet(key) if open.read.cleared.is_none() => Some(key),
                    _ => None,
                };
                let step = match (read.prepare(&served.context(process.served.get(&group), clock), key), &open.request)
                {
                    (Ok(_), _) => read_step(&target.disk.store, served, open, now),
                    (Err(ReadRejection::Locked), Request::Get(key)) => Ok(Step::Locked(key.clone())),
                    (Err(_), _) => Ok(Step::Done(None)),
                };
                read.finish(&served.gate, || clock).map_or(Ok(Step::Done(None)), |_| step)
            }
            (None, None) => Ok(Step::Done(None)),
        };
        match step {
            Ok(Step::Confirmed(poll)) => self.queue_work(host, Work::Txn(TxnWork::Watch(attempt, poll))),
            Ok(Step::Unlocked(key)) => {
                open.read.cleared = Some(key);
                self.schedule_read_step(host, attempt);
            }
            Ok(Step::Locked(key)) => {
                open.read.cleared = Some(key.clone());
                self.queue_work(host, Work::Txn(TxnWork::ParkRead(attempt, key)));
            }
            Ok(Step::Done(response)) => self.respond(host, attempt, response.unwrap_or(Response::Refused)),
            Err(StoreError::Damaged) => self.respond(host, attempt, Response::Refused),
            Err(error) => return require(21, false, || format!("host {host} cannot read: {error}")),
        }
        Ok(())
    }
}

fn read_step(store: &HostStore, served: &ReplicaView, open: &OpenRequest, now: LogTime) -> Result<Step, StoreError> {
    let (ReplicaView { tablets, locked, .. }, ReadState { cleared, fresh, .. }) = (served, &open.read);
    Ok(match &open.request {
        Request::Get(key) | Request::BoundedGet(key) if cleared.is_some() => {
            Step::Done(read_served(&store.view(), tablets, key)?.map(|found| Response::Found(found, *fresh)))
        }
        Request::Get(key) | Request::BoundedGet(key) => Step::Unlocked(key.clone()),
        Request::Part(part) => {
            let outcome = PinnedPart::pin(store, locked, part).read(open.group, tablets, part, now)?;
            Step::Done(outcome.map(|outcome| Response::Txn(open.group, outcome)))
        }
        Request::Page(scan, limits) => {
            match PinnedPage::pin(store, locked, scan).read(tablets, scan, *limits, now, cleared.as_ref())? {
                Some((page, Some(key))) if page.rest.as_ref() == Some(scan) => Step::Locked(key),
                page => Step::Done(page.map(|(page, _)| Response::Page(page))),
            }
        }
        Request::Watch(poll) => Step::Confirmed(poll.clone()),
        Request::Command(..) | Request::Poll(_) | Request::CutPage(..) => unreachable!("only reads take read steps"),
    })
}
