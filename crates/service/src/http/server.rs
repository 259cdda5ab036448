//! Accepting connections, watching over them, and letting them go.

use super::connection::{self, Phase, Watch};
use super::large_writes::LargeWrites;
use super::room::{self, Complaint, OTHER_FILES, Refused};
use super::{Handler, HttpSettings};
use crate::Address;
use crate::guard::Guard;
use crate::metrics::Counters;
use crate::process::Shutdown;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// How often the sweep looks at all connections, and the unit of its clock.
const TICK: Duration = Duration::from_millis(100);

/// How often, while draining.
const DRAIN_TICK: Duration = Duration::from_millis(10);

/// After how many ticks of idleness a connection gives its buffers back.
const PARK_TICKS: u64 = 20;

/// A full server waits for a client only for `http.body_idle_ms` divided by this, a second by default.
const FULL_IDLE_DIVISOR: u64 = 10;

/// The limit on unsent bytes in a socket. By default the kernel buffers megabytes for each client that does not read,
/// outside of every budget. It wakes the writer when half is sent, which must not exceed a budget's unit of progress.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 128 << 10;

/// Connections that the kernel may hold until they are accepted.
const BACKLOG: u32 = 4096;

/// A program cannot listen where it should.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} (the setting `{setting}`): {}", explain(source))]
pub struct BindError {
    /// Where.
    pub address: Address,
    /// The setting that says so.
    pub setting: &'static str,
    /// Why.
    pub source: io::Error,
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "the address is in use by another process".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this machine does not have that address".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied; ports below 1024 need a privilege".to_owned(),
        _ => error.to_string(),
    }
}

/// A bound socket.
#[derive(Debug)]
pub struct Listener {
    /// One for each address of a name; never none.
    listeners: Vec<TcpListener>,
    /// The first one's.
    local: SocketAddr,
    other_files: u64,
    guard: Guard,
}

impl Listener {
    /// The address it is bound to; tells the port where the setting says 0.
    #[must_use]
    pub const fn local_address(&self) -> SocketAddr {
        self.local
    }

    /// Says how many files the program may have open beside its HTTP connections: only as many connections are taken as
    /// the process may open files for beside these. Without it there are 256.
    #[must_use]
    pub const fn with_other_files(mut self, files: u64) -> Self {
        self.other_files = files;
        self
    }

    /// Has connections and requests pass this guard. Without it all modes are off.
    #[must_use]
    pub fn with_guard(self, guard: Guard) -> Self {
        Self { guard, ..self }
    }
}

/// Binds the address of `setting`, of a name all addresses that are this machine's, so that a port in use is known before
/// anything else starts.
pub async fn bind(address: &Address, setting: &'static str) -> Result<Listener, BindError> {
    let wrong = |source| BindError { address: address.clone(), setting, source };
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    let mut listeners = Vec::new();
    let mut local: Option<SocketAddr> = None;
    for mut socket_address in address.resolve().await.map_err(wrong)? {
        // A port that the system chooses is the same on all.
        socket_address.set_port(local.map_or(socket_address.port(), |first| first.port()));
        match listen(socket_address) {
            Ok(listener) => {
                local = Some(local.unwrap_or(listener.local_addr().map_err(wrong)?));
                listeners.push(listener);
            }
            Err(error) => failure = error,
        }
    }
    let Some(local) = local else { return Err(wrong(failure)) };
    // A name may have addresses that are others'.
    if failure.kind() != io::ErrorKind::AddrNotAvailable {
        tracing::warn!(%address, error = %failure, "not all addresses of `{setting}` are listened on");
    }
    Ok(Listener { listeners, local, other_files: OTHER_FILES, guard: Guard::default() })
}

/// The next connection, whichever listener it comes to.
async fn next(listeners: &[TcpListener]) -> io::Result<TcpStream> {
    poll_fn(|context| {
        let mut accepted = listeners.iter().map(|listener| listener.poll_accept(context));
        accepted.find(Poll::is_ready).unwrap_or(Poll::Pending).map_ok(|(stream, _)| stream)
    })
    .await
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Lets a restarted program bind while old connections linger in the kernel; never beside a living listener.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The server's own metrics.
#[derive(Clone)]
pub struct ServerMetrics {
    connections: prometheus::IntGauge,
    pub(super) parked: prometheus::IntGauge,
    ended: Counters,
}

/// Why the server ended a connection; the index of the counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ended {
    IdleTooLong,
    HeadTooSlow,
    ReplyNotTaken,
    MadeRoom,
    NoRoom,
    Drained,
    Evicted,
}

impl Ended {
    const NAMES: [&str; 7] = ["idle", "head_timeout", "write_timeout", "made_room", "no_room", "drained", "evicted"];
}

impl ServerMetrics {
    /// Creates the metrics and registers them.
    pub fn register(registry: &prometheus::Registry) -> prometheus::Result<Self> {
        let series: Vec<_> = Ended::NAMES.iter().map(|name| vec![*name]).collect();
        let metrics = Self {
            connections: prometheus::IntGauge::new("scatter_http_connections", "Open HTTP connections.")?,
            parked: prometheus::IntGauge::new(
                "scatter_http_connections_parked",
                "Idle HTTP connections that gave their buffers back after some time.",
            )?,
            ended: Counters::new(
                "scatter_http_connections_ended_total",
                "HTTP connections that the server ended, by reason.",
                &["reason"],
                &series,
            )?,
        };
        registry.register(Box::new(metrics.connections.clone()))?;
        registry.register(Box::new(metrics.parked.clone()))?;
        registry.register(Box::new(metrics.ended.clone()))?;
        Ok(metrics)
    }
}

/// What all connections of a server share.
pub(super) struct Shared {
    pub(super) settings: HttpSettings,
    pub(super) guard: Guard,
    /// Of [`HttpSettings::maximum_connections`] what the process may open files for.
    most_connections: usize,
    started: Instant,
    tick: AtomicU64,
    /// The program is about to end: with each reply clients are asked to go elsewhere.
    leaving: AtomicBool,
    draining: AtomicBool,
    connections: Mutex<Connections>,
    /// Told of each connection that is gone.
    gone: Notify,
    pub(super) large_writes: LargeWrites,
    pub(super) metrics: ServerMetrics,
}

#[derive(Default)]
struct Connections {
    open: HashMap<u64, Open>,
    next: u64,
    /// How many of them were ended and are about to go.
    ending: usize,
}

struct Open {
    watch: Arc<Watch>,
    task: AbortHandle,
    is_ending: bool,
}

impl Connections {
    fn end(&mut self, id: u64) -> bool {
        let Some(open) = self.open.get_mut(&id).filter(|open| !open.is_ending) else { return false };
        open.is_ending = true;
        open.task.abort();
        self.ending += 1;
        true
    }

    fn remove(&mut self, id: u64) {
        if self.open.remove(&id).is_some_and(|open| open.is_ending) {
            self.ending -= 1;
        }
    }
}

impl Shared {
    /// Ticks since the server started. Read from memory: far cheaper than a clock.
    pub(super) fn tick(&self) -> u64 {
        self.tick.load(Ordering::Relaxed)
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    fn open(&self) -> usize {
        self.connections.lock().open.len()
    }

    fn end(&self, connections: &mut Connections, id: u64, reason: Ended) {
        if connections.end(id) {
            self.metrics.ended.raise(reason as usize);
        }
    }

    /// Ends connections that take too long and has idle ones give buffers back.
    fn sweep(&self) {
        let tick = self.started.elapsed().as_millis() / TICK.as_millis();
        let tick = u64::try_from(tick).unwrap_or(u64::MAX);
        self.tick.store(tick, Ordering::Relaxed);
        let mut connections = self.connections.lock();
        let late = |(id, open): (&u64, &Open)| self.overdue(&open.watch, tick).map(|reason| (*id, reason));
        let late: Vec<_> = connections.open.iter().filter_map(late).collect();
        for (id, reason) in late {
            self.end(&mut connections, id, reason);
        }
    }

    /// Why a connection is to be ended, if it is. An idle one is asked to give its buffers back.
    fn overdue(&self, watch: &Watch, tick: u64) -> Option<Ended> {
        let ticks = |ms: u64| ms.div_ceil(TICK.as_millis() as u64);
        let settings = &self.settings;
        let blocked = watch.blocked_since();
        if blocked.is_some_and(|since| tick.saturating_sub(since) > ticks(settings.write_idle_ms)) {
            return Some(Ended::ReplyNotTaken);
        }
        if blocked.is_some() && watch.is_evicted() {
            return Some(Ended::Evicted);
        }
        let (phase, since) = watch.phase();
        let spent = tick.saturating_sub(since);
        match phase {
            Phase::Idle if blocked.is_some() => None,
            Phase::Idle if self.is_draining() => Some(Ended::Drained),
            Phase::Idle if spent > ticks(settings.keep_alive_idle_ms) => Some(Ended::IdleTooLong),
            Phase::Head if spent > ticks(settings.header_read_ms) => Some(Ended::HeadTooSlow),
            Phase::Idle => {
                if spent > PARK_TICKS {
                    watch.ask_to_park();
                }
                None
            }
            Phase::Head | Phase::Busy | Phase::Answered | Phase::Lingers => None,
        }
    }

    /// Whether one more connection is too many, those that are about to go not counted.
    fn is_full(&self) -> bool {
        let connections = self.connections.lock();
        connections.open.len() - connections.ending >= self.most_connections
    }

    /// Ends the connection that has been idle for longest, if any is. Where most have never asked for anything, it is
    /// one of those: a crowd of them drives nobody out who has. A stalled connection is closed in preference to one
    /// that has only just become idle.
    fn make_room(&self) -> bool {
        let mut connections = self.connections.lock();
        let staying = || connections.open.iter().filter(|(_, open)| !open.is_ending);
        let silent = staying().filter(|(_, open)| open.watch.is_silent()).count();
        let is_crowd = silent > self.most_connections / 2;
        let idle = staying().filter_map(|(id, open)| match open.watch.phase() {
            (Phase::Idle, since) => (!is_crowd || open.watch.is_silent()).then_some((since, *id)),
            (Phase::Head | Phase::Busy | Phase::Answered | Phase::Lingers, _) => None,
        });
        let idle = idle.min();
        let limit = (self.settings.body_idle_ms / FULL_IDLE_DIVISOR).div_ceil(TICK.as_millis() as u64);
        let is_old = |(since, _): &(u64, u64)| self.tick().saturating_sub(*since) > limit;
        let stalled = staying().filter_map(|(id, open)| Some((open.watch.awaits_client_since()?, *id))).filter(is_old);
        let Some((_, longest)) = idle.filter(is_old).or_else(|| stalled.min()).or(idle) else { return false };
        self.end(&mut connections, longest, Ended::MadeRoom);
        true
    }
}

/// Takes a connection off the list however its task ends.
struct Listed {
    shared: Arc<Shared>,
    id: u64,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.shared.metrics.connections.dec();
        self.shared.connections.lock().remove(self.id);
        self.shared.gone.notify_one();
    }
}

/// Serves `handler` on `listener` until `shutdown` is requested. Then it goes on for `http.linger_ms`, for those who have not heard of
/// it yet, and ends once requests under way are answered, or when `http.drain_ms` are over as well.
pub async fn serve<H: Handler>(
    listener: Listener,
    settings: &HttpSettings,
    metrics: ServerMetrics,
    handler: Arc<H>,
    shutdown: Shutdown,
) {
    let shared = Arc::new(Shared {
        settings: settings.clone(),
        guard: listener.guard.clone(),
        most_connections: room::most_connections(settings.maximum_connections, listener.other_files),
        large_writes: LargeWrites::new(),
        started: Instant::now(),
        tick: AtomicU64::new(0),
        leaving: AtomicBool::new(false),
        draining: AtomicBool::new(false),
        connections: Mutex::default(),
        gone: Notify::new(),
        metrics,
    });
    tracing::info!(address = %listener.local, "serving HTTP");
    let mut sweep = tokio::time::interval(TICK);
    sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let sweeps = async {
        loop {
            sweep.tick().await;
            shared.sweep();
        }
    };
    let end = async {
        shutdown.requested().await;
        shared.leaving.store(true, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(settings.linger_ms)).await;
    };
    tokio::select! {
        () = accept(&listener.listeners, &shared, &handler) => {}
        () = sweeps => {}
        () = end => {}
    }
    // No new connections: they are refused from here on and go to another instance.
    drop(listener);
    drain(&shared).await;
}

async fn accept<H: Handler>(listeners: &[TcpListener], shared: &Arc<Shared>, handler: &Arc<H>) {
    let (mut complaint, mut refused) = (Complaint::default(), Refused::default());
    loop {
        match next(listeners).await {
            Ok(stream) => admit(stream, shared, handler, &mut refused).await,
            // One client went away before its turn.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                // Out of files or memory: room comes only with time.
                let made_room = shared.make_room();
                if let Some(times) = complaint.due() {
                    tracing::warn!(%error, made_room, times, "cannot accept connections");
                }
                tokio::time::sleep(TICK).await;
            }
        }
    }
}

async fn admit<H: Handler>(stream: TcpStream, shared: &Arc<Shared>, handler: &Arc<H>, refused: &mut Refused) {
    if shared.is_full() && !shared.make_room() {
        shared.metrics.ended.raise(Ended::NoRoom as usize);
        return refused.refuse(stream).await;
    }
    // What makes room has its file open until its task is gone.
    while shared.open() >= shared.most_connections {
        shared.gone.notified().await;
    }
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a connection is gone before its first request");
        return;
    }
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES) {
        tracing::debug!(%error, "cannot limit the unsent bytes of a connection");
    }
    let watch = Arc::new(Watch::default());
    watch.enter(Phase::Idle, shared.tick());
    let mut connections = shared.connections.lock();
    let id = connections.next;
    connections.next += 1;
    shared.metrics.connections.inc();
    let listed = Listed { shared: Arc::clone(shared), id };
    let run = connection::run(stream, Arc::clone(&watch), Arc::clone(shared), Arc::clone(handler));
    let task = tokio::spawn(async move {
        let _listed = listed;
        run.await;
    });
    connections.open.insert(id, Open { watch, task: task.abort_handle(), is_ending: false });
}

/// Lets requests under way end, idle connections at once, the rest when time is over.
async fn drain(shared: &Shared) {
    shared.draining.store(true, Ordering::Relaxed);
    let deadline = Instant::now() + Duration::from_millis(shared.settings.drain_ms);
    loop {
        shared.sweep();
        let open = shared.open();
        if open == 0 {
            tracing::info!("drained");
            return;
        }
        if Instant::now() >= deadline {
            tracing::warn!(connections = open, "the drain is over with requests under way");
            for open in shared.connections.lock().open.values() {
                open.task.abort();
            }
            return;
        }
        tokio::time::sleep(DRAIN_TICK).await;
    }
}
