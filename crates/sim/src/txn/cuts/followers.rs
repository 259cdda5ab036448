//! The followers of continuous backups. They drive the shipped `Rounds` and `Watcher`, and start a cut client for each
//! mark. Every restore point is restored at once, and compared with the reference.

use super::clients::{Mark, Script, Task};
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{MILLISECOND, Profile, SECOND};
use crate::txn::calls::{Response, Sender};
use crate::txn::phases::{OVERTIME, TIMEOUT};
use crate::txn::specification::{Rows, in_cut, row};
use crate::txn::watches::failed;
use crate::world::World;
use scatter_core::attributes::Attributes;
use scatter_core::cut::CutKind;
use scatter_core::ring::{Key, Position};
use scatter_core::scan::Scan;
use scatter_core::txn::KeyRow;
use scatter_core::types::Version;
use scatter_core::watch::{Change, ChangeKind, Cursor, Start, WatchSpec, Watcher};
use scatter_protocol::chain::{Period, Rounds, Stream, is_backed_up};
use std::collections::BTreeMap;

/// The number of watches of a follower.
const SEGMENTS: usize = 2;

/// The changes in order of arrival, and the cursors after them.
#[derive(Clone, Default, Debug)]
struct Log {
    changes: Vec<(Change, Attributes)>,
    cursors: [Option<Cursor>; SEGMENTS],
}

/// The files of a chain, as of its last restore point.
#[derive(Debug)]
struct Chain {
    base: Mark,
    log: Log,
    last: Version,
    range_starts: Vec<Position>,
}

impl Chain {
    fn restore(&self) -> Rows {
        let period = Period { after: self.base.version, through: self.last };
        let (mut rows, mut chosen) = (self.base.rows.clone(), BTreeMap::<&Key, Version>::new());
        for (Change { key, version, kind, .. }, attributes) in &self.log.changes {
            if !period.replaces(*version, chosen.get(key).copied()) {
                continue;
            }
            chosen.insert(key, *version);
            match kind {
                ChangeKind::Put { value, ttl_ms, .. } if is_backed_up(attributes.on_end()) => {
                    let plain = row(*version, value.clone().unwrap_or_default(), *ttl_ms);
                    rows.insert(
                        key.clone(),
                        in_cut(KeyRow { attributes: attributes.clone(), ..plain }, attributes.on_end()),
                    )
                }
                _ => rows.remove(key),
            };
        }
        rows
    }
}

/// A follower. Only `chain` and `is_awaited` survive a restart.
#[derive(Debug)]
pub(super) struct Follower {
    chain: Option<Chain>,
    /// True while a scenario waits for the next restore point.
    is_awaited: bool,
    rounds: Rounds,
    log: Log,
    watchers: [Option<(Stream, Watcher)>; SEGMENTS],
    /// The cut client that takes the base or the next mark.
    client: Option<usize>,
    /// The mark of the unfinished round.
    mark: Option<Mark>,
    /// True if the last restore point was stored before a restart.
    has_restarted: bool,
}

impl Follower {
    fn new(chain: Option<Chain>, is_awaited: bool) -> Self {
        Self {
            rounds: Rounds::new(SEGMENTS, chain.as_ref().map(|chain| chain.last)),
            log: chain.as_ref().map(|chain| chain.log.clone()).unwrap_or_default(),
            watchers: Default::default(),
            client: None,
            mark: None,
            has_restarted: chain.is_some(),
            chain,
            is_awaited,
        }
    }
}

impl World {
    /// Lets the followers act until shortly after the fault phase, and later while a scenario waits for one.
    pub(in crate::txn) fn tick_followers(&mut self) -> CheckResult {
        if self.plan.profile == Profile::Backups && self.txn.cuts.followers.is_empty() {
            let count = 1 + usize::from(self.txn.random.permille(300));
            self.txn.cuts.followers.resize_with(count, || Follower::new(None, false));
        }
        for index in 0..self.txn.cuts.followers.len() {
            let follower = &self.txn.cuts.followers[index];
            if self.now >= self.plan.duration + OVERTIME && !follower.is_awaited {
                if follower.watchers.iter().any(Option::is_some) {
                    self.kill_follower(index);
                }
            } else if self.txn_fault(10) {
                self.kill_follower(index);
            } else {
                self.collect_mark(index);
                (0..SEGMENTS).try_for_each(|segment| self.open_segment(index, segment))?;
                self.request_mark(index);
            }
        }
        Ok(())
    }

    /// Restarts a follower, and runs `meanwhile`. I135: the follower then stores a restore point.
    pub(super) fn with_restore_point(&mut self, meanwhile: fn(&mut Self) -> CheckResult) -> CheckResult {
        self.kill_follower(0);
        self.txn.cuts.followers[0].is_awaited = true;
        meanwhile(self)?;
        // The base and the mark may each have to wait for the leaders' pause budgets.
        let is_stored = self.idle_until(2 * TIMEOUT, |world| !world.txn.cuts.followers[0].is_awaited)?;
        require(135, is_stored, || format!("no restore point is stored by {:?}", self.txn.cuts.followers[0]))
    }

    fn kill_follower(&mut self, index: usize) {
        self.note([59, index as u64, 0], || format!("Follower({index}) loses its memory"));
        self.txn.calls.retain(|_, call| !matches!(call.sender, Sender::Follower(it, _) if it == index));
        let follower = &mut self.txn.cuts.followers[index];
        *follower = Follower::new(follower.chain.take(), follower.is_awaited);
    }

    fn end_chain(&mut self, index: usize) {
        let chain = self.txn.cuts.followers[index].chain.take();
        self.txn.counts.count("ended chains", usize::from(chain.is_some()));
        self.kill_follower(index);
    }

    fn request_mark(&mut self, index: usize) {
        let Follower { chain, is_awaited, rounds, client: None, mark: None, .. } = &self.txn.cuts.followers[index]
        else {
            return;
        };
        if !rounds.is_watching() || !is_awaited && self.txn.random.permille(600) {
            return;
        }
        let kind = if chain.is_some() { CutKind::MarkOnly } else { CutKind::Marked };
        let mut script = Script { kind, ..Script::default() };
        if !is_awaited {
            let hold = *self.txn.random.pick(&[1, 100, 250, 250]) * MILLISECOND;
            script = Script { hold, ttl: 4 * SECOND, timeout: 3 * SECOND, ..script };
        }
        self.txn.cuts.followers[index].client = Some(self.start_cut(script));
    }

    /// Stores the base or begins a round, once the cut client has succeeded.
    fn collect_mark(&mut self, index: usize) {
        let range_starts = self.range_starts();
        let (follower, clients) = (&mut self.txn.cuts.followers[index], &mut self.txn.cuts.clients);
        let Some(client) = follower.client.take_if(|client| clients[*client].has_ended()) else { return };
        let client = &mut clients[client];
        let (Task::Succeeded, Some(mark)) = (&client.task, client.mark.take()) else { return };
        if follower.chain.is_none() {
            follower.chain = Some(Chain { last: mark.version, base: mark, log: follower.log.clone(), range_starts });
        } else if follower.rounds.on_mark(mark.version).is_ok() {
            follower.mark = Some(mark);
        } else {
            self.end_chain(index);
        }
    }

    /// Opens a segment's watch for this round. The watch of an earlier round sometimes delivers for a while longer.
    fn open_segment(&mut self, index: usize, segment: usize) -> CheckResult {
        let (clock, is_late) = (self.watch_clock(), self.txn_fault(300));
        let follower = &mut self.txn.cuts.followers[index];
        let stream = follower.rounds.open(segment);
        if follower.watchers[segment].as_ref().is_some_and(|(open, _)| *open == stream || is_late) {
            return Ok(());
        }
        let scan = Scan::segment(segment as u32, SEGMENTS as u32).expect("the segment exists");
        let start = follower.log.cursors[segment].clone().map_or(Start::Now, Start::After);
        let watcher = Watcher::new(WatchSpec::new(scan, false).map_err(failed)?, start, clock);
        follower.watchers[segment] = Some((stream, watcher));
        self.txn.calls.retain(|_, call| call.sender != Sender::Follower(index, segment));
        self.run_segment(index, segment)
    }

    pub(in crate::txn) fn on_follower_poll_ended(
        &mut self,
        index: usize,
        segment: usize,
        token: u64,
        response: Option<Response>,
    ) -> CheckResult {
        let clock = self.watch_clock();
        let Some((_, watcher)) = &mut self.txn.cuts.followers[index].watchers[segment] else { return Ok(()) };
        let reply = if let Some(Response::Watched(reply)) = response { Some(*reply) } else { None };
        watcher.on_reply(token, reply, clock).map_err(failed)?;
        self.run_segment(index, segment)
    }

    /// Handles the events of a segment's watch, and sends its requests.
    fn run_segment(&mut self, index: usize, segment: usize) -> CheckResult {
        let clock = self.watch_clock();
        let Follower { rounds, log, watchers, .. } = &mut self.txn.cuts.followers[index];
        let Some((stream, watcher)) = &mut watchers[segment] else { return Ok(()) };
        for event in watcher.take_events() {
            log.changes.extend(event.changes.iter().cloned().zip((0..).map(|at| event.attributes(at).clone())));
            log.cursors[segment] = Some(Cursor::clone(&event.cursor));
            if rounds.on_event(*stream, event.kind).is_err() {
                self.end_chain(index);
                return Ok(());
            }
        }
        let (calls, subscriptions) = (watcher.take_calls(clock), watcher.take_subscriptions());
        let is_complete = rounds.restore_point().is_some();
        self.send_polls(Sender::Follower(index, segment), calls, &subscriptions);
        let mark = self.txn.cuts.followers[index].mark.take_if(|_| is_complete);
        mark.map_or(Ok(()), |mark| self.store_restore_point(index, mark))
    }

    /// I134: a restore point equals a cut at one moment between the request for its mark and the reply.
    fn store_restore_point(&mut self, index: usize, Mark { version, moments, .. }: Mark) -> CheckResult {
        self.note([59, index as u64, 1], || format!("Follower({index}) stores the restore point {version}"));
        let range_starts = self.range_starts();
        let follower = &mut self.txn.cuts.followers[index];
        let chain = follower.chain.as_mut().expect("a round follows a base");
        let new = &follower.log.changes[chain.log.changes.len()..];
        for (name, is_met) in [
            ("restore points", true),
            ("restore points under faults", !self.nemesis.stopped),
            ("restore points after a restart", follower.has_restarted),
            ("restore points across range changes", chain.range_starts != range_starts),
            ("restore points with later changes", new.iter().any(|(it, _)| it.version > version)),
            ("restore points with intents", new.iter().any(|(it, _)| (it.version..it.revision).contains(&version))),
            ("restore points with bound keys", new.iter().any(|(_, it)| it.on_end().is_some())),
        ] {
            self.txn.counts.count(name, usize::from(is_met));
        }
        (chain.log, chain.last, chain.range_starts) = (follower.log.clone(), version, range_starts);
        (follower.is_awaited, follower.has_restarted) = (false, false);
        let checked = self.txn.oracle.check_cut(moments, &chain.restore(), version);
        checked.map_err(|violation| InvariantViolation { number: 134, ..violation })
    }
}
