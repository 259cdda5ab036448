//! Clients that each take one cut or run one sweep.

use super::reader::Reader;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation};
use crate::plan::{MILLISECOND, SECOND};
use crate::txn::TxnEvent;
use crate::txn::calls::{OpenCall, Request, Response, Sender};
use crate::txn::phases::{OVERTIME, TIMEOUT};
use crate::txn::specification::Rows;
use crate::world::{Event, World};
use scatter_core::codec::{Decode, Encode};
use scatter_core::cut::{
    Cut, CutAction, CutCall, CutCommand, CutCoordinator, CutFailure, CutKind, CutProtocol, CutScope, MAX_HOLD, Sweep,
};
use scatter_core::ring::Position;
use scatter_core::scan::Scan;
use scatter_core::time::nanos;
use scatter_core::types::Version;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The timeout of sweeps and of clean-up commands.
const SWEEP_TIMEOUT: Time = 3 * SECOND;

/// The users that take range cuts. Each has its own account.
pub(super) const USERS: [u64; 2] = [1, 2];

/// The calls that wait until a scenario releases them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Delayed {
    Hold(Position),
    Pin(Position),
    Pages,
}

/// The behaviour of a client that takes a cut.
#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) kind: CutKind,
    pub(super) scope: Option<CutScope>,
    pub(super) hold: Time,
    pub(super) ttl: Time,
    /// The time after which the client gives up taking the cut, or reading one page.
    pub(super) timeout: Time,
    /// The maximum think time before a page.
    pub(super) think_time: Time,
    /// True if the client neither renews nor frees the cut.
    pub(super) abandons: bool,
    pub(super) delayed: Option<Delayed>,
}

impl Default for Script {
    fn default() -> Self {
        let hold = nanos(MAX_HOLD);
        Self {
            kind: CutKind::Plain,
            scope: None,
            hold,
            ttl: 20 * SECOND,
            timeout: TIMEOUT,
            think_time: 0,
            abandons: false,
            delayed: None,
        }
    }
}

#[derive(Default, Debug)]
pub(super) enum Task {
    /// Taking a cut, with the oracle's moment at the request.
    Take(CutCoordinator, usize),
    Read(Reader),
    Sweep(Sweep),
    Succeeded,
    #[default]
    Failed,
}

/// A mark that a client has taken.
#[derive(Debug)]
pub(super) struct Mark {
    pub(super) version: Version,
    /// The oracle's moments between the request and the reply.
    pub(super) moments: RangeInclusive<usize>,
    /// The rows of a marked cut, once they have been read.
    pub(super) rows: Rows,
}

#[derive(Debug)]
pub(super) struct Client {
    pub(super) script: Script,
    pub(super) task: Task,
    pub(super) mark: Option<Mark>,
    /// The calls that the script has delayed.
    pub(super) held: Vec<OpenCall>,
    deadline: Time,
}

impl Client {
    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.task, Task::Succeeded | Task::Failed)
    }
}

impl World {
    /// Starts a random client, and schedules the next one.
    pub(crate) fn start_cut_clients(&mut self) {
        if !self.plan.has_cuts() || self.now >= self.plan.duration + OVERTIME {
            return;
        }
        let next = self.now + self.txn.random.below(3 * SECOND / 2);
        self.at(next, Event::Txn(TxnEvent::CutClient));
        let random = &mut self.txn.random;
        if random.permille(120) {
            self.raise_floor();
            return;
        }
        let holds = [MILLISECOND, random.spread(10 * MILLISECOND, nanos(MAX_HOLD)), 100 * MILLISECOND];
        let script = Script {
            kind: CutKind::Plain,
            scope: None,
            hold: *random.pick(&holds),
            ttl: random.spread(SECOND, 5 * SECOND),
            timeout: random.between(SECOND, 4 * SECOND),
            think_time: random.spread(10 * MILLISECOND, 700 * MILLISECOND),
            abandons: random.permille(150),
            delayed: None,
        };
        let scope = self.draw_scope();
        self.start_cut(Script { scope, ..script });
    }

    /// Sometimes returns a range between two keys, or from one key to the end of the ring.
    fn draw_scope(&mut self) -> Option<CutScope> {
        if !self.txn.random.permille(400) {
            return None;
        }
        let mut bounds = [(); 2].map(|()| self.txn.random.pick(&self.txn.keys).position());
        bounds.sort();
        let ([from, to], user) = (bounds, *self.txn.random.pick(&USERS));
        let to = (from < to).then_some(to);
        Some(CutScope { account: user, user, scan: Scan::all().clipped((from, to)) })
    }

    /// Starts a client that takes and reads a cut, and returns its index.
    pub(super) fn start_cut(&mut self, script: Script) -> usize {
        let [hold, ttl] = [script.hold, script.ttl].map(Duration::from_nanos);
        let (request, starts) = (self.txn.random.next(), self.draw_starts());
        let mut coordinator = match script.scope.clone() {
            Some(scope) => CutCoordinator::of_range(scope, request, hold, ttl, starts),
            None => CutCoordinator::of_kind(script.kind, request, hold, ttl, starts),
        };
        self.txn.cuts.counts.requested += 1;
        self.add_cut_client(script, coordinator.take_calls(), Task::Take(coordinator, self.txn.oracle.moment()))
    }

    /// Starts a client that raises the floor by up to a day, and returns its index.
    pub(super) fn raise_floor(&mut self) -> usize {
        let above = Version(self.txn.oracle.version().0 + self.txn.random.spread(1, 86_400) * 1_000_000);
        self.start_sweep(CutAction::RaiseFloor { above })
    }

    pub(super) fn start_sweep(&mut self, action: CutAction) -> usize {
        let mut sweep = Sweep::new(action, self.draw_starts());
        let script = Script { timeout: SWEEP_TIMEOUT, ..Script::default() };
        self.add_cut_client(script, sweep.take_calls(), Task::Sweep(sweep))
    }

    fn add_cut_client(&mut self, script: Script, calls: Vec<CutCall>, task: Task) -> usize {
        let client = self.txn.cuts.clients.len();
        self.note([55, client as u64, 0], || format!("CutClient({client}) starts {task:?} with {script:?}"));
        self.txn.cuts.clients.push(Client {
            deadline: self.now + script.timeout,
            script,
            task,
            mark: None,
            held: Vec::new(),
        });
        self.send_cut_calls(client, calls);
        client
    }

    /// Returns the starts of the current ranges.
    pub(super) fn range_starts(&self) -> Vec<Position> {
        self.groups().into_iter().filter_map(|group| Some(self.observer.newest(group)?.range.start.clone())).collect()
    }

    /// Returns the range starts in a routing cache, which may have missed splits and merges.
    fn draw_starts(&mut self) -> Vec<Position> {
        let mut starts = self.range_starts();
        if self.txn_fault(400) {
            starts.extend((0..2).map(|_| self.txn.random.pick(&self.txn.keys).position()));
            starts.retain(|_| self.txn.random.permille(500));
        }
        starts
    }

    fn send_cut_calls(&mut self, client: usize, calls: Vec<CutCall>) {
        for CutCall { command, delay, is_awaited } in calls {
            self.note([55, client as u64, 1], || format!("CutClient({client}) sends {command:?}"));
            if let CutAction::Pin { id, ttl_ms, .. }
            | CutAction::Mark { id, ttl_ms, .. }
            | CutAction::Renew { id, ttl_ms } = command.action.step()
            {
                self.txn.cuts.ttl_starts.entry((*id, *ttl_ms)).or_insert(self.now);
            }
            let kind = match command.action.step() {
                CutAction::Hold { .. } => Some(Delayed::Hold(command.at.clone())),
                CutAction::Pin { id, decisions, .. } | CutAction::Mark { id, decisions, .. } => {
                    self.txn.cuts.with_intents.extend(decisions.first().map(|_| *id));
                    Some(Delayed::Pin(command.at.clone()))
                }
                _ => None,
            };
            let mut delay = nanos(delay);
            if self.txn_fault(self.plan.txn.pause_permille / 2) {
                delay += self.txn.random.spread(10 * MILLISECOND, SECOND);
            }
            let deadline = if is_awaited { self.txn.cuts.clients[client].deadline } else { self.now + SWEEP_TIMEOUT };
            let request = Request::Command(command.to_bytes(), 0);
            let mut call = OpenCall::new(Sender::CutClient(client), command.at, request, deadline);
            call.token = call.token.filter(|_| is_awaited);
            self.send_unless_delayed(client, kind, call, delay);
        }
    }

    pub(super) fn send_unless_delayed(&mut self, client: usize, kind: Option<Delayed>, call: OpenCall, delay: Time) {
        let state = &mut self.txn.cuts.clients[client];
        if kind.is_some() && kind == state.script.delayed {
            state.held.push(call);
        } else {
            self.schedule_call(call, delay);
        }
    }

    /// Handles the result of a client's call. `None` means that the call has timed out.
    pub(in crate::txn) fn on_cut_call_ended(
        &mut self,
        client: usize,
        request: Request,
        response: Option<Response>,
    ) -> CheckResult {
        let command = if let Request::Command(bytes, _) = request { CutCommand::from_all(bytes).ok() } else { None };
        let task = match (std::mem::take(&mut self.txn.cuts.clients[client].task), command) {
            (Task::Take(..), _) if self.txn_fault(self.plan.txn.pause_permille / 8) => {
                self.note([56, client as u64, 0], || format!("CutClient({client}) dies"));
                self.txn.calls.retain(|_, call| call.sender != Sender::CutClient(client));
                Task::Failed
            }
            (Task::Take(mut coordinator, since), Some(command)) => {
                match self.advance_protocol(client, &mut coordinator, &command, response) {
                    None => Task::Take(coordinator, since),
                    Some(Ok(cut)) => self.on_cut_taken(client, cut, since)?,
                    Some(Err(_)) => Task::Failed,
                }
            }
            (Task::Sweep(mut sweep), Some(command)) => {
                match (self.advance_protocol(client, &mut sweep, &command, response), command.action) {
                    (None, _) => Task::Sweep(sweep),
                    (Some(Ok(_)), CutAction::RaiseFloor { above }) => {
                        self.txn.oracle.floor = self.txn.oracle.floor.max(above);
                        self.txn.cuts.counts.floors += 1;
                        Task::Succeeded
                    }
                    (Some(Ok(_)), _) => Task::Succeeded,
                    (Some(Err(_)), _) => Task::Failed,
                }
            }
            (Task::Read(reader), None) => self.on_cut_page(client, reader, response)?,
            (task, _) => task,
        };
        self.txn.cuts.clients[client].task = task;
        Ok(())
    }

    /// I87: a mark is a floor for all later writes.
    fn on_cut_taken(&mut self, client: usize, cut: Cut, since: usize) -> Result<Task, InvariantViolation> {
        self.txn.cuts.counts.taken += 1;
        let (state, oracle) = (&mut self.txn.cuts.clients[client], &mut self.txn.oracle);
        if state.script.kind != CutKind::Plain {
            oracle.floor = oracle.floor.max(cut.version);
            state.mark = Some(Mark { version: cut.version, moments: since..=oracle.moment(), rows: Rows::new() });
        }
        if state.script.kind == CutKind::MarkOnly {
            Ok(Task::Succeeded)
        } else {
            self.begin_reading(client, cut, since)
        }
    }

    fn advance_protocol<P: CutProtocol<Output: std::fmt::Debug>>(
        &mut self,
        client: usize,
        protocol: &mut P,
        command: &CutCommand,
        response: Option<Response>,
    ) -> Option<Result<P::Output, CutFailure>> {
        let outcome = if let Some(Response::Cut(outcome)) = response { Some(*outcome) } else { None };
        let result = protocol.on_outcome(command, outcome);
        self.send_cut_calls(client, protocol.take_calls());
        result.inspect(|it| self.note([56, client as u64, 1], || format!("CutClient({client}) ends with {it:?}")))
    }
}
