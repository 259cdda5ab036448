//! Clients that run one transaction, write or read at a time, and report the results to the oracle.

use super::TxnEvent;
use super::calls::{OpenCall, Request, Response, Sender};
use super::generator::Job;
use super::specification::{Rows, listed_rows};
use crate::history::Time;
use crate::invariants::{CheckResult, is_recorded, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Outcome};
use scatter_core::ring::{Key, KeyRange};
use scatter_core::scan::{Page, Scan};
use scatter_core::session::{Binding, Permit};
use scatter_core::time::{Instant, nanos};
use scatter_core::txn::{
    Contention, Coordinator, Delivery, INTENT_TIMEOUT, OpResult, RESPONSIVE_FOR, Routes, TxnFailure, TxnId, TxnOutcome,
};
use scatter_core::types::{ClientId, GroupId, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The longest timeout of an ordinary operation.
const MAX_TIMEOUT: Time = 8 * SECOND;

/// The timeout of clients that compete without think time. It lets an older client double its intent timeout until that
/// covers the wait for locks.
pub(super) const RIVAL_TIMEOUT: Time = 60 * SECOND;

/// The heat of a key that a client wrongly considers hot.
const MISLEADING_HEAT: usize = 32;

/// The next activity of a simulated client.
#[derive(Clone, Debug)]
pub(super) enum Script {
    Stop,
    /// Run random operations until the given time.
    Random(Time),
    /// Run the job until it has succeeded.
    Once(Job),
    /// Repeat the job without think time, and hold its locks for at least the given time.
    Repeat(Job, Time),
    /// Start the transaction, and die once it has locked keys.
    Abandon(Job),
    /// Let a scenario send the calls of the current transaction, and then stop.
    Hold,
}

#[derive(Default, Debug)]
struct RoutingCache {
    owners: BTreeMap<Key, GroupId>,
    /// The groups that have served this client.
    known: BTreeSet<GroupId>,
    /// The groups that have replied recently, with the time of the reply. `None` models a client of an older release,
    /// which assumes that all groups are available.
    responsive: Option<BTreeMap<GroupId, Time>>,
    /// The range of each group. It is empty in a run without spans, where `owners` has all keys.
    ranges: Vec<(KeyRange, GroupId)>,
    contention: Option<Arc<Contention>>,
}

impl RoutingCache {
    fn range_of(&self, key: &Key) -> Option<&(KeyRange, GroupId)> {
        self.ranges.iter().find(|(range, _)| range.contains(&key.position()))
    }
}

impl Routes for RoutingCache {
    fn owner(&self, key: &Key) -> Option<GroupId> {
        self.owners.get(key).copied().or_else(|| Some(self.range_of(key)?.1))
    }

    fn owner_end(&self, key: &Key) -> Option<Key> {
        self.range_of(key).filter(|(range, _)| !range.is_whole())?.0.end.key()
    }

    fn contention(&self) -> Option<Arc<Contention>> {
        self.contention.clone()
    }

    fn is_responsive(&self, key: &Key) -> bool {
        self.responsive.as_ref().is_none_or(|groups| self.owner(key).is_some_and(|group| groups.contains_key(&group)))
    }
}

#[derive(Debug)]
enum Task {
    /// A transaction, with the index of its invocation.
    Txn(Coordinator, usize),
    Write(TxnId),
    /// A read, with the time of its invocation.
    Read(Request, Time),
}

#[derive(Debug)]
pub(super) struct Client {
    script: Script,
    /// The number of operations that have succeeded under this script.
    pub(super) successes: u32,
    /// The number of attempts that were aborted because their intents had timed out.
    pub(super) aborts: u32,
    /// The duration of the slowest operation.
    pub(super) max_latency: Time,
    /// The client's lane, with its last sequence number and the highest revision that the client has seen.
    lane: TxnId,
    routes: RoutingCache,
    /// The permit that a lock request has obtained while it waited.
    pub(super) permit: Option<Permit>,
    /// The remaining TTL of the last row that a page or a transaction has returned.
    pub(super) last_ttl_ms: Option<u64>,
    task: Option<Task>,
    started_at: Time,
    deadline: Time,
}

impl Client {
    pub(super) const fn is_idle(&self) -> bool {
        self.task.is_none()
    }
}

impl World {
    /// Starts a new client, and returns its index.
    pub(super) fn add_txn_client(&mut self, script: Script) -> usize {
        let (client, lane, routes) = (self.txn.clients.len(), self.new_lane(), RoutingCache::default());
        self.txn.clients.push(Client {
            script,
            successes: 0,
            aborts: 0,
            max_latency: 0,
            lane,
            routes,
            permit: None,
            last_ttl_ms: None,
            task: None,
            started_at: 0,
            deadline: 0,
        });
        self.refresh_routes(client);
        self.at(self.now, Event::Txn(TxnEvent::Client(client)));
        client
    }

    /// Starts a transaction whose calls are held back. It needs no probe, and its revision is ahead of all groups.
    pub(super) fn add_held_client(&mut self, job: Job) {
        let (client, groups) = (self.add_txn_client(Script::Hold), self.groups());
        let highest = groups.iter().filter_map(|group| Some(self.observer.newest(*group)?.revision.0)).max();
        self.txn.clients[client].lane.revision = Version(highest.unwrap_or_default() + 60_000_000);
        self.txn.clients[client].routes.known.extend(groups);
        self.start_job(client, job);
    }

    pub(super) fn stop_txn_clients(&mut self) {
        self.txn.clients.iter_mut().for_each(|client| client.script = Script::Stop);
    }

    fn new_lane(&mut self) -> TxnId {
        TxnId { client_id: ClientId(self.txn.random.next().into()), lane: 0, sequence: 0, revision: Version(0) }
    }

    fn refresh_routes(&mut self, client: usize) {
        let owners = self.txn.keys.iter().filter_map(|key| Some((key.clone(), self.server_of(&key.position())?)));
        self.txn.clients[client].routes.owners = owners.collect();
        if self.plan.has_spans() {
            let range = |group| Some((self.observer.newest(group)?.range.clone(), group));
            let ranges = self.groups().into_iter().filter_map(range).collect();
            let Client { routes, script, .. } = &mut self.txn.clients[client];
            routes.ranges = ranges;
            // The scenarios that hold calls back rely on their order.
            if !matches!(script, Script::Hold) {
                routes.contention.get_or_insert_default();
            }
        }
    }

    /// Makes a client consider one random key hot. Clients then choose different anchors, also for one idempotency key.
    fn mislead(&mut self, client: usize) {
        let contention = Contention::default();
        contention.note_conflict(std::iter::repeat_n(self.txn.random.pick(&self.txn.keys), MISLEADING_HEAT));
        self.txn.clients[client].routes.contention = Some(Arc::new(contention));
    }

    pub(super) fn start_operation(&mut self, client: usize) {
        let job = match self.txn.clients[client].script.clone() {
            Script::Random(until) if self.now < until => self.draw_job(),
            Script::Once(job) | Script::Abandon(job) if self.txn.clients[client].successes == 0 => job,
            Script::Repeat(job, _) => job,
            _ => return,
        };
        if self.txn.random.permille(100) {
            self.refresh_routes(client);
        }
        if self.plan.has_spans() && self.txn_fault(300) {
            self.mislead(client);
        }
        self.start_job(client, job);
    }

    pub(super) fn start_job(&mut self, client: usize, job: Job) {
        self.note([53, client as u64, 0], || format!("Client({client}) starts {job:?}"));
        let timeout = if self.txn_fault(1_000) { self.txn.random.spread(SECOND, MAX_TIMEOUT) } else { MAX_TIMEOUT };
        let is_rival = matches!(self.txn.clients[client].script, Script::Repeat(_, 0));
        let timeout = if is_rival { self.txn.rival_timeout } else { timeout };
        let ahead = if self.txn_fault(self.plan.txn.ahead_permille) { self.txn.random.spread(1, 8_000) } else { 0 };
        let (deadline, state) = (self.now + timeout, &mut self.txn.clients[client]);
        self.txn.started += 1;
        state.lane.sequence += 1;
        (state.started_at, state.deadline) = (self.now, deadline);
        if !matches!(state.script, Script::Hold) {
            state.routes.responsive.get_or_insert_default().retain(|_, at| self.now - *at < nanos(RESPONSIVE_FOR));
        }
        let id = TxnId { revision: Version(state.lane.revision.0 + ahead * 1_000_000), ..state.lane };
        let (task, position, request) = match job {
            Job::Txn(transaction, original) => {
                let invocation = self.txn.oracle.invoke(transaction.clone(), original, self.now);
                let (key, timeout) = (original.map(|it| it.to_string().into()), Duration::from_nanos(timeout));
                let binding = Binding {
                    owner: self.txn.sessions.owner_for(&transaction),
                    permit: state.permit,
                    private_to: None,
                };
                let mut coordinator =
                    Coordinator::bound(transaction, key, binding, id, &state.routes, Instant(self.now), timeout)
                        .expect("generated transactions are valid");
                self.send_calls(client, &mut coordinator, invocation, 0);
                self.txn.clients[client].task = Some(Task::Txn(coordinator, invocation));
                return;
            }
            Job::Write(operation) => {
                let position = operation.keys()[0].position();
                let command = Command { lane: Some(id), idempotency: None, operation };
                (Task::Write(id), position, Request::Command(command.to_bytes(), timeout / 2))
            }
            Job::Read(position, request) => (Task::Read(request.clone(), self.now), position, request),
        };
        state.task = Some(task);
        self.schedule_call(OpenCall::new(Sender::Client(client), position, request, deadline), 0);
    }

    fn send_calls(&mut self, client: usize, coordinator: &mut Coordinator, invocation: usize, hold: Time) {
        self.txn.oracle.attempts.insert(coordinator.id(), invocation);
        self.txn.clients[client].lane.sequence = coordinator.id().sequence;
        for call in coordinator.take_calls() {
            let mut delay = nanos(call.delay) + self.txn.random.between(hold, 2 * hold);
            if self.txn_fault(self.plan.txn.pause_permille) {
                delay += self.txn.random.spread(50 * MILLISECOND, 3 * SECOND);
            }
            // Spread out the reads of a round, so that the token can move between them.
            let is_read_only = self.txn.oracle.invocations[invocation].transaction.is_read_only();
            if self.plan.txn.moves_token && is_read_only && self.txn_fault(500) {
                delay += self.txn.random.below(300 * MILLISECOND);
            }
            let deadline = call.token.map_or(self.now + nanos(INTENT_TIMEOUT), |_| self.txn.clients[client].deadline);
            let call = OpenCall::from_core(Sender::Client(client), call, deadline);
            if matches!(self.txn.clients[client].script, Script::Hold) {
                self.txn.held.push(call);
            } else {
                self.schedule_call(call, delay);
            }
        }
    }

    /// Handles the result of a client's call. `None` means that the client gave up.
    pub(super) fn on_call_ended(
        &mut self,
        client: usize,
        token: u64,
        response: Option<Response>,
        in_doubt: bool,
    ) -> CheckResult {
        let Some(task) = self.txn.clients[client].task.take() else { return Ok(()) };
        response.iter().for_each(|response| self.learn_from(client, response));
        let has_succeeded = match (task, response) {
            (Task::Txn(coordinator, invocation), response) => {
                let outcome = if let Some(Response::Txn(_, outcome)) = response { Some(outcome) } else { None };
                return self.coordinate(client, coordinator, invocation, token, Delivery { outcome, in_doubt });
            }
            (Task::Write(id), Some(Response::Write(outcome))) if is_recorded(&outcome) => {
                self.txn.oracle.check_write_ending(id, Some(&outcome))?;
                true
            }
            (Task::Write(id), _) if !in_doubt => {
                self.txn.oracle.check_write_ending(id, None)?;
                false
            }
            (Task::Read(Request::Get(key) | Request::BoundedGet(key), since), Some(Response::Found(found, fresh))) => {
                let found = found.0.as_ref().map(|it| (it.version, &it.value, &found.1));
                let matches =
                    |rows: &Rows| rows.get(&key).map(|row| (row.version, &row.value, &row.attributes)) == found;
                self.txn.oracle.check_read(fresh.unwrap_or(since), matches, || format!("{key:?} = {found:?}"))?;
                true
            }
            (Task::Read(Request::Page(scan, limits), since), Some(Response::Page(page))) => {
                self.check_txn_page(&scan, &page, since)?;
                page.rows.iter().for_each(|row| self.txn.clients[client].last_ttl_ms = row.ttl_ms);
                if let Some(rest) = page.rest {
                    self.continue_with(client, Job::Read(rest.edge(), Request::Page(rest, limits)));
                    return Ok(());
                }
                true
            }
            (Task::Read(Request::Poll(ask), _), Some(Response::Woken(_))) => {
                self.continue_with(client, Job::Read(ask.key.position(), Request::Get(ask.key)));
                return Ok(());
            }
            _ => false,
        };
        self.end_operation(client, has_succeeded);
        Ok(())
    }

    fn coordinate(
        &mut self,
        client: usize,
        mut coordinator: Coordinator,
        invocation: usize,
        token: u64,
        delivery: Delivery,
    ) -> CheckResult {
        let (abandons, hold) = match (&self.txn.clients[client].script, &delivery.outcome) {
            (Script::Abandon(_), Some(TxnOutcome::Prepared { .. })) => (true, 0),
            (Script::Repeat(_, hold), Some(TxnOutcome::Prepared { .. })) => (false, *hold),
            _ => (false, 0),
        };
        if abandons || self.txn_fault(self.plan.txn.pause_permille / 4) {
            self.note([54, client as u64, 0], || format!("Client({client}) dies"));
            self.txn.clients[client].lane = self.new_lane();
            self.txn.clients[client].routes = RoutingCache::default();
            self.end_operation(client, abandons);
            self.on_lock_attempt_ended(client, &Err(TxnFailure::Unknown));
            return Ok(());
        }
        self.txn.clients[client].aborts += u32::from(delivery.outcome == Some(TxnOutcome::Aborted));
        let ending = coordinator.on_delivery(token, delivery, Instant(self.now));
        self.send_calls(client, &mut coordinator, invocation, hold);
        let Some(ending) = ending else {
            self.txn.clients[client].task = Some(Task::Txn(coordinator, invocation));
            return Ok(());
        };
        self.note([54, client as u64, 1], || format!("Client({client}) ends with {ending:?}"));
        if let Some(OpResult::Got { row: Some(row) }) = ending.as_ref().ok().and_then(|it| it.results.last()) {
            self.txn.clients[client].last_ttl_ms = row.ttl_ms;
        }
        self.end_operation(client, ending.is_ok());
        self.on_lock_attempt_ended(client, &ending);
        self.txn.oracle.check_ending(invocation, ending)
    }

    /// Updates a client's revision and routing cache.
    fn learn_from(&mut self, client: usize, response: &Response) {
        let state = &mut self.txn.clients[client];
        state.lane.revision = match response {
            Response::Write(Outcome::Forgotten { stamp } | Outcome::StampAhead { stamp })
            | Response::Txn(_, TxnOutcome::Stale { revision: stamp }) => *stamp,
            Response::Write(Outcome::Written { version, .. }) => state.lane.revision.max(*version),
            Response::Txn(_, TxnOutcome::Decided { verdict }) => state.lane.revision.max(verdict.version),
            _ => state.lane.revision,
        };
        if let Response::Txn(group, outcome) = response
            && !matches!(outcome, TxnOutcome::Unsupported | TxnOutcome::Blocked)
        {
            state.routes.responsive.iter_mut().for_each(|groups| _ = groups.insert(*group, self.now));
            if state.routes.known.insert(*group) {
                self.refresh_routes(client);
            }
        }
    }

    /// I67: a page advances its scan. I79: it shows its whole range at one moment.
    fn check_txn_page(&self, scan: &Scan, page: &Page, since: Time) -> CheckResult {
        require(67, page.rest.as_ref() != Some(scan), || format!("a page does not advance {scan:?}"))?;
        let mut listed: Vec<_> = listed_rows(&page.rows).filter(|(key, _)| self.txn.keys.contains(key)).collect();
        if scan.is_reverse() {
            listed.reverse();
        }
        let is_covered = |key: &&Key| scan.contains(key) && !page.rest.as_ref().is_some_and(|rest| rest.contains(key));
        let matches = |rows: &Rows| {
            let covered = self.txn.keys.iter().filter(is_covered);
            covered.filter_map(|key| Some((key.clone(), rows.get(key)?.clone()))).eq(listed.iter().cloned())
        };
        self.txn.oracle.check_read(since, matches, || format!("{listed:?} for {scan:?}, leaving {:?}", page.rest))
    }

    fn continue_with(&mut self, client: usize, job: Job) {
        self.txn.answered += 1;
        self.start_job(client, job);
    }

    fn end_operation(&mut self, client: usize, has_succeeded: bool) {
        self.txn.calls.retain(|_, call| call.sender != Sender::Client(client) || call.token.is_none());
        self.txn.answered += usize::from(has_succeeded);
        let state = &mut self.txn.clients[client];
        state.successes += u32::from(has_succeeded);
        state.max_latency = state.max_latency.max(self.now - state.started_at);
        let thinks = matches!(state.script, Script::Random(_)) || !has_succeeded;
        let pause = if thinks { self.txn.random.below(self.plan.txn.think_time) } else { 0 };
        self.at(self.now + pause, Event::Txn(TxnEvent::Client(client)));
    }
}
