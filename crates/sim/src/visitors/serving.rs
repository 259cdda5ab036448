//! The node's side of scans and long polls. Pages are read outside the event loop, and the applier owns the wait
//! queues.

use super::{Heard, Question};
use crate::history::Time;
use crate::host::{Asked, Served, Work};
use crate::invariants::{Checked, require};
use crate::plan::{MICROSECOND, MILLISECOND, SECOND};
use crate::transport::Packet;
use crate::world::{Event, World};
use scatter_core::applier::Done;
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation};
use scatter_core::effects::Reply;
use scatter_core::group::read_gate::Glance;
use scatter_core::group::read_page;
use scatter_core::input::Input;
use scatter_core::ring::Key;
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::store::Store;
use scatter_core::time::LogTime;
use scatter_core::types::GroupId;
use scatter_core::wait::{Ask, Until, Waits};
use std::collections::BTreeMap;

/// The interval at which a host with waiters checks timeouts and leadership.
const TICK: Time = 25 * MILLISECOND;

/// A scan client's index and attempt number.
pub type Caller = (usize, u64);

/// Long poll work for the applier.
#[derive(Debug)]
pub enum WaitWork {
    /// Register a long poll with a group.
    Ask(GroupId, Ask, Caller),
    /// Remove this waiter from the wait queue.
    Leave(u64),
}

/// A page read in progress. It may be descheduled between its admission and the read.
#[derive(Debug)]
struct Paging {
    caller: Caller,
    group: GroupId,
    scan: Scan,
    limits: PageLimits,
    allowed: Option<(Served, Glance)>,
}

/// The scan pages and long polls in progress in one process.
#[derive(Default, Debug)]
pub struct Visits {
    /// The wait queues.
    pub waits: Waits<Caller>,
    /// The unanswered long polls, tracked independently in order to check `waits`.
    open: BTreeMap<Caller, (GroupId, Key, Until)>,
    is_ticking: bool,
    pages: BTreeMap<u64, Paging>,
    next_page: u64,
}

impl World {
    /// Handles a scan client's request at a node.
    pub(crate) fn on_visit(&mut self, host: usize, caller: Caller, question: Question) -> Checked {
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let group = match &question {
            Question::Page(scan, _) => process.find_at(&scan.edge()),
            Question::Wait(Ask { key, .. }) | Question::Lock(key) => process.find(key),
            Question::Leave(_) => None,
        };
        match (question, group) {
            (Question::Leave(waiter), _) => self.queue_work(host, Work::Wait(WaitWork::Leave(waiter))),
            (_, None) => self.tell_visitor(host, caller, Heard::Refused),
            (Question::Wait(ask), Some(group)) => self.queue_work(host, Work::Wait(WaitWork::Ask(group, ask, caller))),
            (Question::Lock(key), Some(group)) => {
                let (value, condition) = (vec![caller.0 as u8; 2].into(), Condition::Absent);
                let operation = Operation::Put { key, value, ttl_ms: None, condition };
                let command = Command { lane: None, idempotency: None, operation }.to_bytes();
                let Some(request) = self.ask(host, Asked::Lock(caller)) else { return Ok(()) };
                return self.input(host, Input::Propose { request, group, command });
            }
            (Question::Page(scan, limits), Some(group)) => {
                let served = process.served.get(&group);
                let allowed = served.and_then(|served| Some((served.clone(), served.word.admit(|| clock)?)));
                let (number, is_leased) = (process.visits.next_page, allowed.is_some());
                process.visits.next_page += 1;
                process.visits.pages.insert(number, Paging { caller, group, scan, limits, allowed });
                if is_leased {
                    self.read_page_later(host, number);
                } else if let Some(request) = self.ask(host, Asked::Page { page: number, since: self.now }) {
                    return self.input(host, self.plan.reads.input(request, group));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn tell_visitor(&mut self, host: usize, (visitor, attempt): Caller, heard: Heard) {
        self.send(host, self.hosts.len(), Packet::Visited { visitor, attempt, heard }, false);
    }

    /// Handles the event loop's confirmation or rejection of a page read.
    pub(crate) fn page_answered(&mut self, host: usize, number: u64, reply: &Reply) {
        let Some(process) = &mut self.hosts[host].process else { return };
        let Some(paging) = process.visits.pages.get_mut(&number) else { return };
        let served = process.served.get(&paging.group).filter(|_| matches!(reply, Reply::ReadNow { .. }));
        paging.allowed = served.and_then(|served| Some((served.clone(), served.word.glance_at_rest()?)));
        self.read_page_later(host, number);
    }

    fn read_page_later(&mut self, host: usize, number: u64) {
        let pause = if self.random.permille(100) { self.random.spread(MICROSECOND, SECOND) } else { 0 };
        self.at(self.now + pause, Event::Page(host, self.hosts[host].epoch, number));
    }

    /// Rechecks the data location, reads the page, and then revalidates the read gate.
    pub(crate) fn read_page(&mut self, host: usize, number: u64) -> Checked {
        let view = self.hosts[host].disk.store.view();
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Some(Paging { caller, group, scan, limits, allowed }) = process.visits.pages.remove(&number) else {
            return Ok(());
        };
        let is_current = |served: &Served| process.served.get(&group).is_some_and(|it| it.tablets == served.tablets);
        let mut heard = Heard::Refused;
        if let Some((served, glance)) = allowed.filter(|(served, _)| is_current(served)) {
            let page = read_page(&view, &served.tablets, &scan, limits, LogTime(0));
            require(21, page.is_ok(), || format!("host {host} cannot read a page: {page:?}"))?;
            heard = page.ok().flatten().filter(|_| served.word.confirms(glance)).map_or(heard, Heard::Page);
        }
        self.tell_visitor(host, caller, heard);
        Ok(())
    }

    /// Registers or cancels a long poll in the applier.
    pub(crate) fn wait_at_stage(&mut self, host: usize, work: WaitWork) -> Checked {
        let clocks = self.hosts[host].clock.now(self.now);
        let leads = matches!(&work, WaitWork::Ask(group, ..) if self.believes_it_leads(host, *group));
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        match work {
            WaitWork::Leave(waiter) => process.visits.waits.leave(waiter, clocks.instant),
            WaitWork::Ask(_, _, caller) if !leads => self.tell_visitor(host, caller, Heard::Refused),
            WaitWork::Ask(group, ask, caller) => {
                process.visits.open.insert(caller, (group, ask.key.clone(), ask.until.clone()));
                process.visits.waits.ask(&process.stage, group, ask, caller, clocks);
            }
        }
        self.wake_waiters(host)
    }

    fn believes_it_leads(&self, host: usize, group: GroupId) -> bool {
        let node = self.hosts[host].process.as_ref().map(|process| &process.node);
        node.is_some_and(|node| node.leadership(group).is_some_and(|(leader, _)| leader == Some(node.id())))
    }

    /// Wakes the long polls affected by the applier's results.
    ///
    /// # Errors
    /// I68: a poll keeps waiting although its key has changed.
    pub(crate) fn show_waiters(&mut self, host: usize, done: &Done) -> Checked {
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = self.hosts[host].process.as_mut().filter(|it| !it.visits.waits.is_empty()) else {
            return Ok(());
        };
        process.visits.waits.on_done(&process.stage, done, clock);
        self.wake_waiters(host)?;
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        for (group, key, until) in process.visits.open.values().filter(|it| matches!(it.2, Until::Differs { .. })) {
            let current = process.stage.read(*group, key).map(|found| found.map(|found| found.version));
            let is_late = current.is_ok_and(|current| until.is_met(current));
            require(68, !is_late, || format!("host {host} does not wake a poll of {key:?} although {until:?} holds"))?;
        }
        Ok(())
    }

    /// Ends the long polls that have timed out or whose group has a new leader.
    ///
    /// # Errors
    /// I68: a poll keeps waiting on a host that does not lead its group.
    pub(crate) fn tick_waiters(&mut self, host: usize) -> Checked {
        let clock = self.hosts[host].clock.instant(self.now);
        let deposed = |world: &Self| -> Vec<GroupId> {
            let open = world.hosts[host].process.iter().flat_map(|process| process.visits.open.values());
            open.map(|(group, ..)| *group).filter(|group| !world.believes_it_leads(host, *group)).collect()
        };
        let groups = deposed(self);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        process.visits.is_ticking = false;
        groups.into_iter().for_each(|group| process.visits.waits.on_deposed(group));
        process.visits.waits.tick(clock);
        self.wake_waiters(host)?;
        let kept = deposed(self);
        require(68, kept.is_empty(), || format!("host {host} keeps waiters of {kept:?}, which it does not lead"))
    }

    /// Sends the replies of finished long polls.
    ///
    /// # Errors
    /// I68: a poll is answered twice.
    fn wake_waiters(&mut self, host: usize) -> Checked {
        let epoch = self.hosts[host].epoch;
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let visits = &mut process.visits;
        let answers = visits.waits.take_answers();
        let were_open = answers.iter().all(|(caller, _)| visits.open.remove(caller).is_some());
        if !visits.waits.is_empty() && !std::mem::replace(&mut visits.is_ticking, true) {
            self.at(self.now + TICK, Event::Waiters(host, epoch));
        }
        for (caller, woken) in answers {
            self.tell_visitor(host, caller, woken.map_or(Heard::Refused, Heard::Woken));
        }
        require(68, were_open, || format!("host {host} answers a long poll that is not pending"))
    }
}
