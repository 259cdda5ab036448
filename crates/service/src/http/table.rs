//! The table of open connections, with the timeout sweep and eviction at the connection limit.

use super::HttpSettings;
use super::large_writes::LargeWrites;
use super::metrics::{Ended, ServerMetrics};
use super::state::{Phase, Watch};
use crate::guard::Guard;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// The interval of the timeout sweep, and the resolution of the server's coarse clock.
pub(super) const TICK: Duration = Duration::from_millis(100);

/// The number of idle ticks after which a connection frees its buffers.
const PARK_TICKS: u64 = 20;

/// A full server treats a connection as stalled after `http.body_idle_ms` divided by this number (1 s by default).
const FULL_IDLE_DIVISOR: u64 = 10;

/// The state shared by all connections of a server.
pub(super) struct Shared {
    pub(super) settings: HttpSettings,
    pub(super) guard: Guard,
    /// [`HttpSettings::maximum_connections`], capped by the open file limit.
    pub(super) most_connections: usize,
    started: Instant,
    tick: AtomicU64,
    /// True once shutdown has begun. Every reply then has `Connection: close`.
    pub(super) leaving: AtomicBool,
    pub(super) draining: AtomicBool,
    connections: Mutex<Connections>,
    /// Notified whenever a connection is removed.
    pub(super) gone: Notify,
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
    pub(super) fn new(settings: &HttpSettings, guard: Guard, most_connections: usize, metrics: ServerMetrics) -> Self {
        Self {
            settings: settings.clone(),
            guard,
            most_connections,
            large_writes: LargeWrites::new(),
            started: Instant::now(),
            tick: AtomicU64::new(0),
            leaving: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            connections: Mutex::default(),
            gone: Notify::new(),
            metrics,
        }
    }

    /// Spawns the task of a new connection and adds the connection to the table.
    pub(super) fn spawn<F>(self: &Arc<Self>, serve: impl FnOnce(Arc<Watch>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let watch = Arc::new(Watch::default());
        watch.enter(Phase::Idle, self.tick());
        let mut connections = self.connections.lock();
        let id = connections.next;
        connections.next += 1;
        self.metrics.connections.inc();
        let listed = Listed { shared: Arc::clone(self), id };
        let run = serve(Arc::clone(&watch));
        let task = tokio::spawn(async move {
            let _listed = listed;
            run.await;
        });
        connections.open.insert(id, Open { watch, task: task.abort_handle(), is_ending: false });
    }

    pub(super) fn abort_all(&self) {
        for open in self.connections.lock().open.values() {
            open.task.abort();
        }
    }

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

    pub(super) fn open(&self) -> usize {
        self.connections.lock().open.len()
    }

    fn end(&self, connections: &mut Connections, id: u64, reason: Ended) {
        if connections.end(id) {
            self.metrics.ended.raise(reason as usize);
        }
    }

    /// Advances the tick, closes connections that have timed out, and parks idle connections.
    pub(super) fn sweep(&self) {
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
    pub(super) fn is_full(&self) -> bool {
        let connections = self.connections.lock();
        connections.open.len() - connections.ending >= self.most_connections
    }

    /// Closes one connection to free a slot. Returns false if all connections are busy.
    ///
    /// Prefers a long-idle connection, then a stalled one, then a recently idle one, and takes the oldest of its kind.
    /// If over half of the connections have never sent a request, other idle connections are spared. This keeps a
    /// connection flood from evicting real clients.
    pub(super) fn make_room(&self) -> bool {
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
