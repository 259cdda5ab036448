//! The node's Prometheus metrics. This file defines the metrics that are sampled at scrape time, and the log
//! histograms.

mod contended_keys;
mod counts;
mod cuts;
mod transactions;
mod transport;
mod watches;

pub use contended_keys::{ContendedKey, ContendedKeys};
pub use counts::{NodeCounts, ServedRead};
pub use cuts::CutCounts;
pub use transactions::TxnCounts;
pub use transport::register as register_transport;
pub use watches::WatchCounts;

use crate::checks::CheckRecord;
use crate::driver::DiskFinding;
use crate::host::resources::NodeLoad;
use crate::serving::{NodeView, ReplicaStats, ReplicaTable, ServingState};
use crate::storage::fsync::LogObserver;
use crate::storage::rocks::RocksStatistics;
use crate::threads::watchdog::Progress;
use prometheus::Registry;
use scatter_core::admission;
use scatter_core::check::CheckResult;
use scatter_core::degradation::Resource;
use scatter_core::node::ReplicaStatus;
use scatter_core::types::{FeatureLevel, GroupId};
use scatter_gossip::Counters;
use scatter_service::metrics::{Durations, SampledMetric, SamplingCollector, Sizes};
use scatter_wire::NodeState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The gossip node states and their label values.
const STATES: [(NodeState, &str); 5] = [
    (NodeState::Alive, "alive"),
    (NodeState::Suspect, "suspect"),
    (NodeState::Draining, "draining"),
    (NodeState::Drained, "drained"),
    (NodeState::Dead, "dead"),
];

/// The node's state at one scrape. `view` is refreshed periodically, normally every 250 ms.
struct Scrape {
    view: Arc<NodeView>,
    groups: Arc<ReplicaTable>,
    /// The number of local replicas that know their leader.
    with_leader: usize,
    jobs: u64,
    waiters: u64,
    inbox: usize,
    shed: Vec<(String, f64)>,
    admission: Vec<(&'static str, admission::Statistics)>,
    store: RocksStatistics,
    /// The total and free bytes of the disk.
    disk: (u64, u64),
    is_stalled: bool,
    held_level: Option<FeatureLevel>,
    checked: BTreeMap<GroupId, CheckRecord>,
    check_interval: Duration,
}

impl Scrape {
    fn at(serving: &ServingState, inbox: usize) -> Self {
        let groups = serving.groups.load_full();
        let is_led = |group| serving.leadership.leader(group).is_some();
        Self {
            view: serving.view.load_full(),
            with_leader: groups.iter().filter(|replica| is_led(replica.group)).count(),
            groups,
            jobs: serving.counts.jobs(),
            waiters: serving.counts.waiters(),
            inbox,
            shed: serving.admission.refused().map(|(queue, count)| (queue.to_owned(), count as f64)).collect(),
            admission: serving.admission.statistics().collect(),
            store: serving.store.statistics(),
            disk: serving.store.disk_bytes().unwrap_or_default(),
            is_stalled: serving.watchdog.stall(std::time::Instant::now()).is_some(),
            held_level: serving.settings.held_level,
            checked: serving.check_history.all(),
            check_interval: serving.settings.check_interval,
        }
    }

    fn queues(&self, of: fn(&admission::Statistics) -> f64) -> Vec<(String, f64)> {
        self.admission.iter().map(|(queue, statistics)| ((*queue).to_owned(), of(statistics))).collect()
    }

    fn replicas(&self, of: impl Fn(&ReplicaStatus) -> u64) -> impl Iterator<Item = u64> {
        self.view.replicas.iter().map(of)
    }

    fn stats(&self, of: fn(&ReplicaStats) -> &AtomicU64) -> impl Iterator<Item = u64> {
        self.groups.iter().map(move |replica| of(&replica.stats).load(Ordering::Relaxed))
    }

    fn voters(&self) -> impl Iterator<Item = u64> {
        self.groups.iter().map(|replica| replica.configuration.voters().count() as u64)
    }

    fn led(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.view.replicas.iter().filter(|status| status.role == "leader")
    }
}

fn sum(values: impl Iterator<Item = u64>) -> f64 {
    values.sum::<u64>() as f64
}

fn max(values: impl Iterator<Item = u64>) -> f64 {
    values.max().unwrap_or(0) as f64
}

fn min(values: impl Iterator<Item = u64>) -> f64 {
    values.min().unwrap_or(0) as f64
}

/// Registers all node metrics except those of the transport and the log.
pub fn register(
    registry: &Registry,
    serving: Arc<ServingState>,
    inbox: Arc<crate::driver::events::Inbox>,
) -> prometheus::Result<()> {
    serving.counts.register(registry)?;
    let mut readings = consensus();
    readings.extend(replicas());
    readings.extend(load());
    readings.extend(gossip());
    readings.extend(queues());
    readings.extend(store());
    SamplingCollector::register(registry, readings, move || Scrape::at(&serving, inbox.len()))
}

/// Returns the metrics for leaders, leases and proposals.
fn consensus() -> Vec<SampledMetric<Scrape>> {
    vec![
        SampledMetric::gauge("scatter_has_leader", "1 if every local replica knows its leader.", |scrape: &Scrape| {
            f64::from(u8::from(scrape.with_leader == scrape.groups.iter().len()))
        }),
        SampledMetric::gauge(
            "scatter_groups_with_leader",
            "Local replicas that know their leader.",
            |scrape: &Scrape| scrape.with_leader as f64,
        ),
        SampledMetric::gauge("scatter_groups_led", "Groups led by this node.", |scrape: &Scrape| {
            scrape.led().count() as f64
        }),
        SampledMetric::counter(
            "scatter_leader_changes_total",
            "Leader changes seen by local replicas.",
            |scrape: &Scrape| scrape.view.leader_changes as f64,
        ),
        SampledMetric::counter(
            "scatter_log_held_seconds_total",
            "Time for which backpressure from the data store delayed log writes.",
            |scrape: &Scrape| scrape.view.log_held.as_secs_f64(),
        ),
        SampledMetric::gauge(
            "scatter_far_links",
            "Routing links that local leaders hold to groups further along the ring, including successors.",
            |scrape: &Scrape| scrape.view.far_links as f64,
        ),
        SampledMetric::counter(
            "scatter_looks_total",
            "Probes sent by local leaders to other groups for their load and routing links.",
            |scrape: &Scrape| scrape.view.probes.sent as f64,
        ),
        SampledMetric::counter(
            "scatter_looks_unanswered_total",
            "Probes to other groups that got no reply before the next probe was due.",
            |scrape: &Scrape| scrape.view.probes.unanswered as f64,
        ),
        SampledMetric::gauge(
            "scatter_ballot_round",
            "Highest ballot round promised by a local replica.",
            |scrape: &Scrape| max(scrape.replicas(|status| status.ballot.round)),
        ),
        SampledMetric::gauge(
            "scatter_lease_margin_seconds",
            "Shortest remaining lease time among local leaders; 0 if there is no lease.",
            |scrape: &Scrape| scrape.led().map(|status| status.lease).min().unwrap_or_default().as_secs_f64(),
        ),
        SampledMetric::gauge(
            "scatter_proposals_pending",
            "Commands proposed by this node that have no outcome yet.",
            |scrape: &Scrape| scrape.view.proposals as f64,
        ),
        SampledMetric::gauge(
            "scatter_entries_pending",
            "Undecided entries proposed by this node.",
            |scrape: &Scrape| sum(scrape.replicas(|status| status.pending)),
        ),
        SampledMetric::gauge(
            "scatter_requests_waiting",
            "Commands, reads and admin operations waiting for consensus.",
            |scrape: &Scrape| scrape.view.waiting as f64,
        ),
        SampledMetric::gauge(
            "scatter_key_waiters",
            "Long polls waiting for a key to change or for their turn to write it.",
            |scrape: &Scrape| scrape.waiters as f64,
        ),
        SampledMetric::gauge(
            "scatter_apply_lag_slots",
            "Slots decided but not yet applied, summed over local replicas.",
            |scrape: &Scrape| sum(scrape.replicas(|status| status.decided.0.saturating_sub(status.applied.0))),
        ),
        SampledMetric::gauge(
            "scatter_flush_lag_slots",
            "Slots applied but not yet flushed, summed over local replicas. The log must retain them.",
            |scrape: &Scrape| sum(scrape.replicas(|status| status.applied.0.saturating_sub(status.flushed.0))),
        ),
    ]
}

fn load() -> Vec<SampledMetric<Scrape>> {
    let ratios = |scrape: &Scrape| {
        let NodeLoad { utilisation, operations_permille, .. } = scrape.view.load;
        let others = [("disk_space", utilisation.disk_space_permille), ("operations", operations_permille)];
        let permilles = utilisation.by_resource().into_iter().chain(others);
        permilles.map(|(resource, permille)| (resource.to_owned(), f64::from(permille) / 1000.0)).collect()
    };
    vec![
        SampledMetric::gauges(
            "scatter_node_load_ratio",
            "The node's use of each resource, where 1 is its limit.",
            "resource",
            ratios,
        ),
        SampledMetric::counters(
            "scatter_admission_shed_total",
            "Requests that the node's admission control refused, by queue.",
            "queue",
            |scrape: &Scrape| scrape.shed.clone(),
        ),
        SampledMetric::gauges(
            "scatter_admission_window_limit",
            "The admission window's limit on the cost of the requests in progress, by queue.",
            "queue",
            |scrape: &Scrape| scrape.queues(|queue| queue.limit),
        ),
        SampledMetric::counters(
            "scatter_admission_delayed_total",
            "Requests that were admitted after waiting, by queue.",
            "queue",
            |scrape: &Scrape| scrape.queues(|queue| queue.delayed as f64),
        ),
        SampledMetric::counters(
            "scatter_admission_wait_seconds_total",
            "The time that admitted requests have waited for admission, by queue.",
            "queue",
            |scrape: &Scrape| scrape.queues(|queue| queue.waited.as_secs_f64()),
        ),
        SampledMetric::gauge(
            "scatter_node_cpu_limit_cores",
            "The CPU against which the node measures its load.",
            |scrape: &Scrape| f64::from(scrape.view.load.utilisation.cpu_millicores) / 1000.0,
        ),
        SampledMetric::gauge(
            "scatter_node_saturated",
            "1 while the node has used at least 85 % of its CPU or its disk's time for several seconds.",
            |scrape: &Scrape| f64::from(u8::from(scrape.view.load.utilisation.saturated)),
        ),
        SampledMetric::gauge(
            "scatter_node_stalled",
            "1 while the node's disk, log, data store or event loop has made no progress for 5 s.",
            |scrape: &Scrape| f64::from(scrape.is_stalled),
        ),
        SampledMetric::gauges(
            "scatter_node_degraded",
            "1 while the node is much slower than its peers, by the likely cause.",
            "resource",
            |scrape: &Scrape| {
                let slow = scrape.view.degraded.map(|degraded| degraded.resource);
                Resource::ALL.map(|resource| (resource.name().to_owned(), f64::from(slow == Some(resource)))).into()
            },
        ),
        SampledMetric::gauges(
            "scatter_disk_findings",
            "The nodes whose disk this node knows to be rolled back, copied, failing or too small, by the consequence.",
            "kind",
            |scrape: &Scrape| {
                let count = |kind| scrape.view.disk_findings.iter().filter(|finding| finding.kind == kind).count();
                DiskFinding::KINDS.map(|kind| (kind.to_owned(), count(kind) as f64)).into()
            },
        ),
    ]
}

/// Returns the metrics for replicas, peers and disk space.
fn replicas() -> Vec<SampledMetric<Scrape>> {
    vec![
        SampledMetric::gauge("scatter_replicas", "Replicas on this node.", |scrape: &Scrape| {
            scrape.groups.iter().len() as f64
        }),
        SampledMetric::gauges(
            "scatter_replica_checks",
            "Local replicas by the result of their group's latest check. A dispute counts until it is resolved.",
            "result",
            |scrape: &Scrape| {
                let results = scrape.groups.iter().filter_map(|replica| {
                    let is_disputed = scrape.checked.get(&replica.group).is_some_and(|it| it.dispute.is_some());
                    Some(if is_disputed { CheckResult::Disputed } else { replica.check.as_ref()?.result() })
                });
                let count = |result| results.clone().filter(|it| *it == result).count() as f64;
                CheckResult::ALL.map(|result| (result.name().to_owned(), count(result))).into()
            },
        ),
        SampledMetric::gauge(
            "scatter_replica_agreement_timestamp_seconds",
            "Unix time of the last agreed check of the local replica that has waited longest; 0 if one has had none.",
            |scrape: &Scrape| min(scrape.checked.values().map(|it| it.agreed_ms.unwrap_or(0) / 1000)),
        ),
        SampledMetric::gauge(
            "scatter_replica_checks_overdue",
            "Local replicas without an agreed check in the last three check intervals.",
            |scrape: &Scrape| scrape.checked.values().filter(|it| it.is_overdue(scrape.check_interval)).count() as f64,
        ),
        SampledMetric::gauge(
            "scatter_feature_level_held",
            "The feature level at which this node holds the cluster; 0 if it holds none.",
            |scrape: &Scrape| scrape.held_level.map_or(0.0, |level| f64::from(level.0)),
        ),
        SampledMetric::gauge(
            "scatter_replicas_quarantined",
            "Local replicas that have failed a check or are damaged, and have not been rebuilt yet.",
            |scrape: &Scrape| scrape.groups.iter().filter(|it| it.is_quarantined || it.is_damaged).count() as f64,
        ),
        SampledMetric::gauge("scatter_keys", "Keys in local replicas.", |scrape: &Scrape| {
            sum(scrape.stats(|of| &of.keys))
        }),
        SampledMetric::gauge("scatter_data_bytes", "Bytes of keys and values in local replicas.", |scrape: &Scrape| {
            sum(scrape.stats(|of| &of.bytes))
        }),
        SampledMetric::gauge(
            "scatter_idempotency_records",
            "Idempotency records in local replicas. Each takes about 240 bytes of disk space with short keys.",
            |scrape: &Scrape| sum(scrape.stats(|of| &of.idempotency_records)),
        ),
        SampledMetric::gauge(
            "scatter_largest_group_keys",
            "Highest key count of any local replica.",
            |scrape: &Scrape| max(scrape.stats(|of| &of.keys)),
        ),
        SampledMetric::gauge(
            "scatter_largest_group_bytes",
            "Bytes of keys and values in the largest local replica.",
            |scrape: &Scrape| max(scrape.stats(|of| &of.bytes)),
        ),
        SampledMetric::gauge(
            "scatter_largest_group_idempotency_records",
            "Highest idempotency record count of any local replica. New keys are refused at 15 million.",
            |scrape: &Scrape| max(scrape.stats(|of| &of.idempotency_records)),
        ),
        SampledMetric::gauge(
            "scatter_idempotency_horizon_seconds",
            "Shortest time for which a local replica remembers an idempotency key; 0 without replicas.",
            |scrape: &Scrape| min(scrape.stats(|of| &of.idempotency_horizon)),
        ),
        SampledMetric::gauge(
            "scatter_expiry_delay_seconds",
            "Longest time for which an expired key or session has awaited its deletion at a local leader.",
            |scrape: &Scrape| scrape.led().map(|status| status.expiry_delay).max().unwrap_or_default().as_secs_f64(),
        ),
        SampledMetric::gauge(
            "scatter_most_group_voters",
            "Highest voter count of any local group.",
            |scrape: &Scrape| max(scrape.voters()),
        ),
        SampledMetric::gauge(
            "scatter_fewest_group_voters",
            "Lowest voter count of any local group.",
            |scrape: &Scrape| min(scrape.voters()),
        ),
        SampledMetric::gauge(
            "scatter_lanes",
            "Client lanes (deduplication slots) stored by local replicas to make write retries safe.",
            |scrape: &Scrape| sum(scrape.stats(|of| &of.lanes)),
        ),
        SampledMetric::gauge(
            "scatter_group_operation_oldest_pending_seconds",
            "Age of the oldest pending group operation on this node; 0 if there is none.",
            |scrape: &Scrape| {
                let held = scrape.groups.iter().filter_map(|replica| replica.pending.as_ref());
                held.map(|held| held.since.elapsed()).max().unwrap_or_default().as_secs_f64()
            },
        ),
        SampledMetric::gauge(
            "scatter_ring_gaps",
            "Local range boundaries with no known adjacent group: a gap in the ring, or an outdated link.",
            |scrape: &Scrape| scrape.groups.iter().map(|replica| replica.gaps()).sum::<usize>() as f64,
        ),
        SampledMetric::gauge(
            "scatter_peers_known",
            "Peers with which this node has completed a handshake.",
            |scrape: &Scrape| scrape.view.known_peers as f64,
        ),
        SampledMetric::gauges(
            "scatter_peer_round_trip_seconds",
            "The kernel's smoothed round-trip time to each connected peer, or the probes' minimum behind a proxy.",
            "peer",
            |scrape: &Scrape| {
                let trips = scrape.view.round_trips.iter();
                trips.map(|(node, trip)| (node.to_string(), trip.as_secs_f64())).collect()
            },
        ),
        SampledMetric::gauge("scatter_disk_bytes", "Size of the data disk in bytes.", |scrape: &Scrape| {
            scrape.disk.0 as f64
        }),
        SampledMetric::gauge(
            "scatter_disk_available_bytes",
            "Free bytes on the data disk that are available to the node.",
            |scrape: &Scrape| scrape.disk.1 as f64,
        ),
        SampledMetric::gauge(
            "scatter_disk_full",
            "1 while writes are rejected for lack of disk space.",
            |scrape: &Scrape| f64::from(u8::from(scrape.view.disk_full)),
        ),
    ]
}

fn gossip() -> Vec<SampledMetric<Scrape>> {
    let counter = |name: &str, help, read: fn(&Counters) -> u64| {
        SampledMetric::counter(name, help, move |scrape: &Scrape| read(&scrape.view.gossip_counters) as f64)
    };
    vec![
        SampledMetric::gauges(
            "scatter_gossip_members",
            "Nodes known through gossip, including this node, by state.",
            "state",
            |scrape: &Scrape| {
                let count = |state| scrape.view.nodes.iter().filter(|node| node.state == state).count() as f64;
                STATES.map(|(state, name)| (name.to_owned(), count(state))).into()
            },
        ),
        counter("scatter_gossip_datagrams_sent_total", "Gossip datagrams sent.", |of| of.sent),
        counter("scatter_gossip_sent_bytes_total", "Gossip bytes sent.", |of| of.sent_bytes),
        counter("scatter_gossip_datagrams_received_total", "Gossip datagrams received.", |of| of.received),
        counter("scatter_gossip_received_bytes_total", "Gossip bytes received.", |of| of.received_bytes),
        counter("scatter_gossip_rejected_total", "Gossip datagrams rejected.", |of| of.rejected),
        counter(
            "scatter_gossip_refused_nodes_total",
            "Node updates dropped because the gossip membership table was full.",
            |of| of.refused_nodes,
        ),
        SampledMetric::gauge(
            "scatter_gossip_oversized_groups",
            "Groups that are not gossiped because their descriptor does not fit in a datagram.",
            |scrape: &Scrape| scrape.view.gossip_counters.oversized as f64,
        ),
        counter("scatter_gossip_rejoined_total", "Times this node rejoined after being declared dead.", |of| {
            of.rejoined
        }),
        counter("scatter_gossip_stalls_total", "Process pauses detected by gossip.", |of| of.stalled),
    ]
}

fn queues() -> Vec<SampledMetric<Scrape>> {
    vec![
        SampledMetric::gauges(
            "scatter_queue_length",
            "Queued items: driver events, log batches, apply jobs and frames for peers.",
            "queue",
            |scrape: &Scrape| {
                let queues = &scrape.view.queues;
                let lengths = [
                    ("driver", scrape.inbox),
                    ("log", queues.log_batches),
                    ("apply", usize::try_from(scrape.jobs).unwrap_or(usize::MAX)),
                    ("peers", queues.peer_frames),
                ];
                lengths.into_iter().map(|(queue, length)| (queue.to_owned(), length as f64)).collect()
            },
        ),
        SampledMetric::gauges(
            "scatter_queue_bytes",
            "Bytes queued for the log and for peers.",
            "queue",
            |scrape: &Scrape| {
                let queues = &scrape.view.queues;
                let sizes = [("log", queues.log_bytes), ("peers", queues.peer_bytes)];
                sizes.into_iter().map(|(queue, bytes)| (queue.to_owned(), bytes as f64)).collect()
            },
        ),
    ]
}

/// Returns the metrics for RocksDB and the store's caches.
fn store() -> Vec<SampledMetric<Scrape>> {
    let gauge = |name: &str, help, read: fn(&RocksStatistics) -> u64| {
        SampledMetric::gauge(name, help, move |scrape: &Scrape| read(&scrape.store) as f64)
    };
    let counter = |name: &str, help, read: fn(&RocksStatistics) -> u64| {
        SampledMetric::counter(name, help, move |scrape: &Scrape| read(&scrape.store) as f64)
    };
    let seconds = |name: &str, help, read: fn(&RocksStatistics) -> u64| {
        SampledMetric::counter(name, help, move |scrape: &Scrape| read(&scrape.store) as f64 / 1e6)
    };
    vec![
        SampledMetric::gauges(
            "scatter_rocksdb_level_files",
            "RocksDB SST files, by level.",
            "level",
            |scrape: &Scrape| {
                let levels = scrape.store.files_per_level.iter().enumerate();
                levels.map(|(level, files)| (level.to_string(), *files as f64)).collect()
            },
        ),
        gauge("scatter_rocksdb_file_bytes", "Bytes in RocksDB's SST files.", |of| of.file_bytes),
        gauge(
            "scatter_rocksdb_drop_waiting_bytes",
            "Bytes of SST files in dropped ranges that await deletion, as of the last check.",
            |of| of.reclaimable_bytes,
        ),
        counter("scatter_rocksdb_dropped_bytes_total", "Bytes of SST files deleted from dropped ranges.", |of| {
            of.reclaimed_bytes
        }),
        gauge("scatter_rocksdb_live_data_bytes", "RocksDB's estimate of the live data size in bytes.", |of| {
            of.live_data_bytes
        }),
        gauge("scatter_rocksdb_memtable_bytes", "Bytes in RocksDB's memtables.", |of| of.memtable_bytes),
        gauge("scatter_rocksdb_table_reader_bytes", "Bytes of RocksDB's table readers outside its cache.", |of| {
            of.table_reader_bytes
        }),
        gauge("scatter_rocksdb_cache_bytes", "Bytes in RocksDB's block cache.", |of| of.cache_bytes),
        gauge("scatter_rocksdb_cache_pinned_bytes", "Bytes of RocksDB's block cache that cannot be evicted.", |of| {
            of.cache_pinned_bytes
        }),
        counter("scatter_rocksdb_cache_hits_total", "Block cache hits.", |of| of.cache_hits),
        counter("scatter_rocksdb_cache_misses_total", "Block cache misses.", |of| of.cache_misses),
        gauge("scatter_row_cache_bytes", "Bytes in the row cache.", |of| of.row_cache_bytes),
        counter("scatter_row_cache_hits_total", "Row cache hits.", |of| of.row_cache_hits),
        counter("scatter_row_cache_misses_total", "Row cache misses.", |of| of.row_cache_misses),
        gauge("scatter_key_index_bytes", "Bytes used by the in-memory index of key versions and sizes.", |of| {
            of.index_bytes
        }),
        counter("scatter_key_index_hits_total", "Writes that found their key in the index.", |of| of.index_hits),
        counter(
            "scatter_key_index_misses_total",
            "Writes that missed the key index and read RocksDB, including all writes of new keys.",
            |of| of.index_misses,
        ),
        counter("scatter_rocksdb_bloom_useful_total", "SST file reads avoided by Bloom filters.", |of| of.bloom_useful),
        counter("scatter_rocksdb_memtable_hits_total", "Memtable hits.", |of| of.memtable_hits),
        counter("scatter_rocksdb_memtable_misses_total", "Memtable misses.", |of| of.memtable_misses),
        counter("scatter_rocksdb_flush_bytes_total", "Bytes written by flushes.", |of| of.flushed_bytes),
        counter("scatter_rocksdb_compaction_read_bytes_total", "Bytes read by compactions.", |of| {
            of.compaction_read_bytes
        }),
        counter("scatter_rocksdb_compaction_written_bytes_total", "Bytes written by compactions.", |of| {
            of.compaction_written_bytes
        }),
        gauge(
            "scatter_rocksdb_compaction_pending_bytes",
            "RocksDB's estimate of the bytes it has yet to compact.",
            |of| of.pending_compaction_bytes,
        ),
        gauge("scatter_rocksdb_running_compactions", "Running compactions.", |of| of.running_compactions),
        gauge("scatter_rocksdb_running_flushes", "Running flushes.", |of| of.running_flushes),
        gauge("scatter_rocksdb_views", "RocksDB snapshots pinned by reads and outgoing snapshots.", |of| of.views),
        seconds("scatter_rocksdb_stall_seconds_total", "Time for which RocksDB itself stalled writes.", |of| {
            of.stall_micros
        }),
        seconds(
            "scatter_rocksdb_held_seconds_total",
            "Time for which the node throttled writes so that flushes or compactions could keep up.",
            |of| of.held_micros,
        ),
        gauge(
            "scatter_rocksdb_delayed_write_bytes_per_second",
            "RocksDB's delayed write rate; 0 if writes are not delayed.",
            |of| of.delayed_write_rate,
        ),
        gauge("scatter_rocksdb_write_stopped", "1 while RocksDB has stopped writes.", |of| {
            u64::from(of.is_write_stopped)
        }),
        counter("scatter_rocksdb_background_errors_total", "Flushes and compactions that failed.", |of| {
            of.background_errors
        }),
    ]
}

/// Histograms of the log's append time, fsync time and batches per fsync.
#[derive(Clone)]
pub struct LogTimes {
    append: Durations,
    sync: Durations,
    batches: Sizes,
    progress: Arc<Progress>,
}

impl LogTimes {
    /// Creates the metrics and registers them. `progress` receives the log thread's steps.
    pub fn register(registry: &Registry, progress: Arc<Progress>) -> prometheus::Result<Self> {
        let duration = |name, help| Durations::new(name, help, &[], &[vec![]]);
        let times = Self {
            append: duration("scatter_log_append_seconds", "Time to append the batches of one fsync to the log.")?,
            sync: duration("scatter_log_sync_seconds", "Duration of log fsyncs.")?,
            batches: Sizes::new("scatter_log_sync_batches", "Write batches per log fsync.")?,
            progress,
        };
        registry.register(Box::new(times.append.clone()))?;
        registry.register(Box::new(times.sync.clone()))?;
        registry.register(Box::new(times.batches.clone()))?;
        Ok(times)
    }
}

impl LogObserver for LogTimes {
    fn set_busy(&self, is_busy: bool) {
        if is_busy { self.progress.begin_step() } else { self.progress.idle() }
    }

    fn appended(&self, batches: usize, elapsed: Duration) {
        // While the log has no space, the log thread keeps retrying without appending any batch. Keep these empty
        // attempts out of the histograms.
        if batches > 0 {
            self.append.observe(0, elapsed);
            self.batches.observe(batches);
        }
    }

    fn synced(&self, elapsed: Duration) {
        self.sync.observe(0, elapsed);
    }
}
