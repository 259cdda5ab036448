//! Simulates a node's side of transactions. The node proposes commands, and runs the lock queues and the resolver
//! beside the applier.

use super::calls::{OpenCall, Request, Response, Sender};
use super::cuts::PinnedViews;
use super::reads::ReadState;
use crate::history::Time;
use crate::host::{PendingRequest, Process, Work, leads};
use crate::invariants::{CheckResult, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::scan_clients::serving::WaitWork;
use crate::transport::Packet;
use crate::world::{Event, World};
use bytes::Bytes;
use scatter_core::applier::ApplyOutput;
use scatter_core::codec::Decode;
use scatter_core::command::{CommandOutcome, Outcome};
use scatter_core::effects::{Refused, Reply};
use scatter_core::ring::{Key, Position};
use scatter_core::serving::{ReadBasis, Wake};
use scatter_core::time::{Instant, LogTime, nanos};
use scatter_core::txn::{MAX_LOCK_WAIT, TxnCommand, TxnOutcome};
use scatter_core::types::{FeatureLevel, GroupId};
use scatter_core::watch::{Poll, Subscription};
use std::collections::BTreeMap;
use std::time::Duration;

/// The scan client index under which the long polls of transaction clients wait.
pub(crate) const POLLING_CLIENT: usize = usize::MAX;

/// The time after which a call of the resolver is given up.
const RESOLVER_TIMEOUT: Time = 2 * SECOND;

/// The interval at which a host with open long polls checks for lost leadership.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(25);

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
    /// True if the sender's connection has broken.
    pub(super) is_abandoned: bool,
}

/// The transaction state of one process.
#[derive(Default, Debug)]
pub struct TxnService {
    pub(super) pinned: PinnedViews,
    pub(super) open: BTreeMap<u64, OpenRequest>,
    /// The log time of each group's last entry, and the time at which it was applied.
    clocks: BTreeMap<GroupId, (LogTime, Instant)>,
    /// The time of the next tick, if one is scheduled.
    timer: Option<Time>,
}

impl TxnService {
    /// Estimates a group's current log time, as a node does.
    pub(super) fn log_time(&self, group: GroupId, now: Instant) -> LogTime {
        self.clocks.get(&group).map_or(LogTime(0), |(time, at)| time.after_micros(nanos(now.since(*at)) / 1_000))
    }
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
        if let Request::CutPage(node, scope, cursor, limits) = &request {
            let response = process.read_cut_page(*node, scope.as_ref(), cursor, *limits)?;
            self.send(host, from, Packet::TxnResponse { attempt, response }, false);
            return Ok(());
        }
        let needs_leader = matches!(request, Request::Command(..) | Request::Part(_) | Request::Watch(_));
        let Some(group) =
            process.find_at(position).filter(|it| !needs_leader || leads(&process.node, &process.applier, *it))
        else {
            self.send(host, from, Packet::TxnResponse { attempt, response: Response::Refused }, false);
            return Ok(());
        };
        let wait = if let Request::Command(_, wait) = &request { Duration::from_nanos(*wait) } else { MAX_LOCK_WAIT };
        let (wait_until, read) = (clock.after(wait), ReadState::default());
        let open = OpenRequest { from, group, request: request.clone(), wait_until, read, is_abandoned: false };
        process.txn.open.insert(attempt, open);
        let decoded = if let Request::Command(it, _) = &request { TxnCommand::from_all(it.clone()).ok() } else { None };
        let is_old = process.applier.state(group).is_some_and(|state| state.feature_level < FeatureLevel::HISTORY);
        let prepare = decoded.as_ref().and_then(TxnCommand::prepare);
        let must_queue = prepare.is_some_and(|it| it.part.has_ranges() || process.services.locks.waiting() > 0);
        match request {
            Request::Command(..) if is_old && decoded.as_ref().is_some_and(TxnCommand::claims_or_has_ranges) => {
                self.txn.counts.count("claims and ranges below their level", 1);
                self.respond(host, attempt, Response::Txn(group, TxnOutcome::Unsupported));
            }
            Request::Command(command, _) if must_queue => {
                self.queue_work(host, Work::Txn(TxnWork::Admit(attempt, command)));
            }
            Request::Command(command, _) => return self.propose_attempt(host, group, attempt, command),
            Request::Poll(ask) => {
                self.queue_work(host, Work::Wait(WaitWork::Ask(group, ask, (POLLING_CLIENT, attempt))));
            }
            Request::Watch(poll) if !poll.confirm => self.queue_work(host, Work::Txn(TxnWork::Watch(attempt, poll))),
            _ => return self.begin_txn_read(host, attempt),
        }
        Ok(())
    }

    fn propose_attempt(&mut self, host: usize, group: GroupId, attempt: u64, command: Bytes) -> CheckResult {
        let Some(request) = self.register_request(host, PendingRequest::Txn(attempt)) else { return Ok(()) };
        self.admit(host, request, group, command)
    }

    /// Answers an open request.
    pub(crate) fn respond(&mut self, host: usize, attempt: u64, response: Response) {
        if let Some(open) = self.hosts[host].process.as_mut().and_then(|process| process.txn.open.remove(&attempt)) {
            let response = if open.is_abandoned { Response::Lost } else { response };
            self.send(host, open.from, Packet::TxnResponse { attempt, response }, false);
        }
    }

    /// Handles a reply of the event loop.
    pub(crate) fn on_txn_reply(&mut self, host: usize, attempt: u64, reply: &Reply) {
        if *reply == Reply::Refused(Refused::Overloaded) {
            self.txn.counts.count("commands refused by admission control", 1);
        }
        match reply {
            Reply::ReadNow { .. } => self.continue_read(host, attempt, ReadBasis::Confirmed),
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
                process.services.locks.park(&process.applier, group, &command, attempt, wait_until.since(clock), clock);
                return self.flush_txn_service(host);
            }
            CommandOutcome::Txn(outcome) => Response::Txn(group, outcome),
            CommandOutcome::Write(Outcome::NotOwner) | CommandOutcome::IdempotencyFull => Response::Refused,
            CommandOutcome::Write(Outcome::Unknown) => Response::Lost,
            CommandOutcome::Cut(outcome) => Response::Cut(outcome),
            CommandOutcome::Write(Outcome::Malformed) => Response::Txn(group, TxnOutcome::Unsupported),
            CommandOutcome::Write(outcome) => Response::Write(outcome),
        };
        self.respond(host, attempt, response);
        Ok(())
    }

    /// Passes an output of the applier to the services and the oracle.
    pub(crate) fn serve_applied(&mut self, host: usize, output: &ApplyOutput) -> CheckResult {
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(Process { node, applier, services, txn, .. }) = &mut self.hosts[host].process else { return Ok(()) };
        services.resolver.set_fenced(node.fenced_count(), clock);
        services.on_applied(applier, output, |applier, group| leads(node, applier, group), clock);
        services.feed_watches(applier, output, clock);
        if !self.plan.has_transactions() {
            return self.flush_txn_service(host);
        }
        let states = output.entries.iter().filter_map(|entry| applier.state(entry.group));
        txn.clocks.extend(states.map(|state| (state.group, (state.log_time, clock))));
        self.observe_entries(host, output)?;
        self.observe_cut_commands(host, output)?;
        self.observe_feeds(host, output)?;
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
        let Process { node, applier, services, scans, txn: TxnService { open, .. }, .. } = process;
        match work {
            TxnWork::Admit(attempt, command) => {
                let OpenRequest { group, wait_until, .. } = open[&attempt];
                services.locks.admit(applier, group, command, attempt, wait_until.since(clock), clock);
            }
            TxnWork::ParkRead(attempt, key) => {
                let OpenRequest { group, wait_until, .. } = open[&attempt];
                services.locks.park_read(applier, group, key, attempt, wait_until.since(clock), clock);
            }
            TxnWork::Delivery(token, outcome) => services.resolver.on_delivery(token, outcome, clock),
            TxnWork::Watch(attempt, poll) => {
                services.watches.poll(applier, open[&attempt].group, *poll, attempt, clock)
            }
            TxnWork::Subscribe(request) => services.watches.subscribe(applier, &request, clock),
            TxnWork::Tick => {
                let groups = open.values().map(|request| request.group).chain(scans.polled_groups());
                for group in Vec::from_iter(groups.filter(|group| !leads(node, applier, *group))) {
                    services.on_deposed(applier, group, clock);
                }
                services.tick(applier, |applier, group| leads(node, applier, group), clock);
                self.wake_waiters(host)?;
                self.check_waiters_lead(host)?;
            }
        }
        self.flush_txn_service(host)
    }

    /// I68: after a tick, no long poll waits on a host that does not lead its group.
    fn check_waiters_lead(&self, host: usize) -> CheckResult {
        let mut groups = self.hosts[host].process.iter().flat_map(|process| process.scans.polled_groups());
        let kept = groups.find(|group| !self.believes_it_leads(host, *group));
        require(68, kept.is_none(), || format!("host {host} keeps waiters of {kept:?}, which it does not lead"))
    }

    /// Sends the resolver's calls, continues the requests whose wait has ended, expires cuts, and sets the timer.
    /// I83: the lock queues propose no command whose sender has disconnected.
    pub(crate) fn flush_txn_service(&mut self, host: usize) -> CheckResult {
        self.answer_watches(host);
        self.wake_waiters(host)?;
        let target = &mut self.hosts[host];
        let Some(process) = &mut target.process else { return Ok(()) };
        let (Process { applier, services, txn: service, .. }, clock) = (process, target.clock.instant(self.now));
        let is_abandoned = |attempt: &u64| service.open.get(attempt).is_some_and(|open| open.is_abandoned);
        let woken = services.take_woken(applier, is_abandoned, || clock);
        let wasted = woken.iter().find(|(_, attempt, wake)| matches!(wake, Wake::Propose(_)) && is_abandoned(attempt));
        require(83, wasted.is_none(), || format!("host {host} gives its turn to an abandoned request: {wasted:?}"))?;
        let (epoch, calls) = (target.epoch, services.resolver.take_calls());
        let leader_check = (!services.waits.is_empty()).then(|| clock.after(LEADER_CHECK_INTERVAL));
        let deadline = [services.deadline(), applier.expire_cuts(clock), leader_check].into_iter().flatten().min();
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
                Wake::Read => self.continue_read(host, attempt, ReadBasis::Confirmed),
                Wake::Rejected => self.respond(host, attempt, Response::Txn(group, TxnOutcome::Blocked)),
            }
        }
        Ok(())
    }
}
