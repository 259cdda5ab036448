//! A test client that sends one request at a time through a gateway, and records each outcome.

use crate::histories::{Histories, Turn};
use crate::options::Options;
use crate::timeline::{Kind, Outcome, Timeline};
use scatter_sim::history::{
    Change, End, Guard, KeyIndex, Operation, Request as HistoryRequest, Response, ValueId, VersionNumber,
};
use scatter_sim::random::Random;
use scatter_testbed::http::{Connection, Reply, Request, RequestError};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Range of the clients' timeouts, in milliseconds. The minimum is shorter than a failover, so that some writes have an
/// unknown outcome.
pub(crate) const TIMEOUT_MS: (u64, u64) = (100, 3_000);
/// One in this many keys is a hot key. Half of the time, a client chooses only among the hot keys.
const HOT: usize = 8;
/// Time that a client waits beyond its request timeout, so that it can receive the gateway's timeout response.
pub(crate) const GRACE: Duration = Duration::from_secs(2);
/// Pause after a failed request.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of unexpected replies that are reported.
const MAX_UNEXPECTED: usize = 20;

/// State shared by all clients.
#[derive(Debug)]
pub(crate) struct Shared {
    pub histories: Histories,
    pub timeline: Timeline,
    /// Set to stop the clients.
    pub stop: AtomicBool,
    /// Gateway addresses. Clients are assigned round-robin and never switch.
    pub gateways: Vec<SocketAddr>,
    /// Prefix of all keys.
    pub prefix: String,
    /// Timeout of all requests. If `None`, each client draws its own timeout.
    pub timeout: Option<Duration>,
    /// The time that a write needs to cross the network.
    pub travel_time: Duration,
    pub value_bytes: usize,
    pub pace: Duration,
    /// Descriptions of unexpected replies.
    pub unexpected: Mutex<Vec<String>>,
    /// A description of the latest request that has failed.
    pub last_failure: Mutex<Option<String>>,
}

impl Shared {
    pub(crate) fn new(options: &Options, gateways: Vec<SocketAddr>) -> Self {
        Self {
            histories: Histories::new(options.keys, options.turns_per_key, options.kept_keys),
            timeline: Timeline::new(options.duration),
            stop: AtomicBool::new(false),
            gateways,
            prefix: "churn".to_owned(),
            timeout: None,
            travel_time: options.travel_time,
            value_bytes: options.value_bytes,
            pace: options.pace,
            unexpected: Mutex::default(),
            last_failure: Mutex::default(),
        }
    }

    pub(crate) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(crate) fn record_unexpected(&self, text: String) {
        let mut unexpected = self.unexpected.lock().unwrap_or_else(PoisonError::into_inner);
        if unexpected.len() < MAX_UNEXPECTED {
            unexpected.push(text);
        }
    }
}

pub(crate) struct Client<'a> {
    number: u32,
    shared: &'a Shared,
    connection: Connection,
    timeout: Duration,
    /// True if this client's reads are included in the statistics.
    counts: bool,
    random: Random,
}

impl<'a> Client<'a> {
    /// Creates a client for the main load.
    pub(crate) fn new(number: u32, shared: &'a Shared, mut random: Random) -> Self {
        let drawn = Duration::from_millis(random.spread(TIMEOUT_MS.0, TIMEOUT_MS.1));
        let timeout = shared.timeout.unwrap_or(drawn + shared.travel_time);
        let connection = Connection::new(shared.gateways[number as usize % shared.gateways.len()]);
        Self { number, shared, connection, timeout, counts: true, random }
    }

    /// Creates the client that reads all keys after the load has stopped.
    pub(crate) fn last(shared: &'a Shared) -> Self {
        let random = Random::new(0);
        Self {
            timeout: Duration::from_secs(1) + shared.travel_time,
            counts: false,
            ..Self::new(u32::MAX, shared, random)
        }
    }

    /// Sends requests until `Shared::stop` is set.
    pub(crate) fn run(&mut self) {
        while !self.shared.stopped() {
            let all = self.shared.histories.slots();
            let few = if self.random.permille(500) { all.div_ceil(HOT) } else { all };
            let slot = self.random.index(few);
            match self.shared.histories.begin(slot) {
                Turn::Use(key, latest) => {
                    self.take_turn(slot, key, latest);
                    self.shared.histories.end(slot);
                }
                Turn::Close(key) => self.close(slot, key),
                Turn::Wait => {}
            }
            let pace_us = u64::try_from(self.shared.pace.as_micros()).unwrap_or(u64::MAX / 2);
            std::thread::sleep(Duration::from_micros(self.random.below(pace_us * 2)));
        }
    }

    /// Performs one random operation, or a read followed by a conditional write.
    fn take_turn(&mut self, slot: usize, key: KeyIndex, latest: Option<VersionNumber>) {
        let known = latest.map_or(Guard::Absent, Guard::VersionIs);
        let put = Change::Put { value: self.shared.histories.value(), expires: false };
        match self.random.below(100) {
            0..35 => drop(self.read(slot, key)),
            35..60 => self.write(slot, key, Guard::Always, put),
            60..72 => self.write(slot, key, known, put),
            72..77 => self.write(slot, key, Guard::Absent, put),
            77..80 => self.write(slot, key, Guard::Exists, put),
            80..87 => self.write(slot, key, Guard::Always, Change::Delete),
            87..90 => self.write(slot, key, latest.map_or(Guard::Exists, Guard::VersionIs), Change::Delete),
            // Read-modify-write with compare-and-swap, as for a counter.
            _ => match self.read(slot, key) {
                Some(Response::Value { version, .. }) => self.write(slot, key, Guard::VersionIs(version), put),
                Some(_) => self.write(slot, key, Guard::Absent, put),
                None => {}
            },
        }
    }

    /// Reads a key that the clients have finished using, and checks its history. Then retires the key, which sets it
    /// aside for a later check. If there are too many retired keys, also reads, checks and deletes the oldest of them.
    fn close(&mut self, slot: usize, key: KeyIndex) {
        let histories = &self.shared.histories;
        match self.read_until_answered(key, |client| client.shared.stopped()) {
            Some(read) => histories.close(slot, read),
            None => histories.give_up(slot),
        }
        if let Some(retired) = histories.overdue() {
            match self.read_until_answered(retired.key, |client| client.shared.stopped()) {
                Some(read) => {
                    let mut history = retired.operations;
                    history.push(read);
                    histories.check(retired.key, &history);
                    // The key is never read again, so the outcome of this delete does not matter.
                    self.send("DELETE", retired.key, &[], &[]).ok();
                }
                None => histories.put_back(retired),
            }
        }
    }

    /// Retries a read until it succeeds. Gives up and returns `None` if `enough` returns true after a failed attempt.
    pub(crate) fn read_until_answered(&mut self, key: KeyIndex, enough: impl Fn(&Self) -> bool) -> Option<Operation> {
        loop {
            let read = self.try_read(key);
            if read.response().is_some() {
                return Some(read);
            }
            if enough(self) {
                return None;
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn read(&mut self, slot: usize, key: KeyIndex) -> Option<Response> {
        let read = self.try_read(key);
        let response = read.response().cloned();
        self.shared.histories.record(slot, read);
        if response.is_none() {
            std::thread::sleep(PAUSE);
        }
        response
    }

    fn try_read(&mut self, key: KeyIndex) -> Operation {
        let (began, invoked) = (Instant::now(), self.shared.histories.now());
        let result = self.send("GET", key, &[], &[]);
        let answered = self.shared.histories.now();
        let response = result.ok().and_then(|reply| match reply.status {
            200 => self.found(key, &reply),
            404 => Some(Response::Absent),
            status => {
                if status < 500 {
                    self.shared.record_unexpected(format!(
                        "a read of {} returned {status}: {}",
                        self.path(key),
                        reply.text()
                    ));
                }
                None
            }
        });
        let outcome = if response.is_some() { Outcome::Success } else { Outcome::Unknown };
        if self.counts {
            self.shared.timeline.record(Kind::Read, began, outcome);
        }
        let end = response.map_or(End::Unknown, |response| End::Answered(answered, response));
        Operation { client: self.number, invoked, request: HistoryRequest::Read(key), end }
    }

    fn found(&self, key: KeyIndex, reply: &Reply) -> Option<Response> {
        match (value_of(&reply.body, self.shared.value_bytes), reply.version()) {
            (Some(value), Some(version)) => Some(Response::Value { version, value }),
            _ => {
                self.shared.record_unexpected(format!(
                    "a read of {} returned a value that was never written: {reply:?}",
                    self.path(key)
                ));
                None
            }
        }
    }

    fn write(&mut self, slot: usize, key: KeyIndex, guard: Guard, change: Change) {
        let (method, body) = match change {
            Change::Put { value, .. } => ("PUT", body_of(value, self.shared.value_bytes)),
            Change::Delete => ("DELETE", Vec::new()),
        };
        let condition = condition(guard);
        let (began, invoked) = (Instant::now(), self.shared.histories.now());
        let result = self.send(method, key, condition.as_deref().as_slice(), &body);
        let end = match result {
            Ok(reply) => self.outcome(key, change, &reply),
            Err(RequestError::NotSent(_)) => End::NotApplied,
            Err(RequestError::Lost(_)) => End::Unknown,
        };
        let outcome = match end {
            End::Answered(..) => Outcome::Success,
            End::NotApplied => Outcome::NotApplied,
            End::Unknown => Outcome::Unknown,
        };
        self.shared.timeline.record(Kind::Write, began, outcome);
        let request = HistoryRequest::Single(key, guard, change);
        self.shared.histories.record(slot, Operation { client: self.number, invoked, request, end });
        if outcome != Outcome::Success {
            std::thread::sleep(PAUSE);
        }
    }

    /// Derives the outcome of a write from its reply.
    fn outcome(&self, key: KeyIndex, change: Change, reply: &Reply) -> End {
        let answered = |response| End::Answered(self.shared.histories.now(), response);
        match (reply.status, change, reply.version()) {
            (200 | 201, Change::Put { .. }, Some(version)) => {
                answered(Response::Written { version, created: reply.status == 201 })
            }
            // The reply to a delete has no version.
            (204, Change::Delete, _) => answered(Response::Deleted { version: 0 }),
            (404, Change::Delete, _) => answered(Response::Absent),
            (412, _, current) => answered(Response::ConditionFailed { index: 0, current }),
            _ => {
                if reply.status < 500 {
                    self.shared.record_unexpected(format!(
                        "a write of {} returned {}: {}",
                        self.path(key),
                        reply.status,
                        reply.text()
                    ));
                }
                if reply.is_not_applied() { End::NotApplied } else { End::Unknown }
            }
        }
    }

    fn path(&self, key: KeyIndex) -> String {
        format!("/v1/kv/{}-{key}", self.shared.prefix)
    }

    fn send(&mut self, method: &str, key: KeyIndex, headers: &[&str], body: &[u8]) -> Result<Reply, RequestError> {
        let timeout = format!("Request-Timeout: {}ms", self.timeout.as_millis());
        let headers: Vec<&str> = headers.iter().copied().chain([timeout.as_str()]).collect();
        let path = self.path(key);
        let request = Request::new(method, &path).with_headers(&headers).with_body(body);
        let began = Instant::now();
        let result = self.connection.call(Request { timeout: self.timeout + GRACE, ..request });
        let failure = match &result {
            Ok(reply) if reply.status < 500 => return result,
            Ok(reply) => format!("{} {}", reply.status, reply.text()),
            Err(error) => format!("{error:?}"),
        };
        let text = format!("{method} {path} after {:.1?}: {failure}", began.elapsed());
        *self.shared.last_failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(text);
        result
    }
}

/// Reads and checks every remaining key after the clients have stopped. Returns the number of unreadable keys.
pub(crate) fn read_everything(shared: &Shared, timeout: Duration, mut meanwhile: impl FnMut()) -> u64 {
    let began = Instant::now();
    let mut client = Client::last(shared);
    let mut left = shared.histories.drain();
    // Try all other keys before retrying a failed read, so that one unavailable group cannot use up the time limit.
    while !left.is_empty() && began.elapsed() < timeout {
        left.retain(|retired| {
            if began.elapsed() >= timeout {
                return true;
            }
            let Some(read) = client.read_until_answered(retired.key, |_| true) else { return true };
            let mut history = retired.operations.clone();
            history.push(read);
            shared.histories.check(retired.key, &history);
            false
        });
        meanwhile();
    }
    left.iter().for_each(|retired| shared.histories.check(retired.key, &retired.operations));
    left.len() as u64
}

fn condition(guard: Guard) -> Option<String> {
    match guard {
        Guard::Always => None,
        Guard::VersionIs(version) => Some(format!("If-Match: \"{version}\"")),
        Guard::Exists => Some("If-Match: *".to_owned()),
        Guard::Absent => Some("If-None-Match: *".to_owned()),
    }
}

/// Builds a body of `bytes` bytes by repeating the value's ID, so that a partly written value is detectable.
fn body_of(value: ValueId, bytes: usize) -> Vec<u8> {
    let word = format!("{value} ");
    let length = bytes.max(word.len());
    word.bytes().cycle().take(length).collect()
}

fn value_of(body: &[u8], bytes: usize) -> Option<ValueId> {
    let end = body.iter().position(|byte| *byte == b' ')?;
    let value = std::str::from_utf8(&body[..end]).ok()?.parse().ok()?;
    (body_of(value, bytes) == body).then_some(value)
}

#[cfg(test)]
mod tests;
