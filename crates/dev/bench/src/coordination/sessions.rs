//! Sessions that are kept alive, and sessions that expire, while nodes restart.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until};

use super::CoordinationOptions;
use super::changes::value;
use super::client::{Pool, Target};
use super::results::{Cpu, Outcome, milliseconds};
use super::tasks::{self, PATIENCE};
use crate::cluster::{Cluster, NODES};
use crate::error::BoxError;
use crate::interrupt;

const KEEP_ALIVES_PER_TTL: u32 = 3;
/// Sessions that are created at the same time. The bound leaves connections for the keep-alives of the others.
const MAX_CREATING: usize = 64;
const DEAD_HOLDERS: u32 = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The reads of a dead holder's key begin this long before its TTL ends.
const POLL_LEAD: Duration = Duration::from_millis(200);

/// The state that the holders share with the thread that restarts the nodes.
#[derive(Default)]
struct Holders {
    created: AtomicU32,
    keep_alives: AtomicU32,
    lost_sessions: AtomicU32,
    lost_keys: AtomicU32,
    stop: AtomicBool,
}

pub(super) fn kept_alive(options: &CoordinationOptions, cluster: &mut Cluster) -> Outcome {
    let (targets, holders) = (Target::all(cluster)?, Holders::default());
    std::thread::scope(|scope| {
        let load = scope.spawn(|| tasks::run(holders.hold(options, &Pool::new(targets))));
        while holders.created.load(Relaxed) < options.sessions.get() {
            if load.is_finished() {
                return tasks::join(load).map(|()| Vec::new());
            }
            interrupt::sleep(POLL_INTERVAL)?;
        }
        let figures = holders.observe(cluster, options.session_ttl / KEEP_ALIVES_PER_TTL);
        holders.stop.store(true, Relaxed);
        let finished = tasks::join(load);
        let mut figures = figures?;
        finished?;
        figures.push(("sessions lost in a rolling restart", holders.take_lost()));
        figures.push(("keys missing from live sessions", holders.lost_keys.load(Relaxed).into()));
        Ok(figures)
    })
}

impl Holders {
    /// Creates the sessions and keeps them alive. After `stop`, each session and its key are checked once more.
    async fn hold(&self, options: &CoordinationOptions, pool: &Pool) -> Result<(), BoxError> {
        let (count, period) = (options.sessions.get(), options.session_ttl / KEEP_ALIVES_PER_TTL);
        let (begun, creating) = (Instant::now(), Semaphore::new(MAX_CREATING));
        let hold = async |number| {
            let slot = creating.acquire().await?;
            let holder = Holder::create(pool, number, options.session_ttl).await?;
            drop(slot);
            self.created.fetch_add(1, Relaxed);
            let (mut due, mut is_last) = (begun + period * number / count, false);
            while !is_last {
                while due <= Instant::now() {
                    due += period;
                }
                sleep_until(due.into()).await;
                is_last = self.stop.load(Relaxed);
                if !pool.call(async |client| client.keep_alive(&holder.session).await).await? {
                    self.lost_sessions.fetch_add(1, Relaxed);
                    return Ok(());
                }
                self.keep_alives.fetch_add(1, Relaxed);
            }
            self.lost_keys.fetch_add((!holder.has_key(pool).await?).into(), Relaxed);
            Ok(())
        };
        tasks::all((0..count).map(&hold)).await.map(drop)
    }

    /// Measures the steady state, kills the leader, and then restarts all nodes.
    fn observe(&self, cluster: &mut Cluster, period: Duration) -> Outcome {
        interrupt::sleep(period / 5)?;
        let (before, cpu, begun) = (self.keep_alives.load(Relaxed), Cpu::read(cluster)?, Instant::now());
        // After a whole TTL, only sessions whose keep-alives take effect are left.
        interrupt::sleep(period * KEEP_ALIVES_PER_TTL)?;
        let (cpu, seconds) = (cpu.used_since(cluster)?, begun.elapsed().as_secs_f64());
        let mut figures = vec![
            ("keep-alives/s", f64::from(self.keep_alives.load(Relaxed) - before) / seconds),
            ("CPU of all nodes, % of a core", cpu.nodes * 100.0 / seconds),
            ("CPU of nodes and gateway, % of a core", cpu.servers * 100.0 / seconds),
            ("generator CPU, % of a core", cpu.generator * 100.0 / seconds),
            ("sessions lost without a fault", self.take_lost()),
        ];
        let leader = cluster.leader()?;
        cluster.nodes[leader].process().kill()?;
        // Another node takes over before the killed one returns.
        cluster.leader()?;
        cluster.nodes[leader].launch()?;
        cluster.wait_ready()?;
        interrupt::sleep(period)?;
        figures.push(("sessions lost after the leader is killed", self.take_lost()));
        rolling_restart(cluster, period / 3)?;
        Ok(figures)
    }

    fn take_lost(&self) -> f64 {
        self.lost_sessions.swap(0, Relaxed).into()
    }
}

pub(super) fn expiry(options: &CoordinationOptions, cluster: &mut Cluster) -> Outcome {
    // The deadlines and the restarts are spread over the same span.
    let (ttl, span) = (options.expiry_ttl, options.expiry_ttl / 4);
    let (targets, begun) = (Target::all(cluster)?, Instant::now());
    let delays = std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let pool = Pool::new(targets);
            let die = async |number| {
                sleep_until((begun + span * number / DEAD_HOLDERS).into()).await;
                Holder::create(&pool, number, ttl).await?.expire(&pool, ttl).await
            };
            tasks::run(tasks::all((0..DEAD_HOLDERS).map(&die)))
        });
        interrupt::sleep_until(begun + ttl)?;
        rolling_restart(cluster, span / NODES as u32)?;
        milliseconds(&tasks::join(load)?)
    })?;
    Ok(vec![
        ("gone after the TTL, earliest ms", delays.min),
        ("gone after the TTL, median ms", delays.median),
        ("gone after the TTL, latest ms", delays.max),
    ])
}

/// A session with one key.
struct Holder {
    session: String,
    key: String,
    /// The time at which the request that created the session was sent.
    created: Instant,
}

impl Holder {
    async fn create(pool: &Pool, number: u32, ttl: Duration) -> Result<Self, BoxError> {
        let (created, session) =
            pool.call(async |client| Ok((Instant::now(), client.create_session(ttl).await?))).await?;
        let key = format!("holders/{number}");
        pool.call(async |client| client.put(&key, value(0, 0), Some(&session)).await).await?;
        Ok(Self { session, key, created })
    }

    async fn has_key(&self, pool: &Pool) -> Result<bool, BoxError> {
        pool.call(async |client| client.exists(&self.key).await).await
    }

    /// Waits until the key is gone. Returns the time by which it outlived the TTL.
    async fn expire(&self, pool: &Pool, ttl: Duration) -> Result<Duration, BoxError> {
        let deadline = self.created + ttl;
        sleep_until((deadline - POLL_LEAD).into()).await;
        while self.has_key(pool).await? {
            let delay = deadline.elapsed();
            if delay > ttl * 2 + PATIENCE {
                return Err(format!("{} still exists {delay:.0?} after its TTL", self.key).into());
            }
            sleep(POLL_INTERVAL.max(delay / 50)).await;
        }
        let age = self.created.elapsed();
        age.checked_sub(ttl).ok_or_else(|| format!("{} was gone after only {age:.3?}", self.key).into())
    }
}

/// Restarts each node once, at least `interval` apart. The leader goes next whenever it can, which is the worst order.
fn rolling_restart(cluster: &mut Cluster, interval: Duration) -> Result<(), BoxError> {
    let (mut remaining, mut due) = (Vec::from_iter(0..cluster.nodes.len()), Instant::now());
    while !remaining.is_empty() {
        interrupt::sleep_until(due)?;
        due = Instant::now() + interval;
        let leader = cluster.leader()?;
        let next = remaining.remove(remaining.iter().position(|node| *node == leader).unwrap_or(0));
        cluster.nodes[next].process().end(PATIENCE);
        cluster.nodes[next].launch()?;
        cluster.wait_ready()?;
    }
    Ok(())
}
