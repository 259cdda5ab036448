//! A deterministic test cluster in virtual time. It runs the real `Node` and applier on an in-memory store, log and
//! network.
//!
//! By default, a message and an fsync take 1 ms each, and applying takes no time. Nodes are named by letters. Election
//! timeouts increase in alphabetical order, so `A` campaigns first.

#![allow(dead_code, reason = "each test binary uses only a part of the harness")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub(crate) mod disk;
mod event_loop;
pub(crate) mod network;
pub(crate) mod render;
mod requests;
mod trace;

use disk::Disk;
use network::Network;
use render::Names;
use scatter_core::applier::Applier;
use scatter_core::command::Outcome;
use scatter_core::cut::CutOutcome;
use scatter_core::durable::Write;
use scatter_core::effects::{ApplierTask, Apply, Reply};
use scatter_core::group::{Configuration, GroupState, Limits};
use scatter_core::node::{Boot, ReplicaStatus};
use scatter_core::ring::Key;
use scatter_core::store::Store;
use scatter_core::store::map::MapStore;
use scatter_core::time::{Instant, LogTime, Now, Wall};
use scatter_core::types::{ClusterId, FeatureLevel, GroupId, NodeId, RequestId, Slot, WriteId};
use scatter_core::{BootstrapConfig, Config, Input, Node};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The wall-clock time at the start of every test, in microseconds since the Unix epoch.
const START_MICROS: u64 = 1_700_000_000_000_000;

/// A host with its settings and storage, which outlive its process.
pub(crate) struct Host {
    pub(crate) address: String,
    pub(crate) config: Config,
    pub(crate) origin: BootstrapConfig,
    pub(crate) disk: Disk,
    pub(crate) store: MapStore,
    /// The offset of this host's wall clock.
    pub(crate) wall_skew_micros: u64,
    /// The limit on the decided commands that a start loads into memory.
    pub(crate) startup_bytes: usize,
    /// The number of entries that were read back from the log.
    pub(crate) entries_read: usize,
    pub(crate) is_log_unreadable: bool,
    /// True if reads of the log never end.
    pub(crate) is_log_hung: bool,
    /// True while the applier is suspended.
    apply_held: bool,
    pub(crate) process: Option<Process>,
}

/// An item in the applier's queue.
enum Work {
    Apply(Apply),
    Order(ApplierTask),
}

/// A running node process.
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) applier: Applier<MapStore>,
    pub(crate) boot: u64,
    inbox: VecDeque<Input>,
    syncs: VecDeque<(u64, WriteId, Vec<Write>)>,
    work: VecDeque<Work>,
    sync_held: bool,
    paused: bool,
    ticked_ms: u64,
    summary: BTreeMap<GroupId, ReplicaSummary>,
}

/// The parts of a replica's state whose changes appear in the trace.
#[derive(Clone, PartialEq, Eq, Default)]
struct ReplicaSummary {
    role: String,
    decided: Slot,
    configuration: String,
    shape: String,
}

/// All hosts and the network between them.
pub(crate) struct Cluster {
    /// True if peer discovery can find every host, as it would through gossip.
    pub(crate) gossips: bool,
    pub(crate) hosts: BTreeMap<char, Host>,
    pub(crate) network: Network,
    pub(crate) now_ms: u64,
    /// The duration of an fsync.
    pub(crate) sync_ms: u64,
    /// True while events are left out of the trace.
    pub(crate) quiet: bool,
    pub(crate) trace: Vec<String>,
    pub(crate) outcomes: BTreeMap<RequestId, Outcome>,
    pub(crate) cut_outcomes: BTreeMap<RequestId, CutOutcome>,
    pub(crate) replies: BTreeMap<RequestId, Reply>,
    pub(crate) names: Names,
    labels: BTreeMap<RequestId, String>,
    reads: BTreeMap<RequestId, Key>,
    next_request: u64,
    boots: u64,
}

/// Returns the node id for a letter; `A` is 1.
pub(crate) fn id(letter: char) -> NodeId {
    NodeId(u64::from(u32::from(letter) - u32::from('A')) + 1)
}

pub(crate) fn address(letter: char) -> String {
    format!("{}:7000", letter.to_lowercase())
}

/// Returns the shipped settings, except for a fixed election timeout, which lets a test know the winner. `A` has the
/// shortest.
pub(crate) fn config(letter: char) -> Config {
    let timeout = Duration::from_millis(280 + 30 * id(letter).0);
    Config { election_min: timeout, election_max: timeout, ..Config::default() }
}

/// Returns the feature level that a cluster reaches by default.
pub(crate) fn shipped_level() -> FeatureLevel {
    Config::default().feature_level
}

/// Returns the state of a new cluster's first group, once that group has reached the shipped feature level.
pub(crate) fn new_group(group: GroupId, configuration: Configuration, log_time: LogTime) -> GroupState {
    GroupState { feature_level: shipped_level(), ..GroupState::genesis(ClusterId(1), group, configuration, log_time) }
}

impl Cluster {
    pub(crate) fn empty() -> Self {
        Self {
            gossips: false,
            hosts: BTreeMap::new(),
            network: Network::default(),
            now_ms: 0,
            sync_ms: 1,
            quiet: false,
            trace: Vec::new(),
            outcomes: BTreeMap::new(),
            cut_outcomes: BTreeMap::new(),
            replies: BTreeMap::new(),
            names: Names::default(),
            labels: BTreeMap::new(),
            reads: BTreeMap::new(),
            next_request: 1,
            boots: 0,
        }
    }

    /// Returns a cluster whose initial members have just started.
    pub(crate) fn bootstrap(letters: &str) -> Self {
        let mut cluster = Self::empty();
        for letter in letters.chars() {
            cluster.add(letter, address(letter), letters, letters, config(letter));
            cluster.start(letter);
        }
        cluster
    }

    /// Adds a host without starting it. `founders` and `seeds` are strings of node letters.
    pub(crate) fn add(&mut self, letter: char, address_: String, founders: &str, seeds: &str, config: Config) {
        let list = |letters: &str| letters.chars().map(address).collect::<Vec<_>>();
        let origin = BootstrapConfig {
            address: address_.clone(),
            founders: list(founders),
            seeds: list(seeds),
            ..Default::default()
        };
        let host = Host {
            address: address_,
            config,
            origin,
            disk: Disk::default(),
            store: MapStore::new(),
            wall_skew_micros: 0,
            startup_bytes: usize::MAX,
            entries_read: 0,
            is_log_unreadable: false,
            is_log_hung: false,
            apply_held: false,
            process: None,
        };
        self.hosts.insert(letter, host);
    }

    pub(crate) fn host(&mut self, letter: char) -> &mut Host {
        self.hosts.get_mut(&letter).unwrap_or_else(|| panic!("there is no host {letter}"))
    }

    pub(crate) fn process(&mut self, letter: char) -> &mut Process {
        self.host(letter).process.as_mut().unwrap_or_else(|| panic!("{letter} is down"))
    }

    pub(crate) fn clock(&self, letter: char) -> Now {
        let host = &self.hosts[&letter];
        // Give each node's monotonic clock a different origin, as on real hosts.
        let instant = Instant((id(letter).0 * 1_000_000 + self.now_ms) * 1_000_000);
        Now { instant, wall: Wall(START_MICROS + self.now_ms * 1_000 + host.wall_skew_micros) }
    }

    /// Starts a process from the host's log and store.
    pub(crate) fn start(&mut self, letter: char) {
        self.boots += 1;
        let (now, boot_number) = (self.clock(letter), self.boots);
        let host = self.host(letter);
        assert!(host.process.is_none(), "{letter} is already running");
        let replicas = host.disk.recovered().replicas.iter().map(|replica| replica.replica.group).collect();
        let mut applier =
            Applier::open(host.store.clone(), Limits::default(), &replicas, boot_number, host.config.snapshot_timeout)
                .unwrap();
        let boot = Boot { fresh_id: id(letter), nonce: boot_number, seed: boot_number, origin: host.origin.clone() };
        let (mut recovered, machines) = (host.disk.recovered(), applier.reports());
        recovered.leave_out_applied(&machines);
        let mut budget = host.startup_bytes;
        for replica in &mut recovered.replicas {
            if let Some(state) = applier.state(replica.replica.group) {
                let entries = std::mem::take(&mut replica.entries);
                replica.load_entries(entries, state.applied, &mut budget);
            }
        }
        applier.prepare_replay(&recovered.replicas);
        let recovered = Node::recover(host.config.clone(), boot, recovered, machines, now);
        let (mut node, effects) = match recovered {
            Ok(recovered) => recovered,
            Err(error) => {
                let error = error.to_string();
                let text = error.split_once(';').map_or(error.as_str(), |(text, _)| text);
                return self.record(letter, format!("does not start: {text}"));
            }
        };
        node.load_lineage(host.disk.lineage.clone(), host.disk.position);
        node.note_cluster_level(host.config.feature_level);
        host.process = Some(Process {
            node,
            applier,
            boot: boot_number,
            inbox: VecDeque::new(),
            syncs: VecDeque::new(),
            work: VecDeque::new(),
            sync_held: false,
            paused: false,
            ticked_ms: 0,
            summary: BTreeMap::new(),
        });
        self.record(letter, "starts");
        self.record_changes(letter);
        self.carry_out(letter, effects);
    }

    /// Kills the process. Log records without an fsync and unflushed store writes are lost.
    pub(crate) fn crash(&mut self, letter: char) {
        let host = self.host(letter);
        host.process = None;
        host.store.crash(0);
        self.network.forget(letter);
        self.record(letter, "crashes");
    }

    pub(crate) fn hold_fsync(&mut self, letter: char, held: bool) {
        let now_ms = self.now_ms;
        let process = self.process(letter);
        process.sync_held = held;
        for (due_ms, _, _) in &mut process.syncs {
            *due_ms = now_ms + 1;
        }
    }

    /// Suspends or resumes a node's applier. The setting survives a restart.
    pub(crate) fn hold_apply(&mut self, letter: char, held: bool) {
        self.host(letter).apply_held = held;
        if self.host(letter).process.is_some() {
            self.run_applier(letter);
        }
    }

    pub(crate) fn pause(&mut self, letter: char, paused: bool) {
        self.process(letter).paused = paused;
    }

    pub(crate) fn input(&mut self, letter: char, input: Input) {
        self.process(letter).inbox.push_back(input);
    }

    /// Returns the cluster's first group.
    pub(crate) fn group(&self) -> GroupId {
        self.names.group("g1").unwrap_or_default()
    }

    /// Flushes the store and notifies the node, which may then truncate its log.
    pub(crate) fn flush(&mut self, letter: char) {
        let process = self.process(letter);
        let marks = process.applier.applied_slots();
        for (group, slot) in marks {
            process.inbox.push_back(Input::Flushed { group, slot });
        }
        self.host(letter).store.flush().unwrap();
    }

    /// Returns the status of the node's replica of the first group.
    pub(crate) fn status(&self, letter: char) -> Option<ReplicaStatus> {
        self.statuses(letter).into_iter().find(|status| status.replica.group == self.group())
    }

    /// Returns the status of every replica on a node.
    pub(crate) fn statuses(&self, letter: char) -> Vec<ReplicaStatus> {
        let process = self.hosts[&letter].process.as_ref();
        process.map(|process| process.node.status(self.clock(letter))).unwrap_or_default()
    }

    /// Returns the leader of the first group.
    pub(crate) fn leader(&self) -> Option<char> {
        self.leader_of(self.group())
    }

    /// Returns the first node that considers itself the group's leader.
    pub(crate) fn leader_of(&self, group: GroupId) -> Option<char> {
        let leads = |letter: &char| {
            self.statuses(*letter).iter().any(|status| status.replica.group == group && status.role == "leader")
        };
        self.hosts.keys().copied().find(leads)
    }

    /// Returns the feature level that a node has applied in the first group.
    pub(crate) fn level(&self, letter: char) -> Option<FeatureLevel> {
        let process = self.hosts[&letter].process.as_ref()?;
        process.applier.state(self.group()).map(|state| state.feature_level)
    }
}
