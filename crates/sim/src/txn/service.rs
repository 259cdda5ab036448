//! Simulates a node's side of transactions. The node proposes commands, and runs the lock queues and the resolver
//! beside the applier.

use super::calls::{OpenCall, Request, Response, Sender};
use super::cuts::PinnedViews;
use super::reads::ReadState;
use crate::history::Time;
use crate::host::{PendingRequest, Work};
use crate::invariants::CheckResult;
use crate::plan::{MILLISECOND, Plan, SECOND};
use crate::scan_clients::serving::WaitWork;
use crate::store::HostStore;
use crate::transport::Packet;
use crate::world::{Event, World};
use bytes::Bytes;
use scatter_core::applier::{Applier, ApplyOutput};
use scatter_core::codec::Decode;
use scatter_core::command::{CommandOutcome, Outcome};
use scatter_core::effects::Reply;
use scatter_core::group::GroupState;
use scatter_core::input::Input;
use scatter_core::node::Node;
use scatter_core::ring::{Key, Position};
use scatter_core::serving::{LockQueues, Resolver, Wake, WatchServer};
use scatter_core::store::map::MapView;
use scatter_core::time::{Instant, LogTime, nanos};
use scatter_core::txn::{MAX_LOCK_WAIT, TxnCommand, TxnOutcome};
use scatter_core::types::GroupId;
use scatter_core::watch::{Poll, Subscription};
use std::collections::BTreeMap;
use std::time::Duration;

/// The scan client index under which the long polls of transaction clients wait.
pub(crate) const POLLING_CLIENT: usize = usize::MAX;

/// The time after which a call of the resolver is given up.
const RESOLVER_TIMEOUT: Time = 2 * SECOND;

/// Transaction work for the applier. Requests are identified by their attempt numbers.
#[derive(Debug)]
pub enum TxnWork {
    /// Queue this `Prepare` behind the waiting requests.
    Admit(u64, Bytes),
    /// Make a read wait for this key.
    ParkRead(u64, Key),
    /// Report the result of the resolver's call with this token.
    Delivery(u64, Option<TxnOutcome>),
    /// Answer or park the poll of a watch.
    Watch(u64, Box<Poll>),
    /// Keep the changes of some keys.
    Subscribe(Subscription),
    /// Handle timeouts and lost leadership.
    Tick,
}

/// A request that a node has not answered yet.
#[derive(Debug)]
pub(super) struct OpenRequest {
    /// The sending endpoint.
    from: usize,
    pub(super) group: GroupId,
    pub(super) request: Request,
    /// The end of waiting for locks.
    wait_until: Instant,
    pub(super) read: ReadState,
}

/// The transaction state of one process.
#[derive(Debug)]
pub struct TxnService {
    pub(super) locks: LockQueues<u64>,
    resolver: Resolver,
    /// `None` in runs without watches, whose schedules its timer would change.
    pub(super) watches: Option<WatchServer<u64, MapView>>,
    pub(super) pinned: PinnedViews,
    pub(super) open: BTreeMap<u64, OpenRequest>,
    /// The log time of each group's last entry, and the time at which it was applied.
    clocks: BTreeMap<GroupId, (LogTime, Instant)>,
    /// The time of the next tick, if one is scheduled.
    timer: Option<Time>,
}

impl TxnService {
    pub(crate) fn new(applier: &mut Applier<HostStore>, plan: &Plan, now: Instant) -> Self {
        Self {
            locks: LockQueues::default(),
            resolver: Resolver::new(applier, now),
            watches: plan.coordination.map(|plan| WatchServer::new(applier, plan.watch_limits, now)),
            pinned: PinnedViews::default(),
            open: BTreeMap::new(),
            clocks: BTreeMap::new(),
            timer: None,
        }
    }

    /// Estimates a group's current log time, as a node does.
    pub(super) fn log_time(&self, group: GroupId, now: Instant) -> LogTime {
        self.clocks.get(&group).map_or(LogTime(0), |(time, at)| time.after_micros(nanos(now.since(*at)) / 1_000))
    }
}

fn leads(node: &Node, group: GroupId) -> bool {
    node.leadership(group).is_some_and(|(leader, _)| leader == Some(node.id()))
}

impl World {
    pub(crate) fn start_txn_service(&mut self, host: usize) -> CheckResult {
        self.txn.watches.history_lost_at = self.now;
        self.flush_txn_service(host)
    }

    pub(crate) fn on_txn_request(
        &mut self,
        from: usize,
        host: usize,
        attempt: u64,
        position: &Position,
        request: Request,
    ) -> CheckResult {
        self.note([52, host as u64, attempt], || format!("host {host} receives attempt {attempt}: {request:?}"));
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if let Request::CutPage(node, cursor, limits) = &request {
            let response = process.read_cut_page(*node, cursor, *limits)?;
            self.send(host, from, Packet::TxnResponse { attempt, response }, false);
            return Ok(());
        }
        let needs_leader = matches!(request, Request::Command(..) | Request::Part(_) | Request::Watch(_));
        let Some(group) = process.find_at(position).filter(|it| !needs_leader || leads(&process.node, *it)) else {
            self.send(host, from, Packet::TxnResponse { attempt, response: Response::Refused }, false);
            return Ok(());
        };
        let wait = if let Request::Command(_, wait) = &request { Duration::from_nanos(*wait) } else { MAX_LOCK_WAIT };
        let (wait_until, read) = (clock.after(wait), ReadState::default());
        process.txn.open.insert(attempt, OpenRequest { from, group, request: request.clone(), wait_until, read });
        let is_prepare = |it: &Bytes| matches!(TxnCommand::from_all(it.clone()), Ok(TxnCommand::Prepare { .. }));
        match request {
            Request::Command(command, _) if process.txn.locks.waiting() > 0 && is_prepare(&command) => {
                self.queue_work(host, Work::Txn(TxnWork::Admit(attempt, command)));
            }
            // Unlike a real node, propose even below the feature level, to test the state machine's own check.
            Request::Command(command, _) => return self.propose_attempt(host, group, attempt, command),
            Request::Poll(ask) => {
                self.queue_work(host, Work::Wait(WaitWork::Ask(group, ask, (POLLING_CLIENT, attempt))));
            }
            Request::Part(_) if !process.applier.state(group).is_some_and(GroupState::has_transactions) => {
                self.respond(host, attempt, Response::Txn(group, TxnOutcome::Unsupported));
            }
            Request::Watch(poll) if !poll.confirm => self.queue_work(host, Work::Txn(TxnWork::Watch(attempt, poll))),
            _ => return self.begin_txn_read(host, attempt),
        }
        Ok(())
    }

    fn propose_attempt(&mut self, host: usize, group: GroupId, attempt: u64, command: Bytes) -> CheckResult {
        let Some(request) = self.register_request(host, PendingRequest::Txn(attempt)) else { return Ok(()) };
        self.input(host, Input::Propose { request, group, command })
    }

    /// Answers an open request.
    pub(crate) fn respond(&mut self, host: usize, attempt: u64, response: Response) {
        if let Some(open) = self.hosts[host].process.as_mut().and_then(|process| process.txn.open.remove(&attempt)) {
            self.send(host, open.from, Packet::TxnResponse { attempt, response }, false);
        }
    }

    /// Handles a reply of the event loop.
    pub(crate) fn on_txn_reply(&mut self, host: usize, attempt: u64, reply: &Reply) {
        match reply {
            Reply::ReadNow { .. } => self.continue_without_lease(host, attempt),
            Reply::Refused(_) => self.respond(host, attempt, Response::Refused),
            _ => self.respond(host, attempt, Response::Lost),
        }
    }

    /// Answers an applied command, or makes it wait for its locks.
    pub(crate) fn on_txn_outcome(&mut self, host: usize, attempt: u64, outcome: CommandOutcome) -> CheckResult {
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Some(&OpenRequest { group, wait_until, .. }) = process.txn.open.get(&attempt) else { return Ok(()) };
        let response = match outcome {
            CommandOutcome::Blocked(command) => {
                process.txn.locks.park(&process.applier, group, &command, attempt, wait_until.since(clock), clock);
                return self.flush_txn_service(host);
            }
            CommandOutcome::Txn(outcome) => Response::Txn(group, outcome),
            CommandOutcome::Write(Outcome::NotOwner) => Response::Refused,
            CommandOutcome::Write(Outcome::Unknown) => Response::Lost,
            CommandOutcome::Cut(outcome) => Response::Cut(outcome),
            CommandOutcome::Write(Outcome::Malformed) => Response::Txn(group, TxnOutcome::Unsupported),
            CommandOutcome::Write(outcome) => Response::Write(outcome),
        };
        self.respond(host, attempt, response);
        Ok(())
    }

    /// Passes an output of the applier to the oracle, the lock queues and the resolver.
    pub(crate) fn on_txn_applied(&mut self, host: usize, output: &ApplyOutput) -> CheckResult {
        if !self.plan.has_transactions() {
            return Ok(());
        }
        self.observe_entries(host, output)?;
        self.observe_cut_commands(host, output)?;
        self.feed_watches(host, output)?;
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let states = output.entries.iter().filter_map(|entry| process.applier.state(entry.group));
        process.txn.clocks.extend(states.map(|state| (state.group, (state.log_time, clock))));
        process.txn.locks.on_applied(&process.applier, output, clock);
        if self.plan.has_integrity_level() {
            process.txn.resolver.set_fenced(process.node.fenced_count(), clock);
        }
        process.txn.resolver.on_applied(&process.applier, output, |group| leads(&process.node, group), clock);
        self.flush_txn_service(host)
    }

    pub(super) fn report_to_resolver(&mut self, host: usize, token: u64, response: Option<Response>) {
        let outcome = if let Some(Response::Txn(_, outcome)) = response { Some(outcome) } else { None };
        self.queue_work(host, Work::Txn(TxnWork::Delivery(token, outcome)));
    }

    pub(crate) fn on_txn_timer(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.txn.timer.take_if(|at| *at <= self.now).is_some() {
            self.queue_work(host, Work::Txn(TxnWork::Tick));
        }
    }

    pub(crate) fn run_txn_work(&mut self, host: usize, work: TxnWork) -> CheckResult {
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let (TxnService { locks, resolver, watches, open, .. }, applier) = (&mut process.txn, &mut process.applier);
        match work {
            TxnWork::Admit(attempt, command) => {
                let OpenRequest { group, wait_until, .. } = open[&attempt];
                locks.admit(applier, group, command, attempt, wait_until.since(clock), clock);
            }
            TxnWork::ParkRead(attempt, key) => {
                let OpenRequest { group, wait_until, .. } = open[&attempt];
                locks.park_read(applier, group, key, attempt, wait_until.since(clock), clock);
            }
            TxnWork::Delivery(token, outcome) => resolver.on_delivery(token, outcome, clock),
            TxnWork::Watch(attempt, poll) => {
                if let Some(server) = watches {
                    server.poll(applier, open[&attempt].group, *poll, attempt, clock);
                }
            }
            TxnWork::Subscribe(request) => watches.iter_mut().for_each(|it| it.subscribe(applier, &request, clock)),
            TxnWork::Tick => {
                let groups = open.values().map(|request| request.group);
                for group in groups.filter(|group| !leads(&process.node, *group)) {
                    locks.on_deposed(group);
                    watches.iter_mut().for_each(|server| server.on_deposed(applier, group, clock));
                }
                watches.iter_mut().for_each(|server| server.tick(applier, clock));
                locks.tick(applier, clock);
                resolver.tick(applier, |group| leads(&process.node, group), clock);
            }
        }
        self.flush_txn_service(host)
    }

    /// Sends the resolver's calls, continues the requests whose wait has ended, expires cuts, and sets the timer.
    pub(crate) fn flush_txn_service(&mut self, host: usize) -> CheckResult {
        self.answer_watches(host);
        let target = &mut self.hosts[host];
        let Some(process) = &mut target.process else { return Ok(()) };
        let (service, next_expiry) = (&mut process.txn, process.applier.expire_cuts(target.clock.instant(self.now)));
        let (epoch, calls, woken) = (target.epoch, service.resolver.take_calls(), service.locks.take_woken());
        let next_poll = service.watches.as_ref().and_then(WatchServer::deadline);
        let deadline =
            [service.locks.deadline(), service.resolver.deadline(), next_expiry, next_poll].into_iter().flatten().min();
        let due = deadline.map(|deadline| target.clock.when(deadline, self.now).max(self.now + MILLISECOND));
        if let Some(due) = due.filter(|due| service.timer.is_none_or(|timer| *due < timer)) {
            service.timer = Some(due);
            self.at(due, Event::TxnTimer(host, epoch));
        }
        for call in calls {
            let (delay, deadline) = (nanos(call.delay), self.now + RESOLVER_TIMEOUT);
            self.schedule_call(OpenCall::from_core(Sender::Resolver(host, epoch), call, deadline), delay);
        }
        for (group, attempt, wake) in woken {
            match wake {
                Wake::Propose(command) => self.propose_attempt(host, group, attempt, command)?,
                Wake::Read => self.continue_without_lease(host, attempt),
                Wake::Rejected => self.respond(host, attempt, Response::Txn(group, TxnOutcome::Blocked)),
            }
        }
        Ok(())
    }
}
