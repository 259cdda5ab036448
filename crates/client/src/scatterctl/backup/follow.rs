//! `scatterctl backup follow`: starts, continues and ends chains.

mod layout;
mod recorder;
mod segment;
mod uploads;

pub(super) use layout::segment_path;

use super::arguments::Follow;
use super::catalog::MARKER;
use super::chain::{self, Chain};
use super::change_file::Base;
use super::copy::copy;
use super::cut::{Cut, Hold};
use super::manifest::{self, Defect, Summary};
use super::moment::Moment;
use super::replay::RestorePoint;
use super::signals::Signals;
use super::store::Store;
use super::{create, retention, temporary_error};
use crate::error::{Exit, Failure};
use crate::keys::Pacer;
use crate::output::{Output, print_stderr};
use crate::remote::Remote;
use crate::server::Effect;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use layout::Layout;
use recorder::Recorder;
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use uploads::Upload;

const REPORT_PATH: &str = "/v1/last-restore-point";
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A new chain gives up if its watches have not started by then. They may hold capacity that the current chain needs.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A chain with this many change files gets a successor even before `--full-every`.
const MAX_CHAIN_FILES: u32 = 50_000;
/// The pause after a failed chain doubles between these bounds, because each attempt costs a full backup.
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The interval at which the follower checks its chain's files and applies `--keep-for`.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(600);

pub(super) async fn follow(remote: &Remote, options: Follow) -> Result<(), Failure> {
    pin_mmap_threshold();
    let (mut signals, target) = (Signals::install()?, Store::open(&options.target)?);
    tempfile::tempfile().map_err(temporary_error)?;
    let (hold, pause) = (Hold::new(options.hold), Cell::new(MIN_PAUSE));
    let follower = Follower { remote, target, options, hold, established: Cell::new(None), pause };
    // A signal needs no cleanup, because each file appears atomically and after its predecessor.
    signals.guard(follower.run().map(Ok)).await.unwrap_or(Ok(()))
}

/// Makes glibc return large buffers to the OS. By default, it raises its threshold for `mmap` after the first full
/// backup. Each of up to eight arenas per core then retains about 10 MiB.
fn pin_mmap_threshold() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the call takes only integers. It sets a variable that glibc itself updates while other threads allocate.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

pub(super) async fn unfollow(remote: &Remote, output: &Output) -> Result<(), Failure> {
    Pacer::new(remote).send(|| remote.data_request(Method::DELETE, REPORT_PATH), Effect::Write).await?;
    output.done(&json!({ "following": false }), "the cluster no longer expects restore points")
}

/// Returns an error that a new chain can overcome.
fn gap(cause: impl ToString) -> Failure {
    Failure::new(Exit::Unavailable, cause.to_string())
}

struct Follower<'a> {
    remote: &'a Remote,
    target: Store,
    options: Follow,
    hold: Hold,
    /// The number of the latest task that has stored a restore point.
    established: Cell<Option<u64>>,
    pause: Cell<Duration>,
}

impl Follower<'_> {
    /// Runs one task for each chain. A chain continues during its successor's full backup, so their periods overlap.
    async fn run(&self) -> Result<(), Failure> {
        let (mut last, mut tasks) = (self.last_point().await?, FuturesUnordered::new());
        for number in 0..u64::MAX {
            let (guard, mut successor_due) = oneshot::channel();
            let store = last.as_ref().map_or_else(|| self.target.child(&chain::new_name()), |last| last.chain.clone());
            let (has_point, unreported, successor_guard) = (Cell::new(false), Cell::new(None), Cell::new(Some(guard)));
            let task = Task { follower: self, number, store, has_point, unreported, successor_guard };
            tasks.push(task.run(last.take()));
            loop {
                tokio::select! {
                    biased;
                    Some(result) = tasks.next() => result?,
                    _ = &mut successor_due => break,
                }
            }
        }
        Ok(())
    }

    /// Returns the target's last restore point, if its chain is intact.
    async fn last_point(&self) -> Result<Option<RestorePoint>, Failure> {
        let chains = Chain::find_all(&self.target).await?;
        if chains.iter().any(|chain| chain.store.to_string() == self.target.to_string()) {
            return Err(Failure::new(Exit::Usage, format!("{} is a chain; pass its parent directory", self.target)));
        }
        let newest = chains.iter().rev().find_map(|chain| Some((chain, chain.last()?)));
        let Some((chain, time)) = newest else { return Ok(None) };
        let last = match chain.check() {
            Ok(()) => RestorePoint::open((chain.store.clone(), time)).await,
            Err(failure) => Err(failure),
        };
        Ok(last.inspect_err(|failure| print_stderr(&format!("cannot continue {}: {}", chain.store, failure.text))).ok())
    }

    /// Permanent errors before the first restore point indicate a wrong setup. All later errors are retried.
    fn is_fatal(&self, failure: &Failure) -> bool {
        self.established.get().is_none() && !failure.is_temporary() && failure.status != Some(StatusCode::GONE)
    }
}

/// The work on one chain.
struct Task<'a> {
    follower: &'a Follower<'a>,
    number: u64,
    store: Store,
    /// True once this task has stored a restore point.
    has_point: Cell<bool>,
    /// The full backup and the time of its cut. It is reported with the first restore point, because a chain without
    /// one cannot be restored, and is deleted if it fails.
    unreported: Cell<Option<(Summary, std::time::Instant)>>,
    /// The next chain starts when this is dropped.
    successor_guard: Cell<Option<oneshot::Sender<()>>>,
}

impl Task<'_> {
    async fn run(self, last: Option<RestorePoint>) -> Result<(), Failure> {
        let (follower, is_new, started) = (self.follower, last.is_none(), Instant::now());
        print_stderr(&format!("{} {}", if is_new { "starting" } else { "continuing" }, self.store));
        let (queue, queued) = mpsc::channel(uploads::MAX_QUEUED_FILES);
        // The queued restore points are stored even after a gap.
        let result = tokio::select! {
            (recorded, ()) = futures::future::join(self.record(last, queue), self.upload(queued)) => recorded,
            damage = self.maintain() => Err(damage),
        };
        let Err(failure) = result else { return Ok(()) };
        if is_new && !self.has_point.get() {
            // Retention deletes what remains.
            let _ = timeout(create::CLEANUP_TIMEOUT, retention::delete(&self.store)).await;
        }
        if is_new && follower.is_fatal(&failure) {
            return Err(failure);
        }
        print_stderr(&format!("warning: {} has ended: {}", self.store, failure.text));
        let pause = if started.elapsed() > MAINTENANCE_INTERVAL { MIN_PAUSE } else { follower.pause.get() };
        follower.pause.set(MAX_PAUSE.min(pause * 2));
        sleep(pause).await;
        Ok(())
    }

    /// Queues change files until the chain overlaps its successor.
    async fn record(&self, last: Option<RestorePoint>, queue: mpsc::Sender<Upload>) -> Result<(), Failure> {
        let follower = self.follower;
        let (mut recorder, base) = match last {
            Some(last) => (Recorder::resume(follower, queue, &last), last.point.base),
            None => {
                let start = timeout(START_TIMEOUT, Recorder::start(follower, queue, self.prepare().await?));
                let mut recorder = start.await.map_err(|_| gap("its watches did not start in time"))??;
                let base = recorder.during(self.full_backup()).await??;
                (recorder, base)
            }
        };
        loop {
            let (started, is_last) = (Instant::now(), follower.established.get() > Some(self.number));
            let file = recorder.round(&base).await?;
            if is_last {
                return Ok(());
            }
            recorder.during(sleep_until(started + follower.options.every)).await?;
            let age = Moment::now().since(Moment(base.received_ms));
            if self.has_point.get() && (age >= follower.options.full_every || file.number >= MAX_CHAIN_FILES) {
                self.successor_guard.set(None);
            }
        }
    }

    /// Checks the target and the cluster. Returns the watches to start.
    async fn prepare(&self) -> Result<Layout, Failure> {
        let Follower { remote, hold, .. } = self.follower;
        self.store.create().await?;
        self.store.put(MARKER, Vec::new()).await?;
        // This cut only shows the groups. The cut of the full backup must follow the start of the watches.
        let cut = Cut::take_marked(remote, hold).await?;
        cut.free(remote, &mut Signals::install()?).await?;
        Ok(Layout::new(cut.cluster.clone(), &cut.boundaries()))
    }

    async fn full_backup(&self) -> Result<Base, Failure> {
        let Follower { remote, options, hold, .. } = self.follower;
        let cut = Cut::take_marked(remote, hold).await?;
        let Moment(received_ms) = Moment::now();
        let copied = copy(remote, &cut, &self.store, options.rate).await;
        cut.free(remote, &mut Signals::install()?).await?;
        let manifest = copied?;
        manifest.check_sizes(&self.store.list().await?).map_err(|defect| defect.failure(&self.store))?;
        self.store.put(manifest::NAME, manifest.encode()?).await?;
        let base = Base { cluster: cut.cluster, version: manifest.summary.version, received_ms };
        self.unreported.set(Some((manifest.summary, cut.taken)));
        Ok(base)
    }

    async fn upload(&self, mut queued: mpsc::Receiver<Upload>) {
        let Follower { remote, options, established, .. } = self.follower;
        while let Some(upload) = queued.recv().await {
            if let Err(Failure { text, .. }) = upload.store(&self.store).await {
                return print_stderr(&format!("warning: {text}"));
            }
            let Some(time) = upload.name.time else { continue };
            if !self.has_point.replace(true) {
                established.update(|latest| latest.max(Some(self.number)));
                // The credentials may not allow deletes. A marker next to a restore point has no meaning.
                let _ = self.store.delete(MARKER).await;
                print_stderr(&format!("stored this run's first restore point in {}: {time}", self.store));
            }
            if let Some((summary, taken)) = self.unreported.take() {
                create::record(remote, &summary, taken).await;
            }
            let (age, every) = (Moment::now().since(time).as_millis(), options.every.as_millis());
            let report = remote.data_request(Method::PUT, &format!("{REPORT_PATH}?age={age}ms&every={every}ms"));
            // The next report replaces a lost one, and the cluster raises an alert if none arrives.
            let _ = timeout(REPORT_TIMEOUT, remote.send(report, Effect::Write)).await;
        }
    }

    /// Applies `--keep-for`. Returns if a file of the chain has disappeared.
    async fn maintain(&self) -> Failure {
        let Follower { target, options, .. } = self.follower;
        while !self.has_point.get() {
            sleep(MIN_PAUSE).await;
        }
        loop {
            let result = match (Chain::examine(self.store.clone()).await, options.keep_for) {
                (Ok(Chain { defect: Some(defect), .. }), _) if !matches!(defect, Defect::Unreadable(_)) => {
                    return defect.failure(&self.store);
                }
                (Ok(current), Some(keep_for)) => {
                    retention::delete_chains(target, &current, keep_for, options.every).await
                }
                (result, _) => result.map(drop),
            };
            if let Err(Failure { text, .. }) = result {
                print_stderr(&format!("warning: cannot check or delete the chains in {target}: {text}"));
            }
            sleep(options.keep_for.unwrap_or(Duration::MAX).clamp(MIN_PAUSE, MAINTENANCE_INTERVAL)).await;
        }
    }
}
