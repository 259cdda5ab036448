//! The accept loop and graceful shutdown of the HTTP server.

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

/// The interval of the timeout sweep, and the resolution of the server's coarse clock.
const TICK: Duration = Duration::from_millis(100);

/// The interval of the timeout sweep while draining.
const DRAIN_TICK: Duration = Duration::from_millis(10);

/// The number of idle ticks after which a connection frees its buffers.
const PARK_TICKS: u64 = 20;

/// A full server treats a connection as stalled after `http.body_idle_ms` divided by this number (1 s by default).
const FULL_IDLE_DIVISOR: u64 = 10;

/// The value of `TCP_NOTSENT_LOWAT`. Without it the kernel buffers megabytes, outside any budget, for each client that
/// does not read. The kernel wakes the writer after sending half of this amount. That half must not exceed
/// `PROGRESS_BYTES` in `budget.rs`, or a healthy transfer could look stalled.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 128 << 10;

/// The length of the kernel's accept queue.
const BACKLOG: u32 = 4096;

/// A failure to bind a listen address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} (the setting `{setting}`): {}", explain(source))]
pub struct BindError {
    /// The address that could not be bound.
    pub address: Address,
    /// The name of the setting that holds the address.
    pub setting: &'static str,
    /// The I/O error.
    pub source: io::Error,
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "the address is in use by another process".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this host does not have that address".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied; ports below 1024 need a privilege".to_owned(),
        _ => error.to_string(),
    }
}

/// The bound sockets of an HTTP server.
#[derive(Debug)]
pub struct Listener {
    /// One socket for each local address that the host resolves to. Never empty.
    listeners: Vec<TcpListener>,
    /// The address of the first socket.
    local: SocketAddr,
    other_files: u64,
    guard: Guard,
}

impl Listener {
    /// Returns the bound address, with the actual port if port 0 was requested.
    #[must_use]
    pub const fn local_address(&self) -> SocketAddr {
        self.local
    }

    /// Reserves `files` file descriptors (default 256) for uses other than HTTP connections. The connection limit is
    /// lowered to fit the remaining descriptors.
    #[must_use]
    pub const fn with_other_files(mut self, files: u64) -> Self {
        self.other_files = files;
        self
    }

    /// Sets the TLS and authentication state. By default both are off.
    #[must_use]
    pub fn with_guard(self, guard: Guard) -> Self {
        Self { guard, ..self }
    }
}

/// Binds every local address that `address` resolves to. `setting` names the setting in error messages.
///
/// Binding is separate from serving so that a program detects a port conflict before it starts anything else.
pub async fn bind(address: &Address, setting: &'static str) -> Result<Listener, BindError> {
    let wrong = |source| BindError { address: address.clone(), setting, source };
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    let mut listeners = Vec::new();
    let mut local: Option<SocketAddr> = None;
    for mut socket_address in address.resolve().await.map_err(wrong)? {
        // If the OS chose the port of the first socket, use that port for the other sockets too.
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
    // `AddrNotAvailable` is expected: a name may also resolve to addresses of other hosts.
    if failure.kind() != io::ErrorKind::AddrNotAvailable {
        tracing::warn!(%address, error = %failure, "cannot listen on some addresses of `{setting}`");
    }
    Ok(Listener { listeners, local, other_files: OTHER_FILES, guard: Guard::default() })
}

/// Accepts the next connection from any of the listeners.
async fn next(listeners: &[TcpListener]) -> io::Result<TcpStream> {
    poll_fn(|context| {
        let mut accepted = listeners.iter().map(|listener| listener.poll_accept(context));
        accepted.find(Poll::is_ready).unwrap_or(Poll::Pending).map_ok(|(stream, _)| stream)
    })
    .await
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Allows a restart while old connections are in TIME_WAIT. Binding still fails if another listener has the port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The connection metrics of the HTTP server.
#[derive(Clone)]
pub struct ServerMetrics {
    connections: prometheus::IntGauge,
    pub(super) parked: prometheus::IntGauge,
    ended: Counters,
}

/// The reason the server closed a connection. The discriminant is the index of its counter.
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
                "Idle HTTP connections whose buffers have been freed.",
            )?,
            ended: Counters::new(
                "scatter_http_connections_ended_total",
                "HTTP connections closed by the server, by reason.",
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

/// The state shared by all connections of a server.
pub(super) struct Shared {
    pub(super) settings: HttpSettings,
    pub(super) guard: Guard,
    /// [`HttpSettings::maximum_connections`], capped by the open file limit.
    most_connections: usize,
    started: Instant,
    tick: AtomicU64,
    /// True once shutdown has begun. Every reply then has `Connection: close`.
    leaving: AtomicBool,
    draining: AtomicBool,
    connections: Mutex<Connections>,
    /// Notified whenever a connection is removed.
    gone: Notify,
    pub(super) large_writes: LargeWrites,
    pub(super) metrics: ServerMetrics,
}

#[derive(Default)]
struct Connections {
    open: HashMap<u64, Open>,
    next: u64,
    /// The number of connections in `open` whose task was aborted but has not exited yet.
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
    /// Returns the ticks since the server started. The cached value is much cheaper than reading a clock.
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

    /// Advances the tick, closes connections that have timed out, and parks idle connections.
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

    /// Returns the reason to close a connection, if any. Also asks a long-idle connection to park.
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

    /// Returns true at the connection limit. Connections that are already closing do not count.
    fn is_full(&self) -> bool {
        let connections = self.connections.lock();
        connections.open.len() - connections.ending >= self.most_connections
    }

    /// Closes one connection to free a slot. Returns false if all connections are busy.
    ///
    /// Prefers a long-idle connection, then a stalled one, then a recently idle one, and takes the oldest of its kind.
    /// If over half of the connections have never sent a request, other idle connections are spared. This keeps a
    /// connection flood from evicting real clients.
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

/// A drop guard that removes a connection from the table when its task exits or is aborted.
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

/// Serves `handler` on `listener` until `shutdown` is requested, and then shuts down gracefully.
///
/// The server keeps accepting connections for `http.linger_ms`, so that load balancers have time to react. It then
/// waits up to `http.drain_ms` for in-flight requests.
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
    // Close the listener so that new connections are refused and clients try another instance.
    drop(listener);
    drain(&shared).await;
}

async fn accept<H: Handler>(listeners: &[TcpListener], shared: &Arc<Shared>, handler: &Arc<H>) {
    let (mut complaint, mut refused) = (Complaint::default(), Refused::default());
    loop {
        match next(listeners).await {
            Ok(stream) => admit(stream, shared, handler, &mut refused).await,
            // The client disconnected before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                // The process is out of file descriptors or memory. Evict a connection and back off.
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
    // An evicted connection keeps its file descriptor until its task has exited.
    while shared.open() >= shared.most_connections {
        shared.gone.notified().await;
    }
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a connection closed before its first request");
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

/// Closes idle connections and waits for in-flight requests. Aborts the remaining requests after `http.drain_ms`.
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
            tracing::warn!(connections = open, "drain timed out; aborting in-flight requests");
            for open in shared.connections.lock().open.values() {
                open.task.abort();
            }
            return;
        }
        tokio::time::sleep(DRAIN_TICK).await;
    }
}
