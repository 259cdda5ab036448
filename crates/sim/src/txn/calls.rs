//! Delivers the requests of clients and resolvers. Injects lost replies and late copies.

use super::TxnEvent;
use super::ranges::WatchRole;
use crate::history::Time;
use crate::invariants::CheckResult;
use crate::plan::{MILLISECOND, SECOND};
use crate::transport::Packet;
use crate::world::{Event, World};
use bytes::Bytes;
use scatter_core::command::Outcome;
use scatter_core::cut::{CutCursor, CutOutcome, CutScope, MissingView};
use scatter_core::group::ValueRead;
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ring::{Key, Position};
use scatter_core::scan::{Page, PageLimits, Scan};
use scatter_core::txn::{Call, ReadPart, TxnOutcome, TxnRequest};
use scatter_core::types::{GroupId, NodeId};
use scatter_core::wait::{Ask, Wakeup};
use scatter_core::watch::{Poll, PollReply};

/// The time after which an unanswered request is sent again. The earlier attempt may still be waiting for a lock.
const ATTEMPT_TIMEOUT: Time = 1_500 * MILLISECOND;

/// The maximum delay of a late copy.
pub(super) const MAX_LATENESS: Time = 4 * SECOND;

/// A request to a node.
#[derive(Clone, Debug)]
pub enum Request {
    /// Apply an encoded `Command`, `TxnCommand` or `CutCommand`, which may wait this long for locks.
    Command(Bytes, Time),
    /// Evaluate a part of a transaction.
    Part(ReadPart),
    /// Read a key linearizably.
    Get(Key),
    /// Read a key at any replica that can bound its staleness.
    BoundedGet(Key),
    /// Read a page of a scan.
    Page(Scan, PageLimits),
    /// Wait for a key to change.
    Poll(Ask),
    /// Read a page of a cut at this node.
    CutPage(NodeId, Option<CutScope>, CutCursor, PageLimits),
    /// Poll for a watch.
    Watch(Box<Poll>),
}

/// A node's reply.
#[derive(Clone, Debug)]
pub enum Response {
    /// The outcome of a transaction's request, with the group that returned it.
    Txn(GroupId, TxnOutcome),
    /// The outcome of a plain write.
    Write(Outcome),
    /// The value of a key. For a bounded read, the second field is a time at which the replica was up to date.
    Found(ValueRead, Option<Time>),
    /// A page of a scan or of a cut.
    Page(Page),
    /// The outcome of a cut command.
    Cut(Box<CutOutcome>),
    /// The node has no view for a page of a cut.
    Missing(MissingView),
    /// A long poll has ended. It has no wakeup if it was rejected.
    Woken(Option<Wakeup>),
    /// The reply to the poll of a watch.
    Watched(Box<PollReply>),
    /// The request was rejected and will never be applied.
    Refused,
    /// The node does not know whether the command will be applied.
    Lost,
}

/// The sender of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sender {
    Client(usize),
    CutClient(usize),
    /// The reader of a watch.
    Reader(usize),
    /// The follower of a continuous backup, and the segment that it watches.
    Follower(usize, usize),
    RangeClient(usize),
    /// A watch for the long polls of the range with this index.
    RangeWatch(usize, WatchRole),
    /// The holder of a session.
    Holder,
    /// A lock request, with the client that runs its transactions.
    Waiter(usize),
    /// A resolver, with its host and the epoch of its process.
    Resolver(usize, u64),
}

/// A request that is repeated until it has a result or its deadline passes.
#[derive(Debug)]
pub(super) struct OpenCall {
    pub(super) sender: Sender,
    /// `None` if the sender does not need the result.
    pub(super) token: Option<u64>,
    pub(super) position: Position,
    pub(super) request: Request,
    pub(super) deadline: Time,
    is_sent: bool,
    /// True if some attempt of this call has received neither a result nor a definite rejection.
    pub(super) in_doubt: bool,
}

impl OpenCall {
    pub(super) fn new(sender: Sender, position: Position, request: Request, deadline: Time) -> Self {
        Self { sender, token: Some(0), position, request, deadline, is_sent: false, in_doubt: false }
    }

    /// Returns the time for which a node may hold the call, beyond the usual timeout.
    pub(super) fn wait(&self) -> Time {
        match (&self.request, self.sender) {
            (Request::Watch(poll), _) => Time::from(poll.wait_ms) * MILLISECOND,
            (Request::Poll(ask), Sender::Waiter(_)) => Time::from(ask.patience_ms) * MILLISECOND,
            _ => 0,
        }
    }

    pub(super) fn from_core(sender: Sender, call: Call, deadline: Time) -> Self {
        let request = match call.request {
            TxnRequest::Command { command, wait_ms } => Request::Command(command, Time::from(wait_ms) * MILLISECOND),
            TxnRequest::Read { read } => Request::Part(read),
        };
        Self { token: call.token, ..Self::new(sender, call.key.position(), request, deadline) }
    }
}

impl World {
    /// Returns true with the given probability during the fault phase.
    pub(super) fn txn_fault(&mut self, permille: u32) -> bool {
        !self.nemesis.stopped && self.txn.random.permille(permille)
    }

    /// Stores a call under a new attempt number, sets its timer, and returns the number.
    pub(super) fn schedule_call(&mut self, call: OpenCall, delay: Time) -> u64 {
        self.txn.last_attempt += 1;
        let attempt = self.txn.last_attempt;
        self.at((self.now + delay).min(call.deadline), Event::Txn(TxnEvent::Call(attempt)));
        self.txn.calls.insert(attempt, call);
        attempt
    }

    pub(super) fn on_call_timer(&mut self, attempt: u64) -> CheckResult {
        let Some(mut call) = self.txn.calls.remove(&attempt) else { return Ok(()) };
        let from = match call.sender {
            Sender::Holder => self.hosts.len(),
            Sender::Client(client)
            | Sender::CutClient(client)
            | Sender::Reader(client)
            | Sender::Follower(client, _)
            | Sender::RangeClient(client)
            | Sender::RangeWatch(client, _)
            | Sender::Waiter(client) => self.hosts.len() + client % self.workload.clients(),
            Sender::Resolver(host, epoch) if self.hosts[host].epoch == epoch => host,
            Sender::Resolver(..) => return Ok(()),
        };
        call.in_doubt |= call.is_sent;
        if self.now >= call.deadline || self.is_withheld(&call.request) {
            return self.end_call(call, None);
        }
        let (position, request) = (call.position.clone(), call.request.clone());
        if matches!(request, Request::Command(..)) && self.txn_fault(self.plan.txn.late_permille) {
            let at = self.now + self.txn.random.spread(10 * MILLISECOND, MAX_LATENESS);
            self.at(at, Event::Txn(TxnEvent::LateCopy(position, Box::new(request))));
            call.in_doubt = true;
            if self.txn.random.permille(150) {
                return self.end_call(call, None);
            }
            self.retry_call(call, 10 * MILLISECOND);
            return Ok(());
        }
        let suits_follower = matches!(request, Request::Get(_) | Request::BoundedGet(_) | Request::Page(..));
        let host = match &request {
            Request::CutPage(node, ..) => self.directory[node],
            _ => self.pick_host(&position, if suits_follower { 500 } else { 50 }),
        };
        if self.hosts[host].is_online() {
            let timeout = ATTEMPT_TIMEOUT + call.wait();
            let attempt = self.schedule_call(OpenCall { is_sent: true, ..call }, timeout);
            self.send(from, host, Packet::TxnRequest { attempt, position, request }, false);
        } else {
            self.retry_call(call, 200 * MILLISECOND);
        }
        Ok(())
    }

    pub(super) fn send_late_copy(&mut self, position: Position, request: Request) {
        self.txn.last_attempt += 1;
        let (host, attempt) = (self.pick_host(&position, 0), self.txn.last_attempt);
        self.send(self.hosts.len(), host, Packet::TxnRequest { attempt, position, request }, false);
    }

    /// Returns a host that considers itself the leader of the group at `position`. With the given probability, returns
    /// a random host instead.
    fn pick_host(&mut self, position: &Position, any_permille: u32) -> usize {
        let (hosts, group) = (self.hosts.len(), self.server_of(position));
        let first = self.txn.random.index(hosts);
        let group = group.filter(|_| !self.txn.random.permille(any_permille));
        let mut all = (first..first + hosts).map(|host| host % hosts);
        group.and_then(|group| all.find(|host| self.believes_it_leads(*host, group))).unwrap_or(first)
    }

    pub(crate) fn on_txn_response(&mut self, attempt: u64, response: Response) -> CheckResult {
        let Some(mut call) = self.txn.calls.remove(&attempt) else { return Ok(()) };
        self.note([51, attempt, 0], || format!("{:?} receives for attempt {attempt}: {response:?}", call.sender));
        if matches!(response, Response::Refused | Response::Lost) {
            call.in_doubt |= matches!(response, Response::Lost);
            self.retry_call(call, 200 * MILLISECOND);
            return Ok(());
        }
        if matches!(response, Response::Txn(_, TxnOutcome::Prepared { .. })) {
            self.split_folder()?;
        }
        if !self.txn_fault(self.plan.txn.loss_permille) {
            return self.end_call(call, Some(response));
        }
        // Sometimes separate the anchor from the other keys before the `Commit` is repeated.
        if let Response::Txn(group, TxnOutcome::Decided { .. }) = response
            && self.groups().len() < self.plan.max_groups
            && self.txn.random.permille(300)
        {
            self.request_operation(group, AdminOperation::Split { at: call.position.clone() })?;
        }
        self.retry_call(OpenCall { in_doubt: true, ..call }, 2 * SECOND);
        Ok(())
    }

    fn retry_call(&mut self, call: OpenCall, max_delay: Time) {
        let delay = self.txn.random.spread(max_delay / 32, max_delay);
        self.schedule_call(OpenCall { is_sent: false, ..call }, delay);
    }

    fn end_call(&mut self, call: OpenCall, response: Option<Response>) -> CheckResult {
        match (call.sender, call.token) {
            (Sender::Client(client), Some(token)) => return self.on_call_ended(client, token, response, call.in_doubt),
            (Sender::CutClient(client), Some(_)) => return self.on_cut_call_ended(client, call.request, response),
            (Sender::Reader(reader), Some(token)) if let Request::Watch(poll) = &call.request => {
                return self.on_poll_ended(reader, token, poll, response);
            }
            (Sender::Follower(follower, segment), Some(token)) => {
                return self.on_follower_poll_ended(follower, segment, token, response);
            }
            (Sender::RangeClient(client), Some(token)) => {
                return self.on_range_call_ended(client, token as usize, response);
            }
            (Sender::RangeWatch(range, role), Some(token)) => {
                return self.on_range_poll_ended(range, role, token, response);
            }
            (Sender::Holder, Some(sent)) if let Request::Command(command, _) = &call.request => {
                return self.on_session_call_ended(sent, command.clone(), response);
            }
            (Sender::Waiter(client), Some(sent)) => self.on_waiter_call_ended(client, sent, response),
            (Sender::Resolver(host, epoch), Some(token)) if self.hosts[host].epoch == epoch => {
                self.report_to_resolver(host, token, response);
            }
            _ => {}
        }
        Ok(())
    }
}
