//! `scatterctl backup follow`: starts, continues and ends chains.

mod layout;
mod recorder;
mod refusals;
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
use super::moment::{CLOCK_TOLERANCE, Moment};
use super::replay::RestorePoint;
use super::signals::Signals;
use super::store::Store;
use super::{create, retention, temporary_error};
use crate::duration::in_words;
use crate::error::{Exit, Failure};
use crate::keys::Pacer;
use crate::output::{Output, print_stderr};
use crate::remote::Remote;
use crate::server::Effect;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use layout::Layout;
use recorder::{Recorder, take_mark};
use refusals::{Refusals, is_permanent};
use reqwest::Method;
use scatter_protocol::types::Version;
use serde_json::json;
use std::cell::Cell;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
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
/// The time for a last restore point after a signal. Docker kills a container after 10 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) async fn follow(remote: &Remote, options: Follow) -> Result<(), Failure> {
    pin_mmap_threshold();
    let (mut signals, target) = (Signals::install()?, Store::open(&options.target)?);
    tempfile::tempfile().map_err(temporary_error)?;
    let (hold, pause) = (Hold::new(options.hold), Cell::new(MIN_PAUSE));
    announce_retention(&options);
    let (established, refusals, is_stopping) = Default::default();
    let follower = Follower { remote, target, options, hold, established, refusals, is_stopping, pause };
    let mut run = pin!(follower.run());
    if let Ok(result) = signals.guard(run.as_mut().map(Ok)).await {
        return result;
    }
    follower.is_stopping.send_replace(true);
    // Giving up needs no cleanup, because each file appears atomically and after its predecessor.
    let last =
        timeout(STOP_TIMEOUT, run).map(|it| it.unwrap_or_else(|_| Err(gap(format!("{STOP_TIMEOUT:?} have passed")))));
    match signals.guard(last).await {
        Ok(()) => print_stderr("stored a last restore point"),
        Err(Failure { text, .. }) => print_stderr(&format!("warning: the backup may lack the last writes: {text}")),
    }
    Ok(())
}

fn announce_retention(Follow { keep_for, full_every, .. }: &Follow) {
    let Some(keep_for) = keep_for else { return };
    print_stderr(&format!("keeping restore points for {}", in_words(*keep_for)));
    if keep_for < full_every {
        let interval = in_words(*full_every);
        print_stderr(&format!(
            "warning: --keep-for is shorter than the {interval} between full backups; check its unit"
        ));
    }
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
    refusals: Refusals,
    /// True after a signal.
    is_stopping: watch::Sender<bool>,
    pause: Cell<Duration>,
}

impl Follower<'_> {
    /// Runs one task for each chain. A chain continues during its successor's full backup, so their periods overlap.
    /// Succeeds once a restore point has all writes from before a signal.
    async fn run(&self) -> Result<(), Failure> {
        let chains = Chain::find_all(&self.target).await?;
        let (mut last, mut tasks) = (self.last_point(&chains).await?, FuturesUnordered::new());
        self.make_room(chains).await?;
        for number in 0..u64::MAX {
            let (guard, mut successor_due) = oneshot::channel();
            let store = last.as_ref().map_or_else(|| self.target.child(&chain::new_name()), |last| last.chain.clone());
            let (has_point, unreported, successor_guard) = (Cell::new(false), Cell::new(None), Cell::new(Some(guard)));
            let task = Task { follower: self, number, store, has_point, unreported, successor_guard };
            tasks.push(task.run(last.take()));
            loop {
                tokio::select! {
                    biased;
                    Some(result) = tasks.next() => if result? == End::Stopped {
                        return Ok(());
                    },
                    _ = &mut successor_due => break,
                }
            }
            // A new chain would leave its cut open when the time runs out.
            if *self.is_stopping.borrow() {
                break;
            }
        }
        while let Some(end) = tasks.next().await {
            if end? == End::Stopped {
                return Ok(());
            }
        }
        Err(gap("the chain has ended"))
    }

    /// Returns the target's last restore point, if its chain is intact.
    async fn last_point(&self, chains: &[Chain]) -> Result<Option<RestorePoint>, Failure> {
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

    /// Applies `--keep-for` from the cluster's last stored restore point, because a full target accepts no new one.
    async fn make_room(&self, chains: Vec<Chain>) -> Result<(), Failure> {
        let Some(keep_for) = self.options.keep_for.filter(|_| chains.len() > 1) else { return Ok(()) };
        let mark = take_mark(self).await?;
        // A chain that was written with a fast clock must not expire its successors.
        let is_past =
            |chain: &Chain| chain.intact_until.is_some_and(|last| last.since(Moment::now()) <= CLOCK_TOLERANCE);
        let own = chains.into_iter().filter(|chain| chain.is_of(mark.origin()) || chain.origin().is_none());
        let own = Vec::from_iter(own);
        if let Some(last) = own.iter().rfind(|chain| is_past(chain)) {
            retention::delete_chains(&own, last, keep_for, self.options.every).await;
        }
        Ok(())
    }

    /// Permanent errors before the first restore point indicate a wrong setup. Later ones are retried for a while.
    fn is_fatal(&self, failure: &Failure) -> bool {
        if self.established.get().is_none() { is_permanent(failure) } else { self.refusals.is_final(failure) }
    }
}

/// The reason why the work on a chain has ended.
#[derive(PartialEq, Eq)]
enum End {
    /// Another chain takes over.
    Replaced,
    /// The chain has a restore point that began after the signal.
    Stopped,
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
    async fn run(self, last: Option<RestorePoint>) -> Result<End, Failure> {
        let (follower, is_new, started) = (self.follower, last.is_none(), Instant::now());
        print_stderr(&format!("{} {}", if is_new { "starting" } else { "continuing" }, self.store));
        let (queue, queued) = mpsc::channel(uploads::MAX_QUEUED_FILES);
        // The queued restore points are stored even after a gap.
        let work = futures::future::try_join(self.record(last, queue).map(Ok), self.upload(queued, is_new));
        let (is_fatal, failure) = tokio::select! {
            result = work => match result {
                Ok((Ok(end), ())) => return Ok(end),
                // A new chain can overcome the rejection of a stored cursor.
                Ok((Err(failure), ())) => (is_new && follower.is_fatal(&failure), failure),
                Err(unstored) => (is_permanent(&unstored), unstored),
            },
            damage = self.maintain() => (false, damage),
        };
        if is_new && !self.has_point.get() {
            // Retention deletes what remains.
            let _ = timeout(create::CLEANUP_TIMEOUT, retention::delete(&self.store)).await;
        }
        if is_fatal {
            // Supervisors do not restart a command after invalid arguments, and these have worked.
            let is_mistaken = failure.exit == Exit::Usage && follower.established.get().is_some();
            return Err(if is_mistaken { super::error(failure.text) } else { failure });
        }
        print_stderr(&format!("warning: {} has ended: {}", self.store, failure.text));
        let pause = if started.elapsed() > MAINTENANCE_INTERVAL { MIN_PAUSE } else { follower.pause.get() };
        follower.pause.set(MAX_PAUSE.min(pause * 2));
        sleep(pause).await;
        Ok(End::Replaced)
    }

    /// Queues change files until the chain overlaps its successor, or the follower stops.
    async fn record(&self, last: Option<RestorePoint>, queue: mpsc::Sender<Upload>) -> Result<End, Failure> {
        let follower = self.follower;
        let (mut recorder, base) = match last {
            Some(last) => (Recorder::resume(follower, queue, &last), last.point.base),
            None => {
                let start = timeout(START_TIMEOUT, Recorder::start(follower, queue, self.prepare().await?));
                let mut recorder = start.await.map_err(|_| gap("its watches did not start in time"))??;
                let base = self.full_backup(&mut recorder).await?;
                (recorder, base)
            }
        };
        let mut signal = follower.is_stopping.subscribe();
        loop {
            let is_stopping = *signal.borrow_and_update();
            let (started, is_last) = (Instant::now(), follower.established.get() > Some(self.number));
            let file = recorder.round(&base).await?;
            if is_stopping || is_last {
                return Ok(if is_stopping { End::Stopped } else { End::Replaced });
            }
            if recorder.during(timeout_at(started + follower.options.every, signal.changed())).await?.is_ok() {
                continue;
            }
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

    async fn full_backup(&self, recorder: &mut Recorder<'_>) -> Result<Base, Failure> {
        let cut = recorder.during(Cut::take_marked(self.follower.remote, &self.follower.hold)).await??;
        let Moment(received_ms) = Moment::now();
        // Once the watches have passed the cut, a rollback that loses any of its writes resets them.
        let passed = recorder.catch_up(Version(cut.version)).await;
        recorder.during(self.store_cut(cut, received_ms, passed)).await?
    }

    /// Copies a cut if the watches have `passed` it, and frees it in any case.
    async fn store_cut(&self, cut: Cut, received_ms: u64, passed: Result<(), Failure>) -> Result<Base, Failure> {
        let Follower { remote, options, .. } = self.follower;
        let copied = ready(passed).and_then(|()| copy(remote, &cut, &self.store, options.rate)).await;
        cut.free(remote, &mut Signals::install()?).await?;
        let manifest = copied?;
        manifest.check_sizes(&self.store.list().await?).map_err(|defect| defect.failure(&self.store))?;
        self.store.put(manifest::NAME, manifest.encode()?).await?;
        let base = Base {
            cluster: cut.cluster,
            cluster_name: cut.cluster_name,
            version: manifest.summary.version,
            received_ms,
        };
        self.unreported.set(Some((manifest.summary, cut.taken)));
        Ok(base)
    }

    async fn upload(&self, mut queued: mpsc::Receiver<Upload>, is_new: bool) -> Result<(), Failure> {
        let Follower { remote, options, established, refusals, .. } = self.follower;
        // The files since the last restore point.
        let mut loose = Vec::new();
        while let Some(upload) = queued.recv().await {
            loose.push(upload.name);
            if let Err(failure) = upload.store(&self.store, !is_new && !self.has_point.get()).await {
                // No follower continues from these files, and they may fill the target.
                while let Some(name) = loose.pop()
                    && self.store.delete(&name.to_string()).await.is_ok()
                {}
                return Err(failure);
            }
            let Some(time) = upload.name.time else { continue };
            loose.clear();
            refusals.clear();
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
        Ok(())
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
                    let delete = async |chains: Vec<Chain>| {
                        retention::delete_chains(&chains, &current, keep_for, options.every).await;
                        Ok(())
                    };
                    Chain::find_all(target).and_then(delete).await
                }
                (result, _) => result.map(drop),
            };
            if let Err(Failure { text, .. }) = result {
                print_stderr(&format!("warning: cannot check the chains in {target}: {text}"));
            }
            sleep(options.keep_for.unwrap_or(Duration::MAX).clamp(MIN_PAUSE, MAINTENANCE_INTERVAL)).await;
        }
    }
}
