//! The event loop: feeds inputs to the protocol core and executes the core's effects.
//!
//! ```text
//!   peers ──frames──▶ ┌────────┐ ──batches──▶ log thread ──Synced──┐
//!   HTTP, clients ──▶ │ driver │ ──entries──▶ apply thread ─Applied┤──▶ inbox ──▶ driver
//!   inbox, timer ───▶ └────────┘ ──frames───▶ peers                │
//! ```
//!
//! The driver shares the consensus thread with the transport. Peer frames go to the core as soon as they are read, and
//! all other events arrive through the inbox. Each iteration ends with one flush of the core, so all inputs of the
//! iteration share entries, messages and an fsync. The loop waits only on its inbox, its timer and its sockets.

mod backpressure;
mod copy_space;
mod deferred_apply;
mod degradation;
mod effects;
pub mod events;
mod load;
mod log_writes;
mod longest_iteration;
mod maintenance;
mod network;
mod peers;
mod prefetch;
mod reads;
mod requests;
mod shutdown;
mod standing;
mod status_view;
mod withdrawal;

pub use peers::Evidence;
pub use standing::DiskFinding;

use crate::apply::ApplyHandle;
use crate::cluster::gossip::GossipState;
use crate::cluster::lifetimes::Lifetimes;
use crate::cluster::policy_runner::{PolicyRunner, PolicySettings};
use crate::data_dir::lineage_file::LineageFile;
use crate::driver::events::{Inbox, Reader, Waiter};
use crate::host::resources::Resources;
use crate::requests::trace::UnsyncedTraces;
use crate::serving::{Leadership, ServingState};
use crate::storage::fsync::LogHandle;
use crate::storage::log::LogReader;
use crate::storage::read_probe::ReadProbe;
use crate::transport::Transport;
use backpressure::Backpressure;
use deferred_apply::DeferredApplies;
use longest_iteration::LongestIteration;
use reads::PendingReads;
use scatter_core::durable::Write;
use scatter_core::entry::DiskSpace;
use scatter_core::lineage::Standing;
use scatter_core::readiness::{CatchUpTracker, StallTracker};
use scatter_core::time::Instant;
use scatter_core::types::{GroupId, NodeId, RequestId, WriteId};
use scatter_core::{Effects, Input, Node};
use scatter_wire::Identity;
use shutdown::{LeadershipTransfer, Phase, TRANSFER_TIMEOUT};
use status_view::VIEW_INTERVAL;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore};

/// The maximum number of concurrent reads of old log entries. A returning node may lag in every group, and each read
/// takes a thread and up to 4 MiB.
const MAX_LOG_READS: usize = 8;

/// A request that is waiting for the core's reply.
enum PendingRequest {
    Write(Waiter, GroupId),
    /// All reads of one group from one event loop iteration.
    Read(Vec<Reader>, GroupId),
    Admin(Waiter, GroupId),
}

/// The components from which a [`Driver`] is built.
pub struct DriverParts {
    /// The protocol core.
    pub node: Node,
    /// The effects that the core produced when it recovered its state at startup. The driver executes them first.
    pub effects: Effects,
    /// The log thread.
    pub log: LogHandle,
    /// A reader for log entries that are no longer in memory.
    pub log_reader: LogReader,
    /// The file that stores the core's evidence about rollbacks.
    pub lineage_file: LineageFile,
    /// The apply thread.
    pub apply: ApplyHandle,
    /// The state shared with other threads.
    pub serving: Arc<ServingState>,
    /// The queue of events from other threads.
    pub inbox: Arc<Inbox>,
    /// The identity that this node presents in handshakes.
    pub identity: Identity,
    /// The maximum size in bytes of the writes waiting for the log. The entries waiting to be applied may total twice
    /// this size. Above either limit, the node rejects client writes.
    pub queue_bytes: usize,
    /// The policy settings.
    pub policies: PolicySettings,
    /// The gossip settings.
    pub gossip: scatter_gossip::Settings,
    /// True if an operator has drained the node.
    pub draining: bool,
}

/// The reason why the event loop stopped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExitReason {
    /// A graceful shutdown has completed.
    #[error("drained")]
    Shutdown,
    /// A fatal error occurred.
    #[error("{0}")]
    Fatal(String),
}

/// A batch of writes that has not been submitted to the log thread yet.
struct LogBatch {
    since: Instant,
    bytes: usize,
    write: WriteId,
    writes: Vec<Write>,
    may_use_reserve: bool,
}

/// The event loop's state. The loop and the transport's callbacks borrow it in turn, all on the consensus thread.
pub struct Driver {
    node: Node,
    effects: Effects,
    transport: Option<Transport>,
    log: LogHandle,
    log_reader: LogReader,
    /// See [`MAX_LOG_READS`].
    log_reads: Arc<Semaphore>,
    /// The batches not yet submitted to the log thread, oldest first.
    backlog: VecDeque<LogBatch>,
    backlog_bytes: usize,
    backpressure: Backpressure,
    queue_bytes: usize,
    apply: ApplyHandle,
    deferred: DeferredApplies,
    serving: Arc<ServingState>,
    inbox: Arc<Inbox>,
    identity: Identity,
    /// True if the node already had a bootstrap binding when the process started.
    was_bound: bool,
    pending: HashMap<RequestId, PendingRequest>,
    /// The peak number of in-flight reads and writes since the last load measurement.
    peak_requests: usize,
    next_request: u64,
    unsynced: UnsyncedTraces,
    readers: PendingReads,
    attached: BTreeSet<GroupId>,
    /// The groups that were added, were removed or changed leader in this iteration.
    changed: BTreeSet<GroupId>,
    peers: BTreeMap<NodeId, Identity>,
    network: network::NetworkReports,
    dials: peers::Dials,
    /// The node that last answered at the address of each founder and seed.
    seed_nodes: BTreeMap<String, NodeId>,
    next_seed_dial: Instant,
    lineage_file: LineageFile,
    /// The core's standing when the evidence was last reviewed.
    standing: Standing,
    evidence: Rc<RefCell<Evidence>>,
    leadership: BTreeMap<GroupId, Leadership>,
    leader_changes: u64,
    /// True if a leader has changed since `view_published_at`.
    is_view_outdated: bool,
    view_published_at: Instant,
    /// The number of fenced nodes that was last reported to the apply thread.
    fenced: usize,
    resources: Resources,
    read_probe: Option<ReadProbe>,
    gossip_settings: scatter_gossip::Settings,
    /// The gossip state, or `None` until the node belongs to a cluster.
    gossip: Option<GossipState>,
    /// The time at which the far links (routes to distant groups) are next refreshed in the routing table.
    far_routes_at: Instant,
    policy_runner: PolicyRunner,
    lifetimes: Lifetimes,
    next_policy_run: Instant,
    next_withdrawal: Instant,
    log_space: DiskSpace,
    store_space: DiskSpace,
    /// True while the apply backlog or the log backlog is over its limit.
    is_backlogged: bool,
    /// See [`Input::Congested`].
    congested: bool,
    /// True if an operator has drained the node.
    draining: bool,
    /// True if disk reads have been failing persistently.
    is_disk_failing: bool,
    phase: Phase,
    /// The leadership transfers started because the node is unhealthy or shutting down.
    transfers: BTreeMap<GroupId, LeadershipTransfer>,
    /// The earliest time at which a stopping node looks again for groups that it leads.
    next_transfer_scan: Instant,
    /// The time at which this node announced its shutdown, if its groups demote voters.
    stop_announced_at: Option<Instant>,
    /// True while a group needs this stopping node's vote for a demotion.
    awaits_demotion: bool,
    /// The earliest time at which an unhealthy node retries its leadership transfers.
    next_unhealthy_transfer: Option<Instant>,
    catching_up: CatchUpTracker,
    stalls: StallTracker,
    /// Limits how often problems with joining the cluster or finding leaders are logged, while they last.
    problem_log: Option<scatter_core::rate::LogThrottle>,
    exit_reason: Option<ExitReason>,
    /// The log write with which the node abandons its ID, if it has done so. The process exits once this write is
    /// durable.
    last_write: Option<WriteId>,
    /// The event loop's next deadline.
    deadline: Option<Instant>,
    rearm: Rc<Notify>,
}

/// A handle to the driver, shared within the consensus thread.
pub type SharedDriver = Rc<RefCell<Driver>>;

impl Driver {
    /// Creates a driver that has no transport yet.
    #[must_use]
    pub fn new(parts: DriverParts) -> SharedDriver {
        let backpressure = Backpressure::new(parts.queue_bytes, parts.node.config().disk_stall);
        let catching_up = CatchUpTracker::new(parts.node.groups());
        let mut driver = Self {
            was_bound: parts.node.record().binding.is_some(),
            standing: Standing::Starting,
            evidence: Rc::new(RefCell::new(Evidence::of(&parts.node))),
            lineage_file: parts.lineage_file,
            seed_nodes: BTreeMap::new(),
            next_seed_dial: Instant(0),
            node: parts.node,
            effects: Effects::default(),
            transport: None,
            log: parts.log,
            log_reader: parts.log_reader,
            log_reads: Arc::new(Semaphore::new(MAX_LOG_READS)),
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            backpressure,
            queue_bytes: parts.queue_bytes,
            apply: parts.apply,
            deferred: DeferredApplies::default(),
            serving: parts.serving,
            inbox: parts.inbox,
            identity: parts.identity,
            pending: HashMap::new(),
            peak_requests: 0,
            next_request: 0,
            unsynced: UnsyncedTraces::default(),
            readers: PendingReads::default(),
            attached: BTreeSet::new(),
            changed: BTreeSet::new(),
            peers: BTreeMap::new(),
            network: network::NetworkReports::default(),
            dials: peers::Dials::default(),
            leadership: BTreeMap::new(),
            leader_changes: 0,
            is_view_outdated: false,
            view_published_at: Instant(0),
            fenced: 0,
            resources: Resources::new(parts.policies.cpu_millicores),
            gossip_settings: parts.gossip,
            gossip: None,
            read_probe: ReadProbe::open(&parts.policies.data_dir),
            far_routes_at: crate::host::clock::instant(),
            policy_runner: PolicyRunner::new(parts.policies, rand::random()),
            next_policy_run: crate::host::clock::instant(),
            next_withdrawal: Instant(0),
            log_space: DiskSpace::Enough,
            store_space: DiskSpace::Enough,
            is_backlogged: false,
            congested: false,
            draining: parts.draining,
            is_disk_failing: false,
            phase: Phase::Running,
            transfers: BTreeMap::new(),
            next_transfer_scan: Instant(0),
            stop_announced_at: None,
            awaits_demotion: false,
            next_unhealthy_transfer: None,
            catching_up,
            stalls: StallTracker::default(),
            lifetimes: Lifetimes::default(),
            problem_log: None,
            exit_reason: None,
            last_write: None,
            deadline: None,
            rearm: Rc::default(),
        };
        driver.effects = parts.effects;
        Rc::new(RefCell::new(driver))
    }

    /// Sets the transport, and executes the effects that the core produced when it recovered its state at startup.
    pub fn attach_transport(&mut self, transport: Transport) {
        self.transport = Some(transport);
        self.finish_iteration();
    }

    /// Removes the transport. The driver sends no further messages.
    pub fn detach_transport(&mut self) -> Option<Transport> {
        self.transport.take()
    }

    fn step(&mut self, input: Input) {
        if matches!(input, Input::SnapshotStored { .. } | Input::Installed { .. }) {
            self.measure_spare_space();
        }
        self.node.step(crate::host::clock::now(), input, &mut self.effects);
    }

    /// Finishes an event loop iteration and executes its effects.
    fn finish_iteration(&mut self) {
        // Take the maximum of the pending requests and the waiting reads. Their sum would count some reads twice,
        // because each batch of waiting reads also appears in `pending` as one request.
        self.peak_requests = self.peak_requests.max(self.pending.len()).max(self.readers.waiting);
        self.submit_reads();
        self.withdraw_expired();
        self.execute_effects();
        if !self.is_backpressured() {
            self.submit_backlog();
        }
    }
}

/// Runs the event loop until shutdown completes or a fatal error occurs.
pub async fn run(shared: SharedDriver) -> ExitReason {
    let reason = serve(&shared).await;
    shared.borrow_mut().save_lineage();
    reason
}

async fn serve(shared: &SharedDriver) -> ExitReason {
    let (inbox, rearm) = {
        let driver = shared.borrow();
        (driver.inbox.clone(), driver.rearm.clone())
    };
    let mut events = Vec::new();
    let mut view_at = tokio::time::Instant::now();
    let mut drained_by: Option<tokio::time::Instant> = None;
    let mut timer = std::pin::pin!(tokio::time::sleep_until(view_at));
    let mut longest_iteration = LongestIteration::new(view_at);
    loop {
        // If the timer's deadline has already passed, measure the iteration from that deadline. The result then
        // includes the time for which connection tasks on this thread delayed the loop.
        let begun = tokio::time::Instant::now().min(timer.deadline());
        events = inbox.take(events);
        let wait = {
            let mut driver = shared.borrow_mut();
            for event in events.drain(..) {
                driver.on_event(event);
            }
            let now = crate::host::clock::instant();
            driver.report_network(now);
            if driver.node.deadline().is_some_and(|at| at <= now) {
                driver.step(Input::Tick);
            }
            if driver.phase > Phase::Running {
                driver.advance_shutdown();
            }
            driver.check_backlogs();
            driver.transfer_if_unhealthy();
            driver.run_policies();
            driver.finish_iteration();
            driver.run_gossip();
            if let Some(ended) = driver.exit_reason.take() {
                return ended;
            }
            if driver.phase == Phase::Stopping {
                let by = *drained_by.get_or_insert_with(|| tokio::time::Instant::now() + TRANSFER_TIMEOUT);
                let is_done = driver.pending.is_empty() && driver.transfers_completed();
                if (is_done || tokio::time::Instant::now() >= by) && !driver.awaits_demotion {
                    driver.submit_final_writes();
                    driver.leave_gossip();
                    return ExitReason::Shutdown;
                }
            }
            if tokio::time::Instant::now() >= view_at || driver.standing != driver.node.standing() {
                driver.publish_view();
                view_at = tokio::time::Instant::now() + driver.view_interval();
            }
            let gossip = driver.gossip.as_ref().filter(|_| driver.node.is_active()).and_then(GossipState::deadline);
            let deadlines = [
                driver.node.deadline(),
                gossip,
                driver.backpressure.deadline(),
                driver.deferred.deadline(),
                driver.view_deadline(),
            ];
            driver.deadline = deadlines.into_iter().flatten().min();
            driver.serving.counts.set_longest_iteration(longest_iteration.record(begun, tokio::time::Instant::now()));
            driver.deadline.map_or(VIEW_INTERVAL, |at| at.since(crate::host::clock::instant()))
        };
        // Yield periodically, so that a constantly refilled inbox cannot starve this thread's sockets.
        tokio::task::coop::consume_budget().await;
        let until = view_at.min(tokio::time::Instant::now() + wait);
        // Resetting the timer may need a system call, and most deadlines are postponed many times before they expire. A
        // running timer is therefore reset only to an earlier time. Waking too early merely costs one extra iteration.
        if timer.is_elapsed() || until < timer.deadline() {
            timer.as_mut().reset(until);
        }
        tokio::select! {
            () = inbox.filled() => {}
            () = rearm.notified() => {}
            () = &mut timer => {}
        }
    }
}
