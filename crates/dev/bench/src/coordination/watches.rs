//! The latency, fan-out and throughput of watches.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::CoordinationOptions;
use super::changes::{PREFIX, value};
use super::client::{Client, Target};
use super::results::{Cpu, Outcome, milliseconds};
use super::tasks::{self, PATIENCE, step};
use super::watcher::Watcher;
use crate::cluster::{Cluster, System};
use crate::error::BoxError;
use crate::table::Spread;
use crate::{etcd, probe, process};

/// Watches that are opened at the same time. The number is far below the servers' listen backlogs.
const MAX_OPENING: usize = 64;
const WARM_UP_CHANGES: usize = 5;
const WARM_UP: Duration = Duration::from_millis(300);
/// The pause before each single change, in which the servers finish the previous one.
const PAUSE: Duration = Duration::from_millis(5);

pub(super) fn latency(options: &CoordinationOptions, cluster: &Cluster) -> Outcome {
    trial(cluster, async |target| {
        let measure = async |audience: &Audience| {
            let mut writer = Writer::new(0, target.connect().await?);
            writer.one_by_one(audience, WARM_UP_CHANGES).await?;
            writer.one_by_one(audience, options.changes.get()).await
        };
        let [alone, _] = measure(&Audience::default()).await?;
        let [put, event] = Audience::during(target, 1, 1, measure).await?;
        Ok(vec![
            ("PUT without a watcher, p50 ms", alone.median),
            ("PUT with a watcher, p50 ms", put.median),
            ("until the watcher has it, p50 ms", event.median),
            ("until the watcher has it, p99 ms", event.p99),
            ("p50 beyond a PUT without a watcher, ms", event.median - alone.median),
        ])
    })
}

pub(super) fn fan_out(options: &CoordinationOptions, cluster: &Cluster, watchers: usize) -> Outcome {
    let kibibytes = || -> Result<f64, BoxError> {
        cluster.pids(true).into_iter().map(|pid| Ok(process::memory(pid)?.anonymous as f64 / 1024.0)).sum()
    };
    let changes = options.changes.get();
    trial(cluster, async |target| {
        // The memory that the first writes allocate does not belong to the watchers.
        Writer::new(0, target.connect().await?).one_by_one(&Audience::default(), changes).await?;
        let unwatched = kibibytes()?;
        let measure = async |audience: &Audience| {
            let mut writer = Writer::new(0, target.connect().await?);
            writer.one_by_one(audience, WARM_UP_CHANGES).await?;
            sleep(WARM_UP).await;
            let (watched, cpu) = (kibibytes()?, Cpu::read(cluster)?);
            let [_, last] = writer.one_by_one(audience, changes).await?;
            let mut figures = vec![
                ("until the last watcher has it, p50 ms", last.median),
                ("until the last watcher has it, p99 ms", last.p99),
                ("KiB per idle watcher", (watched - unwatched) / watchers as f64),
            ];
            figures.extend(cpu_per_event(cpu.used_since(cluster)?, changes * watchers));
            Ok(figures)
        };
        Audience::during(target, watchers, 1, measure).await
    })
}

pub(super) fn events(options: &CoordinationOptions, cluster: &Cluster) -> Outcome {
    trial(cluster, async |target| {
        let (first, mut writers) = (target.connect().await?, Vec::new());
        for number in 0..options.writers.get() {
            writers.push(Writer::new(number, first.sibling(target).await?));
        }
        let measure = async |audience: &Audience| {
            let mut write_for = async |duration| {
                let until = Instant::now() + duration;
                tasks::all(writers.iter_mut().map(|writer| writer.write_until(until))).await?;
                audience.wait_for(writers.iter().map(|writer| writer.written).sum()).await
            };
            write_for(WARM_UP).await?;
            let (before, cpu, begun) = (audience.events.get(), Cpu::read(cluster)?, Instant::now());
            write_for(options.duration).await?;
            let events = audience.events.get() - before;
            let mut figures = vec![("events/s", events as f64 / begun.elapsed().as_secs_f64())];
            figures.extend(cpu_per_event(cpu.used_since(cluster)?, events));
            Ok(figures)
        };
        Audience::during(target, options.watchers.get().into(), options.writers.get(), measure).await
    })
}

fn cpu_per_event(cpu: Cpu, events: usize) -> [(&'static str, f64); 2] {
    let each = 1e6 / events as f64;
    [("server CPU, µs per event", cpu.servers * each), ("generator CPU, µs per event", cpu.generator * each)]
}

/// Runs `load`, and adds the number of elections to its figures.
fn trial(cluster: &Cluster, load: impl AsyncFnOnce(Target) -> Outcome) -> Outcome {
    let leader = cluster.nodes[cluster.leader()?].http;
    let elections = || match cluster.system {
        System::Etcd => Ok(etcd::status(leader, PATIENCE)?.raft_term as f64),
        _ => probe::metric(leader, "scatter_leader_changes_total"),
    };
    let before = elections()?;
    let mut figures = tasks::run(load(Target::first(cluster)?))?;
    figures.push(("elections", elections()? - before));
    Ok(figures)
}

/// The progress of all watchers together.
#[derive(Default)]
struct Audience {
    watchers: usize,
    /// The number of changes received, summed over the watchers.
    events: Cell<usize>,
    progress: Notify,
}

impl Audience {
    /// Opens the watches, and reads from them until `load` ends.
    async fn during<T>(
        target: Target,
        watchers: usize,
        writers: u16,
        load: impl AsyncFnOnce(&Self) -> Result<T, BoxError>,
    ) -> Result<T, BoxError> {
        let opening = (0..watchers).map(|_| step("opening a watch", Watcher::open(target, writers)));
        let open: Vec<_> = futures::stream::iter(opening).buffer_unordered(MAX_OPENING).try_collect().await?;
        let audience = Self { watchers, ..Self::default() };
        tokio::select! {
            biased;
            Err(error) = tasks::all(open.into_iter().map(|watcher| audience.follow(watcher))) => Err(error),
            outcome = load(&audience) => outcome,
        }
    }

    async fn follow(&self, mut watcher: Watcher) -> Result<(), BoxError> {
        loop {
            let changes = watcher.read().await?;
            self.events.set(self.events.get() + changes);
            self.progress.notify_one();
        }
    }

    /// Waits until every watcher has `changes` changes.
    async fn wait_for(&self, changes: usize) -> Result<(), BoxError> {
        let wanted = changes * self.watchers;
        let wait = async {
            while self.events.get() < wanted {
                self.progress.notified().await;
            }
        };
        let missing = |_| format!("only {} of {wanted} events arrived within {PATIENCE:?}", self.events.get());
        Ok(tokio::time::timeout(PATIENCE, wait).await.map_err(missing)?)
    }
}

/// The only writer of one watched key.
struct Writer {
    number: u16,
    client: Client,
    written: usize,
}

impl Writer {
    fn new(number: u16, client: Client) -> Self {
        Self { number, client, written: 0 }
    }

    async fn write(&mut self) -> Result<(), BoxError> {
        let (key, value) = (format!("{PREFIX}{}", self.number), value(self.number, self.written));
        self.written += 1;
        step("a PUT", self.client.put(&key, value, None)).await
    }

    async fn write_until(&mut self, until: Instant) -> Result<(), BoxError> {
        loop {
            self.write().await?;
            if Instant::now() >= until {
                return Ok(());
            }
        }
    }

    /// Makes one change at a time. Returns the milliseconds until the reply, and until all watchers have the change.
    async fn one_by_one(&mut self, audience: &Audience, changes: usize) -> Result<[Spread; 2], BoxError> {
        let (mut replies, mut deliveries) = (Vec::new(), Vec::new());
        for _ in 0..changes {
            sleep(PAUSE).await;
            let (delivered, sent) = (audience.wait_for(self.written + 1), Instant::now());
            let reply = async { self.write().await.map(|()| replies.push(sent.elapsed())) };
            let delivery = async { delivered.await.map(|()| deliveries.push(sent.elapsed())) };
            tokio::try_join!(reply, delivery)?;
        }
        Ok([milliseconds(&replies)?, milliseconds(&deliveries)?])
    }
}
