//! The node's side of scans and long polls. Pages are read outside the event loop, and the applier owns the wait
//! queues.

use super::{ScanReply, ScanRequest};
use crate::host::{PendingRequest, Process, ReplicaView, Work, leads};
use crate::invariants::{CheckResult, require};
use crate::plan::{MICROSECOND, SECOND};
use crate::transport::Packet;
use crate::txn::{POLLING_CLIENT, Response};
use crate::world::{Event, World};
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation};
use scatter_core::effects::Reply;
use scatter_core::group::read_page;
use scatter_core::input::Input;
use scatter_core::ring::Key;
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::serving::{ReadBasis, ReplicaRead};
use scatter_core::store::{Store, StoreError};
use scatter_core::time::LogTime;
use scatter_core::types::GroupId;
use scatter_core::wait::{Ask, Until};
use std::collections::BTreeMap;

/// A scan client's index and attempt number.
pub type ReplyTo = (usize, u64);

/// Long poll work for the applier.
#[derive(Debug)]
pub enum WaitWork {
    /// Register a long poll with a group.
    Ask(GroupId, Ask, ReplyTo),
    /// Remove this waiter from the wait queue.
    Leave(u64),
}

/// A read of one scan page that is in progress. The reader can be paused after it gets permission to read and before it
/// reads the store.
#[derive(Debug)]
struct PageRead {
    reply_to: ReplyTo,
    group: GroupId,
    scan: Scan,
    limits: PageLimits,
    allowed: Option<(ReplicaView, ReplicaRead)>,
}

/// The scan pages and long polls in progress in one process.
#[derive(Default, Debug)]
pub struct ScanService {
    /// The unanswered long polls. The simulator tracks them separately from the wait queues, in order to check those.
    open: BTreeMap<ReplyTo, (GroupId, Key, Until)>,
    pages: BTreeMap<u64, PageRead>,
    next_page: u64,
}

impl ScanService {
    /// Returns the group of each unanswered long poll.
    pub(crate) fn polled_groups(&self) -> impl Iterator<Item = GroupId> {
        self.open.values().map(|(group, ..)| *group)
    }
}

impl World {
    /// Handles a scan client's request at a node.
    pub(crate) fn on_scan_request(&mut self, host: usize, reply_to: ReplyTo, request: ScanRequest) -> CheckResult {
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let group = match &request {
            ScanRequest::Page(scan, _) => process.find_at(&scan.edge()),
            ScanRequest::Wait(Ask { key, .. }) | ScanRequest::Lock(key) => process.find(key),
            ScanRequest::Leave(_) => None,
        };
        match (request, group) {
            (ScanRequest::Leave(waiter), _) => self.queue_work(host, Work::Wait(WaitWork::Leave(waiter))),
            (_, None) => self.reply_to_scan_client(host, reply_to, ScanReply::Refused),
            (ScanRequest::Wait(ask), Some(group)) => {
                self.queue_work(host, Work::Wait(WaitWork::Ask(group, ask, reply_to)))
            }
            (ScanRequest::Lock(key), Some(group)) => {
                let (value, condition) = (vec![reply_to.0 as u8; 2].into(), Condition::Absent);
                let operation = Operation::Put { key, value, ttl_ms: None, condition };
                let command = Command { lane: None, idempotency: None, operation }.to_bytes();
                let Some(request) = self.register_request(host, PendingRequest::Lock(reply_to)) else { return Ok(()) };
                return self.input(host, Input::Propose { request, group, command });
            }
            (ScanRequest::Page(scan, limits), Some(group)) => {
                let allowed = process.admit_read(group, ReadBasis::Lease, clock);
                let (number, is_leased) = (process.scans.next_page, allowed.is_some());
                process.scans.next_page += 1;
                process.scans.pages.insert(number, PageRead { reply_to, group, scan, limits, allowed });
                if is_leased {
                    self.read_page_later(host, number);
                } else if let Some(request) =
                    self.register_request(host, PendingRequest::Page { page: number, since: self.now })
                {
                    return self.input(host, self.plan.reads.input(request, group));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn reply_to_scan_client(&mut self, host: usize, (client, attempt): ReplyTo, reply: ScanReply) {
        if client == POLLING_CLIENT {
            let wakeup = if let ScanReply::Woken(wakeup) = reply { Some(wakeup) } else { None };
            return self.respond(host, attempt, Response::Woken(wakeup));
        }
        self.send(host, self.hosts.len(), Packet::ScanReply { client, attempt, reply }, false);
    }

    /// Handles the event loop's confirmation or rejection of a page read.
    pub(crate) fn page_answered(&mut self, host: usize, number: u64, reply: &Reply) {
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return };
        let Some(page) = process.scans.pages.remove(&number) else { return };
        let allowed = process
            .admit_read(page.group, ReadBasis::Confirmed, clock)
            .filter(|_| matches!(reply, Reply::ReadNow { .. }));
        process.scans.pages.insert(number, PageRead { allowed, ..page });
        self.read_page_later(host, number);
    }

    fn read_page_later(&mut self, host: usize, number: u64) {
        let pause = if self.random.permille(100) { self.random.spread(MICROSECOND, SECOND) } else { 0 };
        self.at(self.now + pause, Event::Page(host, self.hosts[host].epoch, number));
    }

    /// Takes the remaining steps of a page read.
    pub(crate) fn read_page(&mut self, host: usize, number: u64) -> CheckResult {
        let (view, clock) = (self.hosts[host].disk.store.view(), self.hosts[host].clock.instant(self.now));
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Some(PageRead { reply_to, group, scan, limits, allowed }) = process.scans.pages.remove(&number) else {
            return Ok(());
        };
        let mut reply = ScanReply::Refused;
        if let Some((served, read)) = allowed
            && let Ok(read) = read.prepare(&served.context(process.served.get(&group), clock), None)
        {
            let page = read_page(&view, &served.tablets, &scan, limits, LogTime(0));
            require(21, matches!(page, Ok(_) | Err(StoreError::Damaged)), || {
                format!("host {host} cannot read a page: {page:?}")
            })?;
            let is_valid = read.finish(&served.gate, || clock).is_ok();
            reply = page.ok().flatten().filter(|_| is_valid).map_or(reply, ScanReply::Page);
        }
        self.reply_to_scan_client(host, reply_to, reply);
        Ok(())
    }

    /// Registers or cancels a long poll in the applier.
    pub(crate) fn wait_in_applier(&mut self, host: usize, work: WaitWork) -> CheckResult {
        let clocks = self.hosts[host].clock.now(self.now);
        let leads = matches!(&work, WaitWork::Ask(group, ..) if self.believes_it_leads(host, *group));
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        match work {
            WaitWork::Leave(waiter) => process.services.waits.leave(waiter, clocks.instant),
            WaitWork::Ask(_, _, reply_to) if !leads => self.reply_to_scan_client(host, reply_to, ScanReply::Refused),
            WaitWork::Ask(group, ask, reply_to) => {
                process.scans.open.insert(reply_to, (group, ask.key.clone(), ask.until.clone()));
                process.services.waits.poll(&process.applier, group, ask, reply_to, clocks);
            }
        }
        self.flush_txn_service(host)
    }

    pub(crate) fn believes_it_leads(&self, host: usize, group: GroupId) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| leads(&process.node, &process.applier, group))
    }

    /// Checks that the applier's results have woken the affected long polls.
    ///
    /// # Errors
    /// I68: a poll keeps waiting although its key has changed.
    pub(crate) fn check_waiters_woken(&self, host: usize) -> CheckResult {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        for (group, key, until) in process.scans.open.values().filter(|it| matches!(it.2, Until::Differs { .. })) {
            let current = process.applier.read(*group, key).map(|found| found.map(|found| found.version));
            let is_late = current.is_ok_and(|current| until.is_met(current));
            require(68, !is_late, || format!("host {host} does not wake a poll of {key:?} although {until:?} holds"))?;
        }
        Ok(())
    }

    /// Sends the replies of finished long polls.
    ///
    /// # Errors
    /// I68: a poll is answered twice.
    pub(crate) fn wake_waiters(&mut self, host: usize) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Process { scans, services, .. } = process;
        let answers = services.waits.take_replies();
        let were_open = answers.iter().all(|(reply_to, _)| scans.open.remove(reply_to).is_some());
        for (reply_to, woken) in answers {
            self.reply_to_scan_client(host, reply_to, woken.map_or(ScanReply::Refused, ScanReply::Woken));
        }
        require(68, were_open, || format!("host {host} answers a long poll that is not pending"))
    }
}
