//! A deterministic test cluster in virtual time. It runs the real `Node` and applier on an in-memory store, log and
//! network.
//!
//! By default, a message and an fsync take 1 ms each, and applying takes no time. Nodes are named by letters. Election
//! timeouts increase in alphabetical order, so `A` campaigns first.

#![allow(dead_code, unused_imports, reason = "each test binary uses only a part of the harness")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub(crate) mod disk;
pub(crate) mod network;
pub(crate) mod render;

use bytes::Bytes;
use disk::Disk;
use network::Network;
use render::Names;
use scatter_core::applier::{Done, Stage};
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation, Outcome};
use scatter_core::durable::Write;
use scatter_core::effects::{Apply, LogRead, MachineOrder, Outgoing, Reply};
use scatter_core::group::{self, GroupState, Limits, Link, Role};
use scatter_core::message::HelloError;
use scatter_core::node::{Boot, ReplicaStatus};
use scatter_core::ops::admin::Order;
use scatter_core::ops::claims::{Claim, RecoveryOrder};
use scatter_core::ring::Key;
use scatter_core::store::Store;
use scatter_core::store::map::MapStore;
use scatter_core::time::{Instant, Now, Wall};
use scatter_core::types::{FeatureLevel, GroupId, NodeId, RequestId, Slot, WriteId};
use scatter_core::{Config, Effects, Input, Node, Origin, ReadMode};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The wall-clock time at the start of every test, in microseconds since the Unix epoch.
const START_MICROS: u64 = 1_700_000_000_000_000;

/// A host with its settings and storage, which outlive its process.
pub(crate) struct Host {
    pub(crate) address: String,
    pub(crate) config: Config,
    pub(crate) origin: Origin,
    pub(crate) disk: Disk,
    pub(crate) store: MapStore,
    /// The offset of this host's wall clock.
    pub(crate) wall_skew_micros: u64,
    /// True while the applier is suspended.
    apply_held: bool,
    pub(crate) process: Option<Process>,
}

/// An item in the applier's queue.
enum Work {
    Apply(Apply),
    Order(MachineOrder),
}

/// A running node process.
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) applier: Stage<MapStore>,
    pub(crate) boot: u64,
    inbox: VecDeque<Input>,
    syncs: VecDeque<(u64, WriteId, Vec<Write>)>,
    work: VecDeque<Work>,
    sync_held: bool,
    paused: bool,
    ticked_ms: u64,
    summary: BTreeMap<GroupId, ReplicaSummary>,
}

/// The replica state that the trace reports when it changes.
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

/// Returns a node's default settings. `A` has the shortest election timeout.
pub(crate) fn config(letter: char) -> Config {
    let timeout = Duration::from_millis(280 + 30 * id(letter).0);
    Config {
        covers: false,
        election_min: timeout,
        election_max: timeout,
        feature_level: FeatureLevel::FIRST,
        read_mode: ReadMode::Lease,
        drift_ppm: 10_000,
        ..Config::default()
    }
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
        let origin = Origin { address: address_.clone(), founders: list(founders), seeds: list(seeds) };
        let host = Host {
            address: address_,
            config,
            origin,
            disk: Disk::default(),
            store: MapStore::new(),
            wall_skew_micros: 0,
            apply_held: false,
            process: None,
        };
        self.hosts.insert(letter, host);
    }

    pub(crate) fn record(&mut self, who: impl std::fmt::Display, what: impl std::fmt::Display) {
        if !self.quiet {
            self.trace.push(format!("{:>6}  {who:<9}  {what}", self.now_ms));
        }
    }

    /// Adds a trace line about one group.
    pub(crate) fn record_group(&mut self, letter: char, group: GroupId, what: impl std::fmt::Display) {
        let before = self.names.before(group);
        self.record(letter, format!("{before}{what}"));
    }

    /// Traces the neighbour loads and far links that a leader knows.
    pub(crate) fn record_neighbours(&mut self, letter: char, group: GroupId) {
        let now = self.clock(letter).instant;
        let node = &self.hosts[&letter].process.as_ref().unwrap().node;
        let [before, after] = node.neighbour_loads(group, now).map(|load| match load {
            Some(load) => format!("{} bytes, {} ops/s", load.bytes, load.operations_per_second),
            None => "unknown".to_owned(),
        });
        let links = node.far_links(group).into_iter().flat_map(|links| links.links());
        let links: Vec<String> = links.map(|link| self.names.link(&link.link())).collect();
        let text = format!("predecessor {before}; successor {after}; far links {}", links.join(", "));
        self.record_group(letter, group, text);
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
        let applier =
            Stage::open(host.store.clone(), Limits::default(), &replicas, boot_number, host.config.snapshot_patience)
                .unwrap();
        let boot = Boot { fresh_id: id(letter), nonce: boot_number, seed: boot_number, origin: host.origin.clone() };
        let (mut recovered, machines) = (host.disk.recovered(), applier.reports());
        recovered.leave_out_applied(&machines);
        let recovered = Node::recover(host.config.clone(), boot, recovered, machines, now);
        let (mut node, effects) = match recovered {
            Ok(recovered) => recovered,
            Err(error) => {
                let error = error.to_string();
                let text = error.split_once(';').map_or(error.as_str(), |(text, _)| text);
                return self.record(letter, format!("does not start: {text}"));
            }
        };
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

    pub(crate) fn request(&mut self, label: impl Into<String>) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.labels.insert(request, label.into());
        request
    }

    /// Returns the cluster's first group.
    pub(crate) fn group(&self) -> GroupId {
        self.names.group("g1").unwrap_or_default()
    }

    /// Sends a put for the first group to a node.
    pub(crate) fn put(&mut self, letter: char, key: &str, value: &str) -> RequestId {
        self.put_in(letter, self.group(), key, value)
    }

    /// Sends a put for the given group to a node.
    pub(crate) fn put_in(&mut self, letter: char, group: GroupId, key: &str, value: &str) -> RequestId {
        let (label, key) = (format!("{key}={value}"), Key::new(key.as_bytes().to_vec()).unwrap());
        let value = Bytes::copy_from_slice(value.as_bytes());
        let operation = Operation::Put { key, value, ttl_ms: None, condition: Condition::Always };
        self.propose(letter, group, label, operation)
    }

    pub(crate) fn delete_in(&mut self, letter: char, group: GroupId, key: &str) -> RequestId {
        let (label, key) = (format!("delete {key}"), Key::new(key.as_bytes().to_vec()).unwrap());
        self.propose(letter, group, label, Operation::Delete { key, condition: Condition::Always })
    }

    fn propose(&mut self, letter: char, group: GroupId, label: String, operation: Operation) -> RequestId {
        let request = self.request(label);
        let command = Command { lane: None, idempotency: None, operation }.to_bytes();
        self.input(letter, Input::Propose { request, group, command });
        request
    }

    /// Reads a key directly if the read gate is open, and through the event loop otherwise.
    pub(crate) fn read(&mut self, letter: char, group: GroupId, key: &str) {
        let now = self.clock(letter).instant;
        let request = self.request(format!("read {key}"));
        let parsed = Key::new(key.as_bytes().to_vec()).unwrap();
        let gate = self.process(letter).node.read_gate(group);
        let permit = gate.as_ref().and_then(|gate| gate.admit(|| now));
        if permit.is_some() {
            let value = self.look_up(letter, group, &parsed);
            self.record_group(letter, group, format!("reads {key}: {value}, by lease"));
        } else {
            self.reads.insert(request, parsed);
            self.input(letter, Input::Read { request, group });
        }
    }

    /// Sends a linearizable read to a node that need not be the leader.
    pub(crate) fn member_read(&mut self, letter: char, group: GroupId, key: &str) {
        let request = self.request(format!("member read {key}"));
        self.reads.insert(request, Key::new(key.as_bytes().to_vec()).unwrap());
        self.input(letter, Input::MemberRead { request, group, reads: 1 });
    }

    /// Traces the local value of a key, and the node's bound on its staleness.
    pub(crate) fn bounded_read(&mut self, letter: char, group: GroupId, key: &str) {
        let now = self.clock(letter).instant;
        let parsed = Key::new(key.as_bytes().to_vec()).unwrap();
        let fresh = self.process(letter).node.read_gate(group).and_then(|gate| gate.fresh());
        let value = self.look_up(letter, group, &parsed);
        let age =
            fresh.map_or("of unknown age".to_owned(), |at| format!("at most {} ms old", now.since(at).as_millis()));
        self.record_group(letter, group, format!("has {key}: {value}, {age}"));
    }

    fn look_up(&mut self, letter: char, group: GroupId, key: &Key) -> String {
        let host = self.host(letter);
        let served = host.process.as_ref().and_then(|process| process.applier.served(group)).unwrap_or_default();
        if served.find(&key.position().0).is_none() {
            return "not the owner".to_owned();
        }
        let found = group::read(&host.store, &served, key).unwrap();
        found.map_or("not found".to_owned(), |found| String::from_utf8_lossy(&found.value).into_owned())
    }

    pub(crate) fn change(&mut self, letter: char, add: &str, remove: &str) -> RequestId {
        self.change_in(letter, self.group(), add, remove)
    }

    pub(crate) fn change_in(&mut self, letter: char, group: GroupId, add: &str, remove: &str) -> RequestId {
        let request = self.request("membership change");
        let add = add.chars().map(|it| (id(it), self.hosts[&it].address.clone())).collect();
        let remove = remove.chars().map(id).collect();
        self.input(letter, Input::ChangeMembers { request, group, add, remove, version: None });
        request
    }

    pub(crate) fn transfer_leader(&mut self, letter: char, to: char) -> RequestId {
        self.transfer_leader_in(letter, self.group(), to)
    }

    pub(crate) fn transfer_leader_in(&mut self, letter: char, group: GroupId, to: char) -> RequestId {
        let request = self.request("transfer-leader");
        self.input(letter, Input::HandOver { request, group, to: id(to) });
        request
    }

    /// Requests a split, merge or repartition.
    pub(crate) fn reshape(&mut self, letter: char, group: GroupId, label: &str, order: Order) -> RequestId {
        let request = self.request(label);
        self.input(letter, Input::Reshape { request, group, order, range_version: None, loser: None });
        request
    }

    /// Requests an unsafe recovery. Like the admin service, it includes the running nodes' view of the ring.
    pub(crate) fn recover(&mut self, letter: char, group: GroupId, label: &str, survivors: Vec<NodeId>) -> RequestId {
        let request = self.request(label);
        let newest = self.links().into_iter().filter(|link| link.group == group);
        let newest = newest.max_by_key(|link| link.configuration_version);
        // A running node without a replica has left the group.
        let left = |node: NodeId| {
            let letter = render::letter(node);
            self.hosts.get(&letter).is_some_and(|host| host.process.is_some())
                && self.statuses(letter).iter().all(|it| it.replica.group != group)
        };
        let runs = self.hosts.keys().flat_map(|letter| self.statuses(*letter));
        let holds = runs.filter(|it| it.replica.group == group && it.applied > Slot(0) && it.role != "merged");
        let order = RecoveryOrder {
            survivors,
            claims: self.claims(),
            configuration_version: newest.as_ref().map(|link| link.configuration_version).unwrap_or_default(),
            voters: newest
                .into_iter()
                .flat_map(|link| link.members)
                .map(|it| it.node)
                .filter(|it| !left(*it))
                .collect(),
            ahead: holds.max_by_key(|it| it.decided).map(|it| (it.replica, it.decided)),
            asks_for: None,
        };
        self.input(letter, Input::Recover { request, group, order });
        request
    }

    /// Gives a group routing hints about the groups in `of`. The group uses them only if it is searching for a
    /// neighbour.
    pub(crate) fn hint(&mut self, letter: char, group: GroupId, of: &[GroupId]) {
        let states = self.hosts.values().filter_map(|host| Some(&host.process.as_ref()?.applier));
        let links =
            states.flat_map(|applier| of.iter().filter_map(|group| Some(applier.state(*group)?.link()))).collect();
        let seeks = self.process(letter).node.seeking_neighbours().any(|seeking| seeking == group);
        let name = self.names.of(group);
        self.record(letter, format!("seeks a neighbour for {name}: {seeks}"));
        self.input(letter, Input::Found { group, links });
    }

    /// Returns the key range claims of all groups that running nodes know.
    fn claims(&self) -> Vec<Claim> {
        let runs = |node: NodeId| self.hosts.iter().any(|(letter, host)| id(*letter) == node && host.process.is_some());
        let has_majority = |link: &Link| {
            let voters = || link.members.iter().filter(|member| member.role == Role::Voter);
            voters().filter(|member| runs(member.node)).count() > voters().count() / 2
        };
        let claims = self.links().into_iter().map(|link| (has_majority(&link), link));
        claims.map(|(has_majority, link)| Claim::of(link, has_majority)).collect()
    }

    fn links(&self) -> Vec<Link> {
        let appliers = self.hosts.values().filter_map(|host| Some(&host.process.as_ref()?.applier));
        let states =
            appliers.flat_map(|applier| applier.marks().into_iter().filter_map(|(group, _)| applier.state(group)));
        let links = |state: &GroupState| [state.link(), state.links.predecessor.clone(), state.links.successor.clone()];
        states.flat_map(links).collect()
    }

    /// Instructs a node to fence the given nodes permanently.
    pub(crate) fn fence(&mut self, letter: char, label: &str, nodes: Vec<NodeId>) -> RequestId {
        let request = self.request(label);
        self.input(letter, Input::Condemn { request, nodes });
        request
    }

    /// Flushes the store and notifies the node, which may then truncate its log.
    pub(crate) fn flush(&mut self, letter: char) {
        let process = self.process(letter);
        let marks = process.applier.marks();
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

    /// Formats the key range and pending operations of a replica.
    pub(crate) fn shape(&self, letter: char, group: GroupId) -> String {
        let process = self.hosts[&letter].process.as_ref();
        let state = process.and_then(|process| process.applier.state(group));
        state.map(|state| render::shape(&self.names, state)).unwrap_or_default()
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

    /// Advances virtual time in steps of 1 ms.
    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now_ms += 1;
            self.deliver();
            self.complete_syncs();
            let letters: Vec<char> = self.hosts.keys().copied().collect();
            // The applier replies at once, so one iteration may produce inputs for another.
            while letters.iter().filter(|letter| self.step_node(**letter)).count() > 0 {}
        }
    }

    fn deliver(&mut self) {
        for flight in self.network.due(self.now_ms) {
            let (from, to) = (flight.from, flight.to);
            if self.hosts.get(&to).is_some_and(|host| host.process.is_some()) && self.handshake(from, to) {
                self.input(to, Input::Message { from: id(from), message: flight.message });
            }
        }
    }

    /// Performs the handshake if the connection is new. Returns false if it fails or the receiver is down.
    fn handshake(&mut self, from: char, to: char) -> bool {
        let Some(sender) = self.hosts.get(&from).and_then(|host| host.process.as_ref()) else { return true };
        let Some(receiver) = self.hosts[&to].process.as_ref() else { return false };
        let boots = (sender.boot, receiver.boot);
        if self.network.connected(from, to, boots) {
            return true;
        }
        let (hello, back) = (sender.node.hello(Some(id(to))), receiver.node.hello(Some(id(from))));
        if self.accepts_hello(to, from, &hello) && self.accepts_hello(from, to, &back) {
            self.network.handshake(from, to, boots);
            return true;
        }
        false
    }

    fn accepts_hello(&mut self, letter: char, sender: char, hello: &scatter_core::message::Hello) -> bool {
        let now = self.clock(letter);
        let mut effects = Effects::default();
        let process = self.process(letter);
        let checked = process.node.check_hello(hello, &mut effects);
        process.node.flush(now, &mut effects);
        self.carry_out(letter, effects);
        if let Err(error) = checked {
            self.record(format!("{letter} -> {sender}"), format!("rejects the handshake: {error}"));
            if matches!(error, HelloError::RolledBack | HelloError::Condemned) {
                self.input(sender, Input::RolledBack { by: id(letter) });
            }
        }
        checked.is_ok()
    }

    fn complete_syncs(&mut self) {
        let now_ms = self.now_ms;
        let letters: Vec<char> = self.hosts.keys().copied().collect();
        for letter in letters {
            while let Some(process) = self.host(letter).process.as_mut() {
                let due = process.syncs.front().is_some_and(|(due_ms, _, _)| *due_ms <= now_ms);
                if process.sync_held || !due {
                    break;
                }
                let Some((_, write, writes)) = process.syncs.pop_front() else { break };
                process.inbox.push_back(Input::Synced { write });
                let words: Vec<String> = writes.iter().map(|write| render::write(&self.names, write)).collect();
                self.record(format!("{letter} disk"), words.join(", "));
                let host = self.host(letter);
                for write in &writes {
                    host.disk.add(write);
                }
            }
        }
    }

    /// Runs one event loop iteration of a node. Returns false if the node had nothing to do.
    fn step_node(&mut self, letter: char) -> bool {
        let (now, now_ms) = (self.clock(letter), self.now_ms);
        let Some(process) = self.host(letter).process.as_mut().filter(|process| !process.paused) else { return false };
        let due = process.ticked_ms != now_ms && process.node.deadline().is_some_and(|at| at <= now.instant);
        if process.inbox.is_empty() && !due {
            return false;
        }
        let mut effects = Effects::default();
        for input in std::mem::take(&mut process.inbox) {
            process.node.step(now, input, &mut effects);
        }
        if due {
            process.ticked_ms = now_ms;
            process.node.step(now, Input::Tick, &mut effects);
        }
        process.node.flush(now, &mut effects);
        for group in process.node.groups().collect::<Vec<_>>() {
            if let Some(gate) = process.node.read_gate(group) {
                process.applier.attach(group, gate);
            }
        }
        self.record_changes(letter);
        self.carry_out(letter, effects);
        true
    }

    /// Traces the state changes of a node's replicas.
    fn record_changes(&mut self, letter: char) {
        let mut gone: Vec<GroupId> = self.process(letter).summary.keys().copied().collect();
        for status in self.statuses(letter) {
            let group = status.replica.group;
            gone.retain(|known| *known != group);
            let shape = self.shape(letter, group);
            self.record_change(letter, group, summary(&status, shape));
        }
        for group in gone {
            self.record_change(letter, group, ReplicaSummary::default());
        }
    }

    fn record_change(&mut self, letter: char, group: GroupId, summary: ReplicaSummary) {
        self.names.of(group);
        let before = self.process(letter).summary.remove(&group).unwrap_or_default();
        let mut words = Vec::new();
        if summary.role != before.role {
            words.push(if summary.role.is_empty() { "has no replica".to_owned() } else { summary.role.clone() });
        }
        if summary.decided != before.decided && !summary.role.is_empty() {
            words.push(format!("decided {}", summary.decided));
        }
        if summary.configuration != before.configuration && !summary.configuration.is_empty() {
            words.push(summary.configuration.clone());
        }
        if summary.shape != before.shape && !summary.role.is_empty() {
            words.push(summary.shape.strip_prefix(", ").unwrap_or("the whole ring, nothing pending").to_owned());
        }
        if !summary.role.is_empty() {
            self.process(letter).summary.insert(group, summary);
        }
        if !words.is_empty() {
            self.record_group(letter, group, words.join(", "));
        }
    }

    fn carry_out(&mut self, letter: char, effects: Effects) {
        if let Some((_, level)) = effects.too_new {
            self.record(letter, format!("exits: a group requires feature level {level}"));
        }
        let now_ms = self.now_ms;
        if effects.give_up {
            return self.abandon_id(letter, &effects.writes);
        }
        if let Some(write) = effects.write {
            let due_ms = now_ms + self.sync_ms;
            self.process(letter).syncs.push_back((due_ms, write, effects.writes));
        }
        for out in effects.messages {
            self.send(letter, out);
        }
        for (request, reply) in effects.replies {
            self.reply(letter, request, reply);
        }
        let applies = effects.applies.into_iter().map(Work::Apply);
        let work = applies.chain(effects.orders.into_iter().map(Work::Order));
        self.process(letter).work.extend(work);
        self.run_applier(letter);
        for read in effects.log_reads {
            self.read_log(letter, read);
        }
        for dial in effects.dials {
            self.dial(letter, dial);
        }
        if effects.seeks && self.gossips {
            // Rotate through the hosts, one per second.
            let addresses: Vec<String> = self.hosts.values().map(|host| host.address.clone()).collect();
            self.dial(letter, addresses[(self.now_ms / 1_000) as usize % addresses.len()].clone());
        }
    }

    fn run_applier(&mut self, letter: char) {
        while !self.host(letter).apply_held {
            let Some(work) = self.process(letter).work.pop_front() else { return };
            let now = self.clock(letter).instant;
            let applier = &mut self.process(letter).applier;
            let done = match &work {
                Work::Apply(apply) => applier.apply(apply).unwrap(),
                Work::Order(order) => applier.order(order, now).unwrap(),
            };
            if let Work::Order(order @ MachineOrder::Destroy { .. }) = &work {
                self.record_group(letter, order.group(), "destroys its data");
            }
            self.done(letter, done);
        }
    }

    fn abandon_id(&mut self, letter: char, writes: &[Write]) {
        let host = self.host(letter);
        for write in writes {
            host.disk.add(write);
        }
        host.process = None;
        self.record(letter, "abandons its id and exits");
    }

    fn done(&mut self, letter: char, done: Done) {
        for run in done.results.chunk_by(|one, next| one.group == next.group) {
            self.record_group(letter, run[0].group, format!("applied {}", render::slots(run[0].slot, run.len())));
        }
        for input in &done.inputs {
            match input {
                Input::Born { child, .. } => self.record_group(letter, child.group, "is created"),
                Input::Stalled { group, slot } => self.record_group(letter, *group, format!("stalls before {slot}")),
                Input::Merged { loser, into, at } => {
                    let into = self.names.of(*into);
                    self.record_group(letter, loser.group, format!("is merged into {into} at {at}"));
                }
                _ => {}
            }
        }
        let process = self.process(letter);
        process.inbox.extend(done.inputs);
        done.moved.iter().for_each(|group| process.applier.published(*group));
        for answered in done.outcomes {
            let outcome = answered.outcome.unwrap_or(Outcome::Unknown);
            self.answer(letter, answered.request, &render::outcome(&outcome));
            self.outcomes.insert(answered.request, outcome);
        }
    }

    fn reply(&mut self, letter: char, request: RequestId, reply: Reply) {
        match (&reply, self.reads.remove(&request)) {
            (Reply::ReadNow { group }, Some(key)) => {
                let value = self.look_up(letter, *group, &key);
                self.answer(letter, request, &value);
            }
            _ => self.answer(letter, request, &render::reply(&self.names, &reply)),
        }
        self.replies.insert(request, reply);
    }

    fn answer(&mut self, letter: char, request: RequestId, words: &str) {
        let label = self.labels[&request].clone();
        self.record(format!("{letter} reply"), format!("{label}: {words}"));
    }

    fn send(&mut self, from: char, out: Outgoing) {
        let to = render::letter(out.to);
        let words = render::message(&self.names, &out.message);
        let sent = self.network.send(self.now_ms, from, to, out.message);
        if sent.is_traced {
            self.record(format!("{from} -> {to}"), format!("{words}{}", sent.fate));
        }
    }

    fn read_log(&mut self, letter: char, read: LogRead) {
        let LogRead { group, to, first, last, .. } = read;
        let entries = self.host(letter).disk.entries(group, first, last);
        self.input(letter, Input::LogRead { group, to, first, entries });
    }

    fn dial(&mut self, letter: char, address: String) {
        let at =
            |(other, host): &(&char, &Host)| host.address == address && host.process.is_some() && **other != letter;
        let Some(other) = self.hosts.iter().find(at).map(|(other, _)| *other) else { return };
        if self.network.passes(letter, other) && self.network.passes(other, letter) {
            let cluster = self.process(other).node.cluster();
            self.input(letter, Input::Answered { address, node: id(other), cluster });
        }
    }
}

fn summary(status: &ReplicaStatus, shape: String) -> ReplicaSummary {
    let leader = status.leader.map_or("no leader".to_owned(), |leader| render::letter(leader).to_string());
    let role = match status.role {
        "leader" => format!("leads {}", render::ballot(status.ballot)),
        "follower" | "learner" => format!("{} of {leader}", status.role),
        role => role.to_owned(),
    };
    let configuration = status.configuration.as_ref().map(render::configuration).unwrap_or_default();
    ReplicaSummary { role, decided: status.decided, configuration, shape }
}
