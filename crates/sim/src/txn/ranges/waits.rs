//! Runs the watches that `RangeWaits` asks for, and checks its verdicts.

use super::Task;
use crate::invariants::{CheckResult, require};
use crate::txn::calls::{Response, Sender};
use crate::txn::watches::failed;
use crate::world::World;
use scatter_core::watch::{Event, Start, WatchSpec, Watcher};
use scatter_protocol::range::{Check, CheckStep, RangeWaits, Verdict};

/// The purpose of one of a range's two watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::txn) enum WatchRole {
    Check,
    Shared,
}

#[derive(Debug)]
pub(super) struct WatchedRange {
    pub(super) spec: WatchSpec,
    pub(super) waits: RangeWaits,
    /// The running check, with the client that began it.
    check: Option<(Check, usize)>,
    /// The running watches, by role.
    watchers: [Option<Watcher>; 2],
}

impl WatchedRange {
    pub(super) fn new(spec: WatchSpec) -> Self {
        Self { spec, waits: RangeWaits::default(), check: None, watchers: [None, None] }
    }
}

impl World {
    /// Starts a long poll with the client's index. The only waiter of a range sometimes moves to a new gateway.
    pub(super) fn wait_for_range(&mut self, client: usize) -> CheckResult {
        self.leave_range(client, Task::BeforeWait);
        let clients = &self.txn.ranges.clients;
        let (range, index) = (clients[client].range, clients[client].index);
        let is_alone = !clients.iter().any(|it| it.range == range && matches!(it.task, Task::Wait(_)));
        if is_alone && self.txn.random.permille(300) {
            self.stop_range_watch(range, WatchRole::Shared);
            self.txn.ranges.watched[range].waits = RangeWaits::default();
        }
        self.start_range_task(client, Task::Wait(self.txn.ranges.watched[range].waits.waiter(index)));
        self.decide_waits(range)
    }

    /// Ends a client's wait, and abandons its check.
    fn leave_range(&mut self, client: usize, next: Task) {
        let range = self.txn.ranges.clients[client].range;
        self.txn.ranges.clients[client].task = next;
        if self.txn.ranges.watched[range].check.is_some_and(|(_, owner)| owner == client) {
            self.stop_range_watch(range, WatchRole::Check);
        }
    }

    /// I107: a range that changed before a long poll arrived does not count as unchanged.
    fn decide_waits(&mut self, range: usize) -> CheckResult {
        let mut unchecked = None;
        for client in 0..self.txn.ranges.clients.len() {
            let state = &self.txn.ranges.clients[client];
            let (&Task::Wait(waiter), true) = (&state.task, state.range == range) else { continue };
            match self.txn.ranges.watched[range].waits.verdict(waiter) {
                Verdict::Unchecked => unchecked = Some((client, waiter)),
                Verdict::Unchanged => require(107, !state.was_outdated, || format!("{state:?} misses a change"))?,
                Verdict::Changed => {
                    let is_needless = !self.is_outdated(state);
                    self.txn.counts.count("range wake-ups", usize::from(!is_needless && !state.was_outdated));
                    self.txn.counts.count("needless range wake-ups", usize::from(is_needless));
                    self.txn.ranges.clients[client].needless_wakeups += usize::from(is_needless);
                    self.leave_range(client, Task::BeforeRead);
                }
            }
        }
        let watched = &mut self.txn.ranges.watched[range];
        let Some((client, waiter)) = unchecked.filter(|_| watched.check.is_none()) else { return Ok(()) };
        let (check, start) = watched.waits.begin_check(waiter);
        watched.check = Some((check, client));
        self.start_range_watch(range, WatchRole::Check, start)
    }

    fn start_range_watch(&mut self, range: usize, role: WatchRole, start: Start) -> CheckResult {
        let watcher = Watcher::new(self.txn.ranges.watched[range].spec.clone(), start, self.watch_clock());
        self.txn.ranges.watched[range].watchers[role as usize] = Some(watcher);
        self.run_range_watch(range, role)
    }

    fn stop_range_watch(&mut self, range: usize, role: WatchRole) {
        self.txn.calls.retain(|_, call| call.sender != Sender::RangeWatch(range, role));
        let watched = &mut self.txn.ranges.watched[range];
        watched.watchers[role as usize] = None;
        watched.check.take_if(|_| role == WatchRole::Check);
    }

    pub(in crate::txn) fn on_range_poll_ended(
        &mut self,
        range: usize,
        role: WatchRole,
        token: u64,
        response: Option<Response>,
    ) -> CheckResult {
        let clock = self.watch_clock();
        let Some(watcher) = &mut self.txn.ranges.watched[range].watchers[role as usize] else { return Ok(()) };
        let reply = if let Some(Response::Watched(reply)) = response { Some(*reply) } else { None };
        watcher.on_reply(token, reply, clock).map_err(failed)?;
        self.run_range_watch(range, role)
    }

    fn run_range_watch(&mut self, range: usize, role: WatchRole) -> CheckResult {
        let clock = self.watch_clock();
        let Some(watcher) = &mut self.txn.ranges.watched[range].watchers[role as usize] else { return Ok(()) };
        let (events, subscriptions) = (watcher.take_events(), watcher.take_subscriptions());
        let calls = watcher.take_calls(clock);
        self.send_polls(Sender::RangeWatch(range, role), calls, &subscriptions);
        let mut steps = events.iter().map(|event| self.on_range_event(range, role, event));
        if let Some(step) = steps.find(|step| *step != CheckStep::Continue) {
            self.stop_range_watch(range, role);
            if let CheckStep::Share(start) = step {
                self.start_range_watch(range, WatchRole::Shared, start)?;
            }
        }
        self.decide_waits(range)
    }

    fn on_range_event(&mut self, range: usize, role: WatchRole, event: &Event) -> CheckStep {
        self.note([58, range as u64, 2], || format!("RangeWatch({range}, {role:?}) gets {event:?}"));
        let WatchedRange { waits, check, .. } = &mut self.txn.ranges.watched[range];
        match check.filter(|_| role == WatchRole::Check) {
            Some((check, _)) => waits.on_check_event(check, event),
            None if waits.on_event(Some(event)) => CheckStep::Continue,
            None => CheckStep::Done,
        }
    }
}
