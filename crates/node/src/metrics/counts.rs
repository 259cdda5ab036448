//! The counters and histograms that the node's threads update on their hot paths. Counters avoid shared cache lines.

use super::{ContendedKeys, CutCounts, TxnCounts, WatchCounts};
use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::{Gauge, Registry};
use scatter_api::ApiMetrics;
use scatter_core::applier::ApplyOutput;
use scatter_core::degradation::Timings;
use scatter_core::effects::{ApplierTask, Apply, Refused, Reply};
use scatter_core::input::Input;
use scatter_core::message::SnapshotPiece;
use scatter_core::policy::Outcome as PolicyOutcome;
use scatter_service::metrics::{Counters, Durations, Sizes};
use scatter_wire::ReadSource;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The reason why a proposal failed. The discriminant is the counter index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ProposalFailure {
    NotLeader,
    NoReplica,
    Overloaded,
    DiskFull,
    Draining,
    Lost,
    Other,
}

impl ProposalFailure {
    const NAMES: [&str; 7] =
        ["not_leader", "no_replica", "overloaded", "disk_full", "draining", "leadership_lost", "other"];
}

/// How a local replica served a read. The discriminant is the counter index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServedRead {
    /// The leader served the read under its lease.
    Lease,
    /// The leader served the read after a ReadIndex round.
    Quorum,
    /// A replica served the read from its applied state, which may be stale.
    Stale,
    /// A voting follower served the read linearizably.
    Member,
}

impl ServedRead {
    const NAMES: [&str; 4] = ["lease", "quorum", "stale", "member"];
}

impl From<ReadSource> for ServedRead {
    fn from(source: ReadSource) -> Self {
        match source {
            ReadSource::Lease | ReadSource::HotLease => Self::Lease,
            ReadSource::Quorum | ReadSource::HotQuorum => Self::Quorum,
            ReadSource::Stale => Self::Stale,
            ReadSource::Member | ReadSource::MemberInLeaseMode => Self::Member,
        }
    }
}

/// The kinds of group operation, in counter order.
const OPERATIONS: [&str; 3] = ["merge", "repartition", "split"];

/// The index of a split in [`OPERATIONS`].
const SPLIT: usize = 2;

/// The policy actions and outcomes. The counter index of a pair is `action * OUTCOMES.len() + outcome`. One more
/// counter, for blocked actions, comes last.
const ACTIONS: [&str; 6] = ["change_members", "demote", "transfer_leader", "split", "merge", "repartition"];
const OUTCOMES: [&str; 3] = ["done", "refused", "failed"];

/// The number of snapshot counters: snapshots sent, bytes sent, snapshots installed and bytes received.
const SNAPSHOT_COUNTS: usize = 4;

/// The node's counters, shared by all threads.
pub struct NodeCounts {
    /// The metrics of transactions.
    pub transactions: TxnCounts,
    /// The keys for which requests compete.
    pub contended_keys: ContendedKeys,
    /// The metrics of the node's own data API, once it serves.
    pub api: OnceLock<ApiMetrics>,
    /// The metrics of watches.
    pub watches: WatchCounts,
    /// The metrics of cuts and backups.
    pub cuts: CutCounts,
    decided: Counters,
    failed: Counters,
    ballots: Counters,
    reads: Counters,
    pages: Counters,
    rows: Counters,
    expired: Counters,
    longest_iteration: Gauge,
    snapshots: [Counters; SNAPSHOT_COUNTS],
    /// The numbers of started, committed and aborted group operations.
    operations: [Counters; 3],
    operation_seconds: Durations,
    policies: Counters,
    entry_commands: Sizes,
    apply_entries: Sizes,
    apply_wait: Durations,
    apply: Durations,
    apply_timings: Mutex<Timings>,
    /// The number of jobs queued for the apply thread.
    jobs: AtomicU64,
    /// The number of registered long polls.
    waiters: AtomicU64,
}

impl NodeCounts {
    /// Creates all counters at zero.
    pub fn new() -> prometheus::Result<Self> {
        let plain = |name, help| Counters::new(name, help, &[], &[vec![]]);
        let labelled = |name, help, label, names: &[&'static str]| {
            let series: Vec<_> = names.iter().map(|name| vec![*name]).collect();
            Counters::new(name, help, &[label], &series)
        };
        let duration = |name, help| Durations::new(name, help, &[], &[vec![]]);
        Ok(Self {
            transactions: TxnCounts::new()?,
            contended_keys: ContendedKeys::default(),
            api: OnceLock::new(),
            watches: WatchCounts::new()?,
            cuts: CutCounts::new()?,
            decided: plain("scatter_proposals_decided_total", "Commands proposed by this node that were decided.")?,
            failed: labelled(
                "scatter_proposals_failed_total",
                "Commands proposed by this node that were rejected or lost in a leader change, by reason.",
                "reason",
                &ProposalFailure::NAMES,
            )?,
            ballots: plain("scatter_ballots_total", "Times a local replica promised a higher ballot.")?,
            reads: labelled(
                "scatter_replica_reads_total",
                "Reads served by local replicas, by read path.",
                "path",
                &ServedRead::NAMES,
            )?,
            pages: labelled(
                "scatter_scan_pages_total",
                "Scan pages served by local replicas, by read path.",
                "path",
                &ServedRead::NAMES,
            )?,
            rows: plain("scatter_scan_rows_total", "Rows in the scan pages served by local replicas.")?,
            expired: plain(
                "scatter_reads_expired_total",
                "Queued reads and scan pages that were dropped because their client had stopped waiting.",
            )?,
            longest_iteration: Gauge::new(
                "scatter_consensus_longest_turn_seconds",
                "Longest event loop iteration of the consensus thread in the last minute, including any late start.",
            )?,
            waiters: AtomicU64::new(0),
            snapshots: [
                plain("scatter_snapshots_sent_total", "Outgoing snapshots started.")?,
                plain("scatter_snapshots_sent_bytes_total", "Bytes of snapshots sent.")?,
                plain("scatter_snapshots_installed_total", "Incoming snapshots installed.")?,
                plain("scatter_snapshots_received_bytes_total", "Bytes of snapshots received.")?,
            ],
            operations: [
                labelled(
                    "scatter_group_operations_started_total",
                    "Group operations started by groups that this node leads, by kind.",
                    "operation",
                    &OPERATIONS,
                )?,
                labelled(
                    "scatter_group_operations_committed_total",
                    "Group operations committed by groups that this node leads, by kind.",
                    "operation",
                    &OPERATIONS,
                )?,
                labelled(
                    "scatter_group_operations_aborted_total",
                    "Group operations aborted by groups that this node leads, by kind.",
                    "operation",
                    &OPERATIONS,
                )?,
            ],
            operation_seconds: duration(
                "scatter_group_operation_seconds",
                "Duration of a merge or repartition until its decision, measured at the target group's leader.",
            )?,
            policies: {
                let pairs = ACTIONS.iter().flat_map(|action| OUTCOMES.map(|ending| vec![*action, ending]));
                Counters::new(
                    "scatter_policy_decisions_total",
                    "Policy decisions by action and outcome; waiting means that an action is due but blocked.",
                    &["action", "outcome"],
                    &pairs.chain([vec!["nothing", "waiting"]]).collect::<Vec<_>>(),
                )?
            },
            entry_commands: Sizes::new("scatter_entry_commands", "Commands per decided entry proposed by this node.")?,
            apply_entries: Sizes::new("scatter_apply_entries", "Entries applied in one write to the data store.")?,
            apply_wait: duration(
                "scatter_apply_wait_seconds",
                "Time that decided entries spent in the apply thread's queue.",
            )?,
            apply: duration("scatter_apply_seconds", "Time to apply entries in one write to the data store.")?,
            apply_timings: Mutex::default(),
            jobs: AtomicU64::new(0),
        })
    }

    /// Registers all counters with `registry`.
    pub fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        let counters = [
            &self.decided,
            &self.failed,
            &self.ballots,
            &self.reads,
            &self.pages,
            &self.rows,
            &self.expired,
            &self.policies,
        ];
        let counters = counters.into_iter().chain(&self.snapshots).chain(&self.operations).cloned().map(boxed);
        let sizes = [&self.entry_commands, &self.apply_entries].map(|sizes| boxed(sizes.clone()));
        let durations =
            [&self.apply_wait, &self.apply, &self.operation_seconds].map(|durations| boxed(durations.clone()));
        self.transactions.register(registry)?;
        self.cuts.register(registry)?;
        self.watches.register(registry)?;
        registry.register(Box::new(self.longest_iteration.clone()))?;
        counters.chain(sizes).chain(durations).try_for_each(|collector| registry.register(collector))
    }

    /// Counts the locally proposed commands in decided entries.
    pub fn on_decided(&self, apply: &Apply) {
        for (_, requests) in &apply.waiting {
            self.decided.add(0, requests.len() as u64);
            self.entry_commands.observe(requests.len());
        }
    }

    /// Counts a proposal that failed before it reached the state machine.
    pub fn on_failed(&self, reply: &Reply) {
        let reason = match reply {
            Reply::Lost => ProposalFailure::Lost,
            Reply::Refused(Refused::NotLeader { .. }) => ProposalFailure::NotLeader,
            Reply::Refused(Refused::NoReplica) => ProposalFailure::NoReplica,
            Reply::Refused(Refused::Overloaded) => ProposalFailure::Overloaded,
            Reply::Refused(Refused::DiskFull) => ProposalFailure::DiskFull,
            Reply::Refused(Refused::Invalid(_) | Refused::GivenUp(_) | Refused::Later(_))
            | Reply::Done
            | Reply::GroupCreated { .. }
            | Reply::ReadNow { .. } => ProposalFailure::Other,
        };
        self.failed.increment(reason as usize);
    }

    /// Counts a command that was rejected during shutdown.
    pub fn on_draining(&self) {
        self.failed.increment(ProposalFailure::Draining as usize);
    }

    /// Counts a local replica's promise of a higher ballot.
    pub fn on_ballot(&self) {
        self.ballots.increment(0);
    }

    /// Counts a read served by a local replica.
    pub fn on_read(&self, path: ServedRead) {
        self.reads.increment(path as usize);
    }

    /// Counts a scan page and its rows.
    pub fn on_page(&self, path: ServedRead, rows: usize) {
        self.pages.increment(path as usize);
        self.rows.add(0, rows as u64);
    }

    /// Counts a read or scan page that was dropped after its deadline.
    pub fn on_expired(&self) {
        self.expired.increment(0);
    }

    /// Publishes the duration of the longest recent event loop iteration.
    pub fn set_longest_iteration(&self, duration: Duration) {
        self.longest_iteration.set(duration.as_secs_f64());
    }

    /// Sets the number of registered long polls.
    pub fn set_waiters(&self, waiters: usize) {
        self.waiters.store(waiters as u64, Ordering::Relaxed);
    }

    /// Returns the number of registered long polls.
    #[must_use]
    pub fn waiters(&self) -> u64 {
        self.waiters.load(Ordering::Relaxed)
    }

    /// Counts a split of a group that this node leads.
    pub fn on_split(&self) {
        let [started, committed, _] = &self.operations;
        started.increment(SPLIT);
        committed.increment(SPLIT);
    }

    /// Counts the start of a merge or repartition in which this node leads the group that receives the range.
    pub fn on_operation_began(&self, merge: bool) {
        self.operations[0].increment(usize::from(!merge));
    }

    /// Counts the commit or abort of a merge or repartition, and records its duration.
    pub fn on_operation_ended(&self, merge: bool, committed: bool, took: Duration) {
        let [_, committed_ones, aborted] = &self.operations;
        if committed { committed_ones } else { aborted }.increment(usize::from(!merge));
        self.operation_seconds.observe(0, took);
    }

    /// Counts a finished policy command by action name and outcome.
    pub fn on_policy_ended(&self, action: &str, outcome: PolicyOutcome) {
        if let Some(index) = ACTIONS.iter().position(|known| *known == action) {
            let ending = match outcome {
                PolicyOutcome::Done => 0,
                PolicyOutcome::Rejected => 1,
                PolicyOutcome::Failed => 2,
            };
            self.policies.increment(index * OUTCOMES.len() + ending);
        }
    }

    /// Counts an action that a policy finds necessary but cannot take at present.
    pub fn on_policy_blocked(&self) {
        self.policies.increment(ACTIONS.len() * OUTCOMES.len());
    }

    /// Records that a job was queued for the apply thread.
    pub fn on_job(&self) {
        self.jobs.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that the apply thread dequeued a job.
    pub fn on_job_taken(&self) {
        self.jobs.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the number of jobs queued for the apply thread.
    #[must_use]
    pub fn jobs(&self) -> u64 {
        self.jobs.load(Ordering::Relaxed)
    }

    /// Records the size, queueing time and duration of an applied batch.
    pub fn on_applied(&self, entries: usize, waited: Duration, took: Duration) {
        self.apply_entries.observe(entries);
        self.apply_wait.observe(0, waited);
        self.apply.observe(0, took);
        self.apply_timings.lock().add(waited + took);
    }

    /// Returns the number of applied batches and their total duration, including the queueing time.
    #[must_use]
    pub fn apply_timings(&self) -> Timings {
        *self.apply_timings.lock()
    }

    /// Counts an outgoing snapshot chunk.
    pub fn on_snapshot_read(&self, input: &Input) {
        let [sent, sent_bytes, _, _] = &self.snapshots;
        if let Input::SnapshotRead { piece: SnapshotPiece { cursor, chunk, .. }, .. } = input
            && !chunk.is_empty()
        {
            sent.add(0, u64::from(cursor.is_none()));
            sent_bytes.add(0, chunk.len() as u64);
        }
    }

    /// Counts an incoming snapshot chunk, if `order` contains one.
    pub fn on_instruction(&self, order: &ApplierTask, done: &ApplyOutput) {
        if let ApplierTask::StoreSnapshot { chunk, .. } = order {
            let [_, _, _, received_bytes] = &self.snapshots;
            received_bytes.add(0, chunk.len() as u64);
            self.on_snapshot_stored(done);
        }
    }

    /// Counts a snapshot as installed if the chunk that was just stored completed that snapshot.
    pub fn on_snapshot_stored(&self, done: &ApplyOutput) {
        let [_, _, installed, _] = &self.snapshots;
        let whole = done.inputs.iter().any(|input| matches!(input, Input::Installed { .. }));
        installed.add(0, u64::from(whole));
    }
}

fn boxed(collector: impl Collector + 'static) -> Box<dyn Collector> {
    Box::new(collector)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use scatter_core::types::{GroupId, Incarnation, NodeId, ReplicaName, RequestId, Slot};

    #[test]
    fn each_event_increments_its_counter() {
        let counts = NodeCounts::new().unwrap();
        let registry = Registry::new();
        counts.register(&registry).unwrap();
        let group = GroupId(1);
        let waiting = vec![(Slot(1), vec![RequestId(1), RequestId(2), RequestId(3)]), (Slot(2), vec![RequestId(4)])];
        counts.on_decided(&Apply { group, entries: Vec::new(), waiting });
        counts.on_failed(&Reply::Lost);
        counts.on_failed(&Reply::Refused(Refused::Overloaded));
        counts.on_draining();
        counts.on_read(ServedRead::Quorum);
        counts.on_policy_ended("split", PolicyOutcome::Failed);
        counts.on_policy_blocked();
        let to = ReplicaName { group, node: NodeId(2), incarnation: Incarnation(1) };
        for (cursor, length) in [(None, 100), (Some(Bytes::from_static(b"a")), 50), (Some(Bytes::from_static(b"b")), 0)]
        {
            let chunk = Bytes::from(vec![0; length]);
            let piece = SnapshotPiece { snapshot: 7, slot: Slot(1), cursor, after: None, chunk };
            counts.on_snapshot_read(&Input::SnapshotRead { group, to, piece });
        }
        let chunk = Bytes::from_static(b"piece");
        let order = ApplierTask::StoreSnapshot { replica: to, snapshot: 7, from: to, chunk };
        counts.on_instruction(&order, &ApplyOutput::default());
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        for line in [
            "scatter_proposals_decided_total 4\n",
            "scatter_proposals_failed_total{reason=\"leadership_lost\"} 1\n",
            "scatter_proposals_failed_total{reason=\"overloaded\"} 1\n",
            "scatter_proposals_failed_total{reason=\"draining\"} 1\n",
            "scatter_proposals_failed_total{reason=\"not_leader\"} 0\n",
            "scatter_entry_commands_sum 4\n",
            "scatter_entry_commands_count 2\n",
            "scatter_replica_reads_total{path=\"quorum\"} 1\n",
            "scatter_policy_decisions_total{action=\"split\",outcome=\"failed\"} 1\n",
            "scatter_policy_decisions_total{action=\"split\",outcome=\"done\"} 0\n",
            "scatter_policy_decisions_total{action=\"nothing\",outcome=\"waiting\"} 1\n",
            "scatter_snapshots_sent_total 1\n",
            "scatter_snapshots_sent_bytes_total 150\n",
            "scatter_snapshots_received_bytes_total 5\n",
            "scatter_snapshots_installed_total 0\n",
        ] {
            assert!(text.contains(line), "`{line}` is missing in:\n{text}");
        }
    }
}
