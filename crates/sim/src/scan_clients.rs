//! Clients that scan, long-poll and wait for locks.
//!
//! Their results enter the history as reads, so the linearizability check covers them. [`serving`] implements the
//! node's side.

pub mod serving;

use crate::history::{KeyIndex, Time};
use crate::invariants::{CheckResult, require};
use crate::plan::{MILLISECOND, Profile, SECOND};
use crate::random::Random;
use crate::transport::Packet;
use crate::workload::key_of;
use crate::world::{Event, World};
use scatter_core::command::{Condition, Found};
use scatter_core::planted::{Bug, OrBug};
use scatter_core::ring::{Key, Position};
use scatter_core::scan::{Page, PageLimits, Scan};
use scatter_core::time::Instant;
use scatter_core::wait::{Ask, LongPoll, Until, Wakeup};

/// The number of scanning clients, and also the number of polling clients.
const CLIENTS_PER_KIND: usize = 2;

/// The salt of this module's random stream.
const SALT: u64 = 0x5ca2_11a7;

/// A scan client's request to a host.
#[derive(Clone, Debug)]
pub enum ScanRequest {
    /// Read the next page of a scan.
    Page(Scan, PageLimits),
    /// Wait until a condition on a key might have become true.
    Wait(Ask),
    /// Remove this waiter from the wait queue.
    Leave(u64),
    /// Set a key to the client's index if the key is absent.
    Lock(Key),
}

/// A host's reply to a scan client.
#[derive(Clone, Debug)]
pub enum ScanReply {
    /// The requested page.
    Page(Page),
    /// The result of a long poll.
    Woken(Wakeup),
    /// True if the client acquired the lock.
    Locked(bool),
    /// The host cannot serve the request at the moment.
    Refused,
}

#[derive(Debug)]
enum Task {
    Scan {
        rest: Scan,
        limits: PageLimits,
        /// The position of the last key returned.
        last: Option<Position>,
    },
    /// A long poll. The client waits while `until` is set, and otherwise reads the key.
    Poll { key: KeyIndex, waiting: LongPoll, seen: Option<Option<Found>>, until: Option<Until> },
    /// A lock acquisition. The client waits for the key to be absent and writes it when woken.
    Lock { key: Key, waiting: LongPoll, has_turn: bool, is_gone: bool },
}

#[derive(Default, Debug)]
struct ScanClient {
    task: Option<Task>,
    /// The current attempt. Replies and timers with a different number are ignored.
    attempt: u64,
    /// The history timestamp at which the current attempt began.
    since: Time,
    host: usize,
    /// The number of completed tasks.
    done: u64,
}

/// All scan clients of a run.
#[derive(Debug)]
pub struct ScanClients {
    random: Random,
    all: Vec<ScanClient>,
}

impl ScanClients {
    /// Creates an empty set of clients.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { random: Random::new(seed ^ SALT), all: Vec::new() }
    }

    /// Returns the number of scans or polls that each client has completed.
    pub(crate) fn done(&self) -> Vec<u64> {
        self.all.iter().take(2 * CLIENTS_PER_KIND).map(|client| client.done).collect()
    }
}

impl World {
    /// Starts the scanning and polling clients, in the listing profile only.
    pub(crate) fn start_scan_clients(&mut self) {
        for _ in 0..if self.plan.profile == Profile::Listing { 2 * CLIENTS_PER_KIND } else { 0 } {
            self.add_scan_client(None);
        }
    }

    /// Adds a client that waits for a lock, and returns its index.
    pub(crate) fn add_locker(&mut self, key: &Key) -> usize {
        let waiting = LongPoll::new(self.scan_clients.random.next(), key.clone(), Instant(Time::MAX));
        self.add_scan_client(Some(Task::Lock { key: key.clone(), waiting, has_turn: false, is_gone: false }))
    }

    /// Disconnects a client that waits for a lock. Half of the time the client notifies the host.
    pub(crate) fn abandon(&mut self, client: usize) {
        let Some(Task::Lock { waiting, is_gone, .. }) = &mut self.scan_clients.all[client].task else { return };
        *is_gone = true;
        let waiter = waiting.waiter();
        if self.scan_clients.random.permille(500) {
            self.leave(client, waiter);
        }
    }

    fn add_scan_client(&mut self, task: Option<Task>) -> usize {
        self.scan_clients.all.push(ScanClient { task, ..ScanClient::default() });
        let client = self.scan_clients.all.len() - 1;
        self.at(self.now, Event::ScanClient(client, 0));
        client
    }

    /// Sends a client's next request, after its think time or a timeout.
    pub(crate) fn wake_scan_client(&mut self, client: usize, attempt: u64) {
        if self.scan_clients.all[client].attempt != attempt || self.workload.stopped {
            return;
        }
        if self.scan_clients.all[client].task.is_none() && client < 2 * CLIENTS_PER_KIND {
            self.scan_clients.all[client].task =
                Some(if client < CLIENTS_PER_KIND { self.draw_scan() } else { self.draw_poll() });
        }
        let Some((position, request)) = self.next_scan_request(client) else { return };
        let held = if let ScanRequest::Wait(ask) = &request { u64::from(ask.patience_ms) * MILLISECOND } else { 0 };
        let leader = self.server_of(&position).and_then(|group| self.leader_of(group));
        let since = self.workload.next_timestamp(self.now);
        let ScanClients { random, all } = &mut self.scan_clients;
        let state = &mut all[client];
        // Usually pick the leader, but sometimes the previous host or a random one.
        state.host = match leader {
            Some(leader) if random.permille(700) => leader,
            _ if random.permille(500) => state.host,
            _ => random.index(self.hosts.len()),
        };
        (state.attempt, state.since) = (attempt + 1, since);
        let (host, attempt) = (state.host, state.attempt);
        self.send(self.hosts.len(), host, Packet::ScanRequest { client, attempt, request }, false);
        // A connection to a host that is down fails quickly.
        let timeout = if self.hosts[host].process.is_some() { held + SECOND } else { 20 * MILLISECOND };
        self.at(self.now + timeout, Event::ScanClient(client, attempt));
    }

    fn draw_scan(&mut self) -> Task {
        let random = &mut self.scan_clients.random;
        let partition = random.below(3);
        let mut bounds = [(); 2].map(|()| key_of((partition + 3 * random.below(4)) as KeyIndex));
        bounds.sort();
        let scan = match random.below(5) {
            0 => Scan::prefix(bounds[0].bytes().slice(..2)),
            1 => Scan::prefix(bounds[0].bytes().slice(..3)),
            2 => Scan::between(Some(bounds[0].bytes()), Some(bounds[1].bytes())),
            _ => Ok(Scan::all()),
        };
        let scan = scan.unwrap_or_else(|_| unreachable!("the bounds are short, ordered and in one partition"));
        let [rows, bytes, records] = [12, 8_000, 12].map(|most| random.between(1, most) as u32);
        let limits = PageLimits { rows, bytes, records, keys_only: false };
        Task::Scan { rest: if random.permille(500) { scan.reversed() } else { scan }, limits, last: None }
    }

    fn draw_poll(&mut self) -> Task {
        let random = &mut self.scan_clients.random;
        let key = random.index(self.workload.all_keys().count()) as KeyIndex;
        let ends = Instant(self.now + random.spread(50 * MILLISECOND, 8 * SECOND));
        Task::Poll { key, waiting: LongPoll::new(random.next(), key_of(key), ends), seen: None, until: None }
    }

    /// Returns a client's next request and the ring position to route it by.
    fn next_scan_request(&mut self, client: usize) -> Option<(Position, ScanRequest)> {
        let now = Instant(self.now);
        Some(match self.scan_clients.all[client].task.as_ref()? {
            Task::Scan { rest, limits, .. } => (rest.edge(), ScanRequest::Page(rest.clone(), *limits)),
            Task::Poll { key, waiting, until, .. } => {
                let (key, limits) = (key_of(*key), PageLimits::default());
                let only = Scan::between(Some(key.bytes()), Some(&[key.bytes(), &[0][..]].concat())).ok()?;
                let ask = until.as_ref().and_then(|until| waiting.next_poll(until, now));
                (key.position(), ask.map_or(ScanRequest::Page(only, limits), ScanRequest::Wait))
            }
            Task::Lock { is_gone, has_turn, .. }
                if (*is_gone).or_bug(Bug::ParkedWriteApplied, || *is_gone && !has_turn) =>
            {
                return None;
            }
            Task::Lock { key, has_turn: true, .. } => (key.position(), ScanRequest::Lock(key.clone())),
            Task::Lock { key, waiting, .. } => {
                let until = Until::Holds { condition: Condition::Absent, idempotency: None };
                (key.position(), ScanRequest::Wait(waiting.next_poll(&until, now)?))
            }
        })
    }

    /// Delivers a reply to a scan client.
    ///
    /// # Errors
    /// I67: a page is out of order or does not advance the scan.
    pub(crate) fn on_scan_reply(&mut self, client: usize, attempt: u64, reply: ScanReply) -> CheckResult {
        let state = &mut self.scan_clients.all[client];
        let Some(task) = state.task.take_if(|_| state.attempt == attempt) else { return Ok(()) };
        let since = state.since;
        self.note([40, client as u64, attempt], || format!("scan client {client} receives {reply:?}"));
        let is_refused = matches!(reply, ScanReply::Refused);
        let task = match (task, reply) {
            (Task::Scan { rest, limits, mut last }, ScanReply::Page(page)) => {
                self.check_page(&rest, &page, &mut last, since)?;
                page.rest.map(|rest| Task::Scan { rest, limits, last })
            }
            (Task::Poll { key, waiting, seen, .. }, ScanReply::Page(page)) => {
                let found = find_in_page(&page, &key_of(key));
                self.workload.record_read(key, found.as_ref(), since, self.now);
                let is_last = waiting.remaining(Instant(since)).is_zero();
                let until = Some(Until::Differs { seen: found.as_ref().map(|found| found.version) });
                let proceeds = !is_last && seen.is_none_or(|seen| seen == found);
                proceeds.then_some(Task::Poll { key, waiting, seen: Some(found), until })
            }
            (Task::Poll { key, mut waiting, seen, until }, ScanReply::Woken(woken)) => {
                let may_hold = waiting.on_wakeup(woken);
                // A poll that times out must read the key again before it reports the key as unchanged.
                let skips_read = false
                    .or_bug(Bug::PollSkipsFinalRead, || !may_hold && waiting.remaining(Instant(self.now)).is_zero());
                if skips_read {
                    let now = self.workload.next_timestamp(self.now);
                    self.workload.record_read(key, seen.clone().flatten().as_ref(), now, now);
                }
                Some(Task::Poll { key, waiting, seen, until: until.filter(|_| !may_hold) })
            }
            (Task::Lock { key, mut waiting, is_gone, .. }, ScanReply::Woken(woken)) => {
                Some(Task::Lock { has_turn: waiting.on_wakeup(woken), key, waiting, is_gone })
            }
            (Task::Lock { waiting, .. }, ScanReply::Locked(true)) => {
                self.leave(client, waiting.waiter());
                None
            }
            (Task::Lock { key, waiting, is_gone, .. }, ScanReply::Locked(false)) => {
                Some(Task::Lock { key, waiting, has_turn: false, is_gone })
            }
            (task, _) => Some(task),
        };
        let pause = match &task {
            _ if is_refused => 20 * MILLISECOND,
            None | Some(Task::Scan { .. }) => self.scan_clients.random.spread(MILLISECOND, SECOND),
            Some(Task::Poll { .. } | Task::Lock { .. }) => 0,
        };
        let state = &mut self.scan_clients.all[client];
        (state.done, state.task, state.attempt) = (state.done + u64::from(task.is_none()), task, attempt + 1);
        self.at(self.now + pause, Event::ScanClient(client, attempt + 1));
        Ok(())
    }

    fn leave(&mut self, client: usize, waiter: u64) {
        let packet = Packet::ScanRequest { client, attempt: 0, request: ScanRequest::Leave(waiter) };
        self.send(self.hosts.len(), self.scan_clients.all[client].host, packet, false);
    }

    /// I67: a scan returns each key once and in order, and every page advances the scan.
    ///
    /// Every key in the range that the page covers, present or absent, is also recorded as a read for the
    /// linearizability check.
    fn check_page(&mut self, scan: &Scan, page: &Page, last: &mut Option<Position>, since: Time) -> CheckResult {
        require(67, page.rest.as_ref() != Some(scan), || format!("a page does not advance {scan:?}"))?;
        let is_taken = |key: &Key| scan.contains(key) && !page.rest.as_ref().is_some_and(|rest| rest.contains(key));
        for key in page.rows.iter().filter_map(|row| Key::new(row.key.to_vec()).ok()) {
            let position = key.position();
            let follows =
                last.as_ref().is_none_or(|last| if scan.is_reverse() { position < *last } else { *last < position });
            require(67, follows && is_taken(&key), || {
                format!("{key:?} comes after {last:?} in {scan:?}, which leaves {:?}", page.rest)
            })?;
            *last = Some(position);
        }
        for index in self.workload.all_keys().filter(|index| is_taken(&key_of(*index))) {
            self.workload.record_read(index, find_in_page(page, &key_of(index)).as_ref(), since, self.now);
        }
        Ok(())
    }
}

fn find_in_page(page: &Page, key: &Key) -> Option<Found> {
    let row = page.rows.iter().find(|row| row.key == key.bytes())?;
    // Ignore the modification time: the key may have moved to a group with a different clock.
    Some(Found { version: row.version, modified: Default::default(), value: row.value?.to_vec().into() })
}
