//! Clients that read and write while a test injects faults, and a linearizability check of their history.

use crate::http::{PendingReply, Reply, Request, RequestError};
use crate::wait;
use scatter_sim::history::{
    Change, End, Guard, KeyIndex, Operation, Request as HistoryRequest, Response, Time, ValueId,
};
use scatter_sim::linearizability;
use scatter_testbed::stopwatch::Stopwatch;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Number of keys that all clients read and write.
const SHARED_KEYS: u32 = 6;
/// A client's pause after each operation. The workload tests ordering and is not meant to generate load.
const PACE: Duration = Duration::from_millis(2);
/// Header that sets the server-side timeout of each request.
const TIMEOUT_HEADER: &str = "Request-Timeout: 3s";
/// Replaces [`TIMEOUT_HEADER`] where no request may fail. It is shorter than the timeout of the client's socket.
const LONG_TIMEOUT_HEADER: &str = "Request-Timeout: 25s";
/// The timeout that a user's request has by default. Only a busy host may make a request take longer.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends requests and records their history. Each write has a unique value. Keys with an index of at least
/// `SHARED_KEYS` are written only once.
#[derive(Debug)]
pub struct Recorder {
    started: Instant,
    timeout_header: &'static str,
    next: AtomicU64,
    acknowledged: AtomicU64,
    found: AtomicU64,
    failed: AtomicU64,
    /// The duration of the slowest request of a [`Workload`], by a [`Stopwatch`].
    slowest: Mutex<Duration>,
    operations: Mutex<Vec<Operation>>,
}

/// A read in flight.
#[derive(Debug)]
pub struct Read {
    client: u32,
    key: KeyIndex,
    invoked: Time,
    sent: PendingReply,
}

impl Default for Recorder {
    fn default() -> Self {
        let (next, acknowledged, found, failed, slowest, operations) = Default::default();
        let (started, timeout_header) = (Instant::now(), TIMEOUT_HEADER);
        Self { started, timeout_header, next, acknowledged, found, failed, slowest, operations }
    }
}

impl Recorder {
    fn now(&self) -> Time {
        u64::try_from(self.started.elapsed().as_nanos()).expect("the time fits in u64")
    }

    fn record(&self, operation: Operation) {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    fn history(&self) -> Vec<Operation> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Writes a unique value. Returns true if the write was acknowledged.
    ///
    /// # Panics
    /// If the reply has an unexpected status or lacks a version.
    pub fn put(&self, client: u32, to: SocketAddr, key: KeyIndex) -> bool {
        let value = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let (path, body) = (path(key), value.to_string());
        let invoked = self.now();
        let result =
            Request::new("PUT", &path).with_headers(&[self.timeout_header]).with_body(body.as_bytes()).call(to);
        let at = self.now();
        let end = match &result {
            Ok(reply) if matches!(reply.status, 200 | 201) => {
                let version = reply.version().unwrap_or_else(|| panic!("no version in {reply:?}"));
                End::Answered(at, Response::Written { version, created: reply.status == 201 })
            }
            Ok(reply) if reply.is_not_applied() => End::NotApplied,
            Ok(reply) => {
                assert!(reply.status >= 500, "a valid write returned {}: {}", reply.status, reply.text());
                End::Unknown
            }
            Err(RequestError::NotSent(_)) => End::NotApplied,
            Err(RequestError::Lost(_)) => End::Unknown,
        };
        let acknowledged = matches!(end, End::Answered(..));
        let request = HistoryRequest::Single(key, Guard::Always, Change::Put { value, expires: false });
        self.record(Operation { client, invoked, request, end });
        let count = if acknowledged { &self.acknowledged } else { &self.failed };
        count.fetch_add(1, Ordering::Relaxed);
        if let (false, Ok(reply)) = (acknowledged, &result) {
            eprintln!("{} through {to}: {} {}", path, reply.status, reply.text());
        }
        acknowledged
    }

    /// Writes a new key that is never written again. Returns true if the write was acknowledged.
    pub fn put_once(&self, client: u32, to: SocketAddr) -> bool {
        let fresh = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        self.put(client, to, SHARED_KEYS + KeyIndex::try_from(fresh).expect("the key index fits in u32"))
    }

    /// Sends a read without waiting for the reply. Returns `None` if the connection fails.
    #[must_use]
    pub fn send_get(&self, client: u32, from: SocketAddr, key: KeyIndex) -> Option<Read> {
        let invoked = self.now();
        let sent = Request::new("GET", &path(key)).with_headers(&[self.timeout_header]).send(from).ok()?;
        Some(Read { client, key, invoked, sent })
    }

    /// Waits for the reply to a read. Returns true if the read succeeded, even if the key does not exist.
    ///
    /// # Panics
    /// If the reply has an unexpected status or content.
    pub fn finish_get(&self, read: Read) -> bool {
        let Ok(reply) = read.sent.reply() else { return false };
        let response = match reply.status {
            200 => found(&reply),
            404 => Response::Absent,
            _ => {
                assert!(reply.status >= 500, "a valid read returned {}: {}", reply.status, reply.text());
                return false;
            }
        };
        let end = End::Answered(self.now(), response);
        self.record(Operation {
            client: read.client,
            invoked: read.invoked,
            request: HistoryRequest::Read(read.key),
            end,
        });
        self.found.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Reads a key. Returns true if the read succeeded, even if the key does not exist.
    pub fn get(&self, client: u32, from: SocketAddr, key: KeyIndex) -> bool {
        let answered = self.send_get(client, from, key).is_some_and(|read| self.finish_get(read));
        self.failed.fetch_add(u64::from(!answered), Ordering::Relaxed);
        answered
    }

    /// Returns the number of requests that were rejected, were lost or timed out.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Returns the keys that all clients read and write.
    pub fn shared_keys() -> impl Iterator<Item = KeyIndex> {
        0..SHARED_KEYS
    }

    /// Reads the written keys back through `addresses`. Checks that the history is linearizable, that no acknowledged
    /// write was lost, and that no write was applied twice.
    ///
    /// # Panics
    /// If a check fails.
    pub fn check(&self, addresses: &[SocketAddr]) {
        let client = u32::MAX;
        for key in Self::shared_keys() {
            for address in addresses {
                wait::until_true(&format!("{} is readable", path(key)), || self.get(client, *address, key));
            }
        }
        let once: Vec<(KeyIndex, ValueId)> = self.history().iter().filter_map(written_once).collect();
        for (number, (key, value)) in once.iter().enumerate() {
            let address = addresses[number % addresses.len()];
            wait::until_true(&format!("{} is readable", path(*key)), || self.get(client, address, *key));
            let last = self.history().pop().expect("the read");
            let is_present = matches!(last.response(), Some(Response::Value { value: found, .. }) if found == value);
            assert!(is_present, "the acknowledged write of {value} to {} was lost: {last}", path(*key));
        }
        let history = self.history();
        let unknown = history.iter().filter(|operation| operation.end == End::Unknown).count();
        eprintln!("{} operations, {} keys written once, {unknown} outcomes unknown", history.len(), once.len());
        if let Err(violation) = linearizability::check(&history) {
            panic!("the history is not linearizable: {violation}");
        }
    }
}

fn found(reply: &Reply) -> Response {
    let value = reply.text().parse().unwrap_or_else(|_| panic!("read a value that was never written: {reply:?}"));
    Response::Value { version: reply.version().unwrap_or_else(|| panic!("no version in {reply:?}")), value }
}

/// Returns the key and value if `operation` is an acknowledged write to a write-once key.
fn written_once(operation: &Operation) -> Option<(KeyIndex, ValueId)> {
    match (&operation.request, &operation.end) {
        (HistoryRequest::Single(key, _, Change::Put { value, .. }), End::Answered(..)) if *key >= SHARED_KEYS => {
            Some((*key, *value))
        }
        _ => None,
    }
}

fn path(key: KeyIndex) -> String {
    format!("/v1/kv/key-{key}")
}

/// A set of running clients, each on its own thread.
#[derive(Debug)]
pub struct Workload {
    /// The clients' shared history.
    pub recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Workload {
    /// Starts the clients. Each client rotates through `addresses`.
    #[must_use]
    pub fn start(clients: u32, addresses: &[SocketAddr]) -> Self {
        Self::resume(Arc::default(), clients, addresses)
    }

    /// Like [`Self::start`], for tests in which no request may fail, even on a slow host. [`Self::finish`] then checks
    /// that no request would have exceeded the default timeout on a quiet host.
    #[must_use]
    pub fn start_with_long_timeout(clients: u32, addresses: &[SocketAddr]) -> Self {
        let recorder = Recorder { timeout_header: LONG_TIMEOUT_HEADER, ..Recorder::default() };
        Self::resume(Arc::new(recorder), clients, addresses)
    }

    /// Lets the clients finish their current requests, then switches them to `addresses`.
    ///
    /// # Panics
    /// If a client has panicked.
    pub fn switch_to(&mut self, addresses: &[SocketAddr]) {
        let clients = self.threads.len() as u32;
        self.halt();
        *self = Self::resume(Arc::clone(&self.recorder), clients, addresses);
    }

    fn halt(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("no client panicked");
        }
    }

    fn resume(recorder: Arc<Recorder>, clients: u32, addresses: &[SocketAddr]) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let threads = (0..clients)
            .map(|client| {
                let (recorder, stop, addresses) = (Arc::clone(&recorder), Arc::clone(&stop), addresses.to_vec());
                std::thread::spawn(move || run(client, &recorder, &stop, &addresses))
            })
            .collect();
        Self { recorder, stop, threads }
    }

    /// Waits until `count` more writes and `count` more reads have succeeded.
    ///
    /// # Panics
    /// If the wait times out.
    pub fn wait_progress(&self, count: u64) {
        let counts =
            || (self.recorder.acknowledged.load(Ordering::Relaxed), self.recorder.found.load(Ordering::Relaxed));
        let (writes, reads) = counts();
        wait::until_true("writes and reads make progress", || {
            let (writes_by_now, reads_by_now) = counts();
            self.threads.iter().all(|thread| !thread.is_finished())
                && writes_by_now >= writes + count
                && reads_by_now >= reads + count
        });
    }

    /// Stops the clients and checks their history with [`Recorder::check`].
    ///
    /// # Panics
    /// If a client has panicked or the check fails.
    pub fn finish(mut self, addresses: &[SocketAddr]) {
        self.halt();
        self.recorder.check(addresses);
        if self.recorder.timeout_header == LONG_TIMEOUT_HEADER {
            let slowest = *self.recorder.slowest.lock().unwrap_or_else(PoisonError::into_inner);
            assert!(slowest < DEFAULT_TIMEOUT, "a request took {slowest:?}, apart from the stalls of the host");
        }
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn run(client: u32, recorder: &Recorder, stop: &AtomicBool, addresses: &[SocketAddr]) {
    let mut step = client;
    while !stop.load(Ordering::Relaxed) {
        let address = addresses[step as usize % addresses.len()];
        let key = step / 3 % SHARED_KEYS;
        let stopwatch = Stopwatch::start();
        match step % 5 {
            0 | 2 => drop(recorder.put(client, address, key)),
            1 | 3 => drop(recorder.get(client, address, key)),
            _ => drop(recorder.put_once(client, address)),
        }
        let took = stopwatch.elapsed();
        let mut slowest = recorder.slowest.lock().unwrap_or_else(PoisonError::into_inner);
        *slowest = took.max(*slowest);
        drop(slowest);
        // The increment 7 shares no factor with the number of request kinds or the number of addresses, so a client
        // uses every kind and every address.
        step = step.wrapping_add(7);
        std::thread::sleep(PACE);
    }
}
