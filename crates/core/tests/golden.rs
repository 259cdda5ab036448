//! Golden tests of the protocol. Each file in `testscripts/` is one test.
//!
//! A script has comments (`#`), commands (`> `) and the expected trace (indented). `harness/render.rs` explains the
//! trace's notation. A range transfer (merge or repartition)
//! moves keys from a *source* group to a *target* group.
//!
//! `UPDATE_GOLDEN=1` rewrites the expected traces; review the diff before you commit it. `GOLDEN_FILTER` selects
//! scripts by a part of their path. `GOLDEN_DIR` names another directory of scripts.
//!
//! ```text
//! set [NODE] SETTING VALUE        changes a setting for nodes that start later
//! bootstrap A B C                 starts the initial members, which are also the seeds
//! add D [at C] [founders ..]      starts a new node, optionally at C's address or as an initial member
//! crash A, start A                kills or starts a process
//! lose A                          kills a process and deletes its disk
//! save A, restore A               backs up or restores the log and the store
//! pause A, resume A               suspends or resumes a process
//! run MS, quiet MS                advances time with or without a trace
//! replies MS                      advances time, and traces only the replies to requests
//!
//! propose A [G] x=1 y             writes x and deletes y
//! fill A [G] x BYTES              writes a value of the given size
//! expiring A [G] x MS             writes x with a time-to-live
//! read A [G] x                    reads linearizably at the leader
//! member-read A [G] x             reads linearizably at any voter
//! bounded A [G] x                 reads with bounded staleness
//!
//! transfer-leader A [G] B         transfers leadership from A to B
//! change A [G] +D -B [repair]     adds D and removes B; a repair keeps B if B replies
//! demote A [G] D E                turns the voters D and E into learners
//! interrupt A [G]                 abandons the running membership change
//! split A [G] POSITION            moves G's range from POSITION on to a new group
//! merge A [G] SIDE                merges a neighbour into G
//! repartition A [G] SIDE POSITION extends G into a neighbour's range, up to POSITION
//! fence D A B                     makes D reject A and B permanently
//! recover D [G] D E               runs an unsafe recovery with the survivors D and E
//!
//! cut A [B]                       partitions A from B, or from all nodes
//! drop A>B [G] [TYPE]             drops matching messages
//! hold A>B [G] [TYPE]             delays matching messages until `release A>B`
//! duplicate A>B [G] [TYPE]        delivers matching messages, and holds a copy
//! corrupt A>B [G] [TYPE]          flips a bit in snapshot chunks
//! pass A>B, heal                  removes the rules for A>B, or all rules
//! network-latency MS              sets the latency of every message
//!
//! hold-fsync A, release-fsync A   suspends or resumes the log's fsyncs
//! hold-apply A, release-apply A   suspends or resumes the applier
//! fsync-latency MS                sets the duration of every fsync
//! fail-write A N                  lets N writes of the store succeed, and fails the next one
//! damage A x                      loses the stored value of x, as a damaged block does
//! stale-configuration A           appends to the log of a stopped node a configuration {A} that skips a version
//! flush A                         makes the store durable
//! disk-full A, disk-ok A          reports that the disk is full, or has space again
//! disk-low A                      reports that the disk has space only for deletes
//! congested A                     reports a large backlog for stalled state machines
//! clock-skew A MS                 sets the wall clock ahead
//!
//! load A [G] BYTES RATE           reports G's size and operations per second
//! far-links A B                   enables far links on these nodes
//! peer-down A B                   tells A that B's process is gone
//! degraded A B                    tells A that B is degraded
//! gossip                          lets peer discovery find all nodes, not only the seeds
//! hint A G [G ..]                 gives the first group routing hints about the others
//! trace all, trace changes        includes or omits repeated messages
//! neighbours A [G]                prints the known neighbour loads and far links
//! learners A [G]                  prints the learners that a repair can use
//! busy A [G]                      prints why the policies must not start anything
//! reported A [G]                  prints the number of follower reads reported to A
//! status                          prints the state of every replica
//! ```
//!
//! G is a group such as `g2`, and defaults to `g1`. SIDE is `before` or `after`. POSITION is hexadecimal, or `at:x` for
//! the position of key x. In a network rule, `*` matches every node.

use crate::harness::disk::{Disk, copy_store};
use crate::harness::network::{Fate, Rule};
use crate::harness::{Cluster, address, config, render};
use scatter_core::entry::DiskSpace;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::policy::GroupLoad;
use scatter_core::ring::{Key, Position};
use scatter_core::store::map::{Fault, MapStore};
use scatter_core::store::{Read, Visit};
use scatter_core::types::{FeatureLevel, GroupId};
use scatter_core::{Config, Input, ReadMode};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The interpreter for one script.
struct Runner {
    cluster: Cluster,
    founders: String,
    settings: Vec<(Option<char>, String, u64)>,
    saved: BTreeMap<char, (Disk, MapStore)>,
}

fn node_letter(word: &str) -> char {
    let mut letters = word.chars();
    let letter = letters.next().unwrap();
    assert!(letters.next().is_none(), "{word} is not a node letter");
    letter
}

fn set(config: &mut Config, name: &str, value: u64) {
    let millis = Duration::from_millis(value);
    match name {
        "lease_ms" => config.lease = millis,
        "heartbeat_ms" => config.heartbeat = millis,
        "election_ms" => (config.election_min, config.election_max) = (millis, millis),
        "change_timeout_ms" => config.change_timeout = millis,
        "replace_after_ms" => config.replace_after = millis,
        "membership_timeout_ms" => config.membership_timeout = millis,
        "snapshot_timeout_ms" => config.snapshot_timeout = millis,
        "group_resend_ms" => config.group_resend = millis,
        "probe_interval_ms" => config.probe_interval = millis,
        "seal_timeout_ms" => config.seal_timeout = millis,
        "admin_timeout_ms" => config.admin_timeout = millis,
        "log_retain_slots" => config.log_retain_slots = value,
        "log_memory_bytes" => config.log_memory_bytes = usize::try_from(value).unwrap(),
        "snapshot_chunk_bytes" => config.snapshot_chunk_bytes = usize::try_from(value).unwrap(),
        "pipeline_entries" => config.pipeline_entries = value,
        "feature_level" => config.feature_level = FeatureLevel(u16::try_from(value).unwrap()),
        "max_replicas" => config.max_replicas = usize::try_from(value).unwrap(),
        "max_incoming" => config.max_incoming = usize::try_from(value).unwrap(),
        "coalesce_heartbeats" => config.coalesce_heartbeats = value != 0,
        "quorum_reads" => config.read_mode = if value == 0 { ReadMode::Lease } else { ReadMode::Quorum },
        _ => panic!("unknown setting {name}"),
    }
}

fn position(word: &str) -> Position {
    if let Some(key) = word.strip_prefix("at:") {
        return Key::new(key.as_bytes().to_vec()).unwrap().position();
    }
    let bytes: Vec<u8> =
        (0..word.len()).step_by(2).map(|at| u8::from_str_radix(&word[at..at + 2], 16).unwrap()).collect();
    Position(bytes.into())
}

fn side(word: &str) -> Side {
    match word {
        "before" => Side::Predecessor,
        "after" => Side::Successor,
        _ => panic!("expected `before` or `after`, got {word}"),
    }
}

fn damage(cluster: &mut Cluster, node: char, key: &str) {
    let at = position(&format!("at:{key}"));
    let (store, mut found) = (cluster.host(node).store.clone(), Vec::new());
    let mut visit = |stored: &[u8], _: &[u8]| {
        found.extend(stored.ends_with(&at.0).then(|| stored.to_vec()));
        Visit::Continue
    };
    store.scan(b"T", b"U", &mut visit).unwrap();
    let lost = found.pop().unwrap();
    store.lose((lost.clone(), [lost, vec![0]].concat()));
    for input in cluster.process(node).applier.review_quarantines().inputs {
        cluster.input(node, input);
    }
}

impl Runner {
    fn new() -> Self {
        let mut cluster = Cluster::empty();
        cluster.network.omits_ledgers = true;
        Self { cluster, founders: String::new(), settings: Vec::new(), saved: BTreeMap::new() }
    }

    fn config(&self, letter: char) -> Config {
        let mut config = config(letter);
        for (scope, name, value) in &self.settings {
            if scope.is_none_or(|scope| scope == letter) {
                set(&mut config, name, *value);
            }
        }
        config
    }

    fn execute(&mut self, command: &str) -> Vec<String> {
        let words: Vec<&str> = command.split_whitespace().collect();
        self.setup_command(&words);
        std::mem::take(&mut self.cluster.trace)
    }

    fn setup_command(&mut self, words: &[&str]) {
        match words {
            ["set", name, value] => self.settings.push((None, (*name).to_owned(), value.parse().unwrap())),
            ["set", node, name, value] => {
                self.settings.push((Some(node_letter(node)), (*name).to_owned(), value.parse().unwrap()));
            }
            ["bootstrap", nodes @ ..] => {
                self.founders = nodes.concat();
                let founders = self.founders.clone();
                for letter in founders.chars() {
                    self.cluster.add(letter, address(letter), &founders, &founders, self.config(letter));
                }
                for letter in founders.chars() {
                    self.cluster.start(letter);
                }
            }
            ["add", node, rest @ ..] => self.add(node_letter(node), rest),
            ["start", nodes @ ..] => {
                for node in nodes {
                    let config = self.config(node_letter(node));
                    self.cluster.host(node_letter(node)).config = config;
                    self.cluster.start(node_letter(node));
                }
            }
            ["save", node] => {
                let host = self.cluster.host(node_letter(node));
                self.saved.insert(node_letter(node), (host.disk.clone(), copy_store(&host.store)));
            }
            ["restore", node] => {
                let (disk, store) = self.saved.remove(&node_letter(node)).unwrap();
                let host = self.cluster.host(node_letter(node));
                assert!(host.process.is_none(), "{node} is still running");
                (host.disk, host.store) = (disk, store);
            }
            ["lose", node] => {
                self.cluster.crash(node_letter(node));
                self.cluster.hosts.remove(&node_letter(node));
            }
            _ => self.node_command(words),
        }
    }

    fn add(&mut self, letter: char, mut rest: &[&str]) {
        let mut place = address(letter);
        if let ["at", other, more @ ..] = rest {
            place = address(node_letter(other));
            rest = more;
        }
        let (founders, seeds) = match rest {
            ["founders", nodes @ ..] => (nodes.concat(), nodes.concat()),
            [] => (String::new(), self.founders.clone()),
            _ => panic!("invalid arguments for `add`: {rest:?}"),
        };
        self.cluster.add(letter, place, &founders, &seeds, self.config(letter));
        self.cluster.start(letter);
    }

    fn node_command(&mut self, words: &[&str]) {
        let cluster = &mut self.cluster;
        match words {
            ["run", millis] => cluster.run(millis.parse().unwrap()),
            ["quiet", millis] => {
                cluster.quiet = true;
                cluster.run(millis.parse().unwrap());
                cluster.quiet = false;
            }
            ["replies", millis] => {
                cluster.run(millis.parse().unwrap());
                cluster.trace.retain(|line| line.contains(" reply "));
            }
            ["crash", nodes @ ..] => nodes.iter().for_each(|node| cluster.crash(node_letter(node))),
            ["pause", node] => cluster.pause(node_letter(node), true),
            ["resume", node] => cluster.pause(node_letter(node), false),
            ["disk-full", node] => {
                cluster.input(node_letter(node), Input::DiskSpace { disk_space: DiskSpace::Reserve })
            }
            ["disk-low", node] => {
                cluster.input(node_letter(node), Input::DiskSpace { disk_space: DiskSpace::Removals })
            }
            ["congested", node] => cluster.input(node_letter(node), Input::Congested { congested: true }),
            ["disk-ok", node] => cluster.input(node_letter(node), Input::DiskSpace { disk_space: DiskSpace::Enough }),
            ["peer-down", node, peer] => {
                cluster.input(node_letter(node), Input::PeerDown { node: crate::harness::id(node_letter(peer)) })
            }
            ["damage", node, key] => damage(cluster, node_letter(node), key),
            ["stale-configuration", node] => cluster.host(node_letter(node)).disk.append_stale_configuration(),
            ["flush", node] => cluster.flush(node_letter(node)),
            ["fail-write", node, after] => {
                cluster.host(node_letter(node)).store.set_fault(Fault::OneWriteAfter(after.parse().unwrap()))
            }
            ["hold-fsync", node] => cluster.hold_fsync(node_letter(node), true),
            ["hold-apply", node] => cluster.hold_apply(node_letter(node), true),
            ["release-apply", node] => cluster.hold_apply(node_letter(node), false),
            ["release-fsync", node] => cluster.hold_fsync(node_letter(node), false),
            ["clock-skew", node, millis] => {
                cluster.host(node_letter(node)).wall_skew_micros = millis.parse::<u64>().unwrap() * 1_000;
            }
            ["far-links", nodes @ ..] => {
                nodes.iter().for_each(|node| cluster.process(node_letter(node)).node.seek_far_links(true))
            }
            ["degraded", node, slow] => {
                cluster.process(node_letter(node)).node.note_degraded([crate::harness::id(node_letter(slow))].into())
            }
            ["status"] => self.status(),
            ["fsync-latency", ms] => cluster.sync_ms = ms.parse().unwrap(),
            ["network-latency", ms] => cluster.network.extra_latency_ms = ms.parse::<u64>().unwrap() - 1,
            ["bounded", node, key] => cluster.bounded_read(node_letter(node), cluster.group(), key),
            ["bounded", node, group, key] => {
                let group = cluster.names.group(group).unwrap();
                cluster.bounded_read(node_letter(node), group, key);
            }
            ["fence", node, fenced @ ..] => {
                let nodes = fenced.iter().map(|letter| crate::harness::id(node_letter(letter))).collect();
                cluster.fence(node_letter(node), "fence", nodes);
            }
            [
                "propose" | "fill" | "expiring" | "read" | "transfer-leader" | "change" | "split" | "merge"
                | "repartition" | "recover" | "load" | "neighbours" | "hint" | "member-read" | "reported" | "demote"
                | "interrupt" | "learners" | "busy",
                node,
                rest @ ..,
            ] => {
                let named = rest.first().and_then(|word| self.cluster.names.group(word));
                let rest = if named.is_some() { &rest[1..] } else { rest };
                let group = named.unwrap_or_else(|| self.cluster.group());
                self.group_command(words[0], node_letter(node), group, rest);
            }
            _ => self.network_command(words),
        }
    }

    /// Runs a command that addresses a node's replica of a group.
    fn group_command(&mut self, command: &str, node: char, group: GroupId, words: &[&str]) {
        let cluster = &mut self.cluster;
        let label = || format!("{command} {}", words.join(" "));
        match (command, words) {
            ("propose", pairs) => {
                for pair in pairs {
                    match pair.split_once('=') {
                        Some((key, value)) => cluster.put_in(node, group, key, value),
                        None => cluster.delete_in(node, group, pair),
                    };
                }
            }
            ("fill", [key, bytes]) => {
                cluster.put_in(node, group, key, &"v".repeat(bytes.parse().unwrap()));
            }
            ("expiring", [key, ttl_ms]) => {
                cluster.put_expiring(node, group, key, ttl_ms.parse().unwrap());
            }
            ("read", [key]) => cluster.read(node, group, key),
            ("member-read", [key]) => cluster.member_read(node, group, key),
            ("reported", []) => {
                let reads = cluster.process(node).node.member_reads(group);
                cluster.record_group(node, group, format!("members have reported {reads} reads"));
            }
            ("transfer-leader", [to]) => {
                cluster.transfer_leader_in(node, group, node_letter(to));
            }
            ("change", changes) => {
                let with = |sign: char| changes.iter().filter_map(|it| it.strip_prefix(sign)).collect::<String>();
                cluster.change_or_repair(node, group, (&with('+'), &with('-')), changes.contains(&"repair"));
            }
            ("demote", nodes) => cluster.demote(node, group, &nodes.concat()),
            ("interrupt", []) => cluster.input(node, Input::InterruptChange { group }),
            ("learners", []) => {
                let found = cluster.process(node).node.replication(group);
                let [all, ready] =
                    [found.learners, found.with_data].map(|it| String::from_iter(it.into_iter().map(render::letter)));
                cluster.record_group(node, group, format!("useful learners {{{all}}}, with data {{{ready}}}"));
            }
            ("busy", []) => {
                let reason = cluster.process(node).node.busy(group);
                cluster.record_group(node, group, format!("policies wait for {reason:?}"));
            }
            ("split", [at]) => {
                cluster.reshape(node, group, &label(), AdminOperation::Split { at: position(at) });
            }
            ("merge", [from]) => {
                cluster.reshape(node, group, &label(), AdminOperation::Transfer { from: side(from), boundary: None });
            }
            ("recover", survivors) => {
                let survivors = survivors.iter().map(|letter| crate::harness::id(node_letter(letter))).collect();
                cluster.recover(node, group, &label(), survivors);
            }
            ("repartition", [from, to]) => {
                let order = AdminOperation::Transfer { from: side(from), boundary: Some(position(to)) };
                cluster.reshape(node, group, &label(), order);
            }
            ("load", [bytes, rate]) => {
                let (bytes, operations_per_second) = (bytes.parse().unwrap(), rate.parse().unwrap());
                let load = GroupLoad { keys: 1, bytes, operations_per_second };
                cluster.process(node).node.note_load(group, load);
            }
            ("neighbours", []) => cluster.record_neighbours(node, group),
            ("hint", of) => {
                let of: Vec<GroupId> = of.iter().map(|word| cluster.names.group(word).unwrap()).collect();
                cluster.hint(node, group, &of);
            }
            _ => panic!("invalid command: {command} {words:?}"),
        }
    }

    fn network_command(&mut self, words: &[&str]) {
        let names = &self.cluster.names;
        let network = &mut self.cluster.network;
        let rule = |from: char, to: char, which: &[&str], fate: Fate| {
            let group = which.iter().find_map(|word| names.group(word));
            let kind = which.last().filter(|word| names.group(word).is_none()).map(|kind| (*kind).to_owned());
            Rule { from, to, group, kind, fate }
        };
        let ends = |pair: &str| pair.split_once('>').map(|(from, to)| (node_letter(from), node_letter(to))).unwrap();
        match words {
            ["trace", command] => network.trace_all = *command == "all",
            ["gossip"] => self.cluster.gossips = true,
            ["heal"] => network.rules.clear(),
            ["cut", node] => {
                network.rules.push(rule(node_letter(node), '*', &[], Fate::Lost));
                network.rules.push(rule('*', node_letter(node), &[], Fate::Lost));
            }
            ["cut", one, other] => {
                network.rules.push(rule(node_letter(one), node_letter(other), &[], Fate::Lost));
                network.rules.push(rule(node_letter(other), node_letter(one), &[], Fate::Lost));
            }
            [command @ ("drop" | "hold" | "duplicate" | "corrupt"), pair, which @ ..] => {
                let fate = match *command {
                    "hold" => Fate::Held,
                    "duplicate" => Fate::Duplicated,
                    "corrupt" => Fate::Corrupted,
                    _ => Fate::Lost,
                };
                let (from, to) = ends(pair);
                network.rules.push(rule(from, to, which, fate));
            }
            ["pass", pair] => {
                let (from, to) = ends(pair);
                network.rules.retain(|rule| (rule.from, rule.to) != (from, to));
            }
            ["release", pair] => {
                let (from, to) = ends(pair);
                for late in network.release(self.cluster.now_ms, from, to) {
                    let words = render::message(&self.cluster.names, &late);
                    self.cluster.record("late", format!("{from} -> {to}: {words}"));
                }
            }
            _ => panic!("unknown command: {words:?}"),
        }
    }

    fn status(&mut self) {
        let letters: Vec<char> = self.cluster.hosts.keys().copied().collect();
        for letter in letters {
            let mut statuses = self.cluster.statuses(letter);
            if self.cluster.hosts[&letter].process.is_none() {
                self.cluster.record(letter, "down");
            } else if statuses.is_empty() {
                let node = &self.cluster.process(letter).node;
                let cluster = if node.cluster().is_some() { "in a cluster" } else { "in no cluster" };
                let problem = node.bootstrap_problem().map(|problem| format!(": {problem}")).unwrap_or_default();
                self.cluster.record(letter, format!("no replica, {cluster}{problem}"));
            }
            statuses.sort_by_key(|status| self.cluster.names.of(status.replica.group));
            for status in statuses {
                let configuration = status.configuration.as_ref().map(render::configuration).unwrap_or_default();
                let (promised, decided, applied) = (render::ballot(status.ballot), status.decided, status.applied);
                let (role, shape) = (status.role, self.cluster.shape(letter, status.replica.group));
                let is_quarantined = self.cluster.process(letter).applier.is_quarantined(status.replica.group);
                let role = if is_quarantined { format!("quarantined {role}") } else { role.to_owned() };
                let words = format!(
                    "{role}, promised {promised}, decided {decided}, applied {applied}, {configuration}{shape}"
                );
                self.cluster.record_group(letter, status.replica.group, words);
            }
        }
    }
}

/// Runs a script, and returns its text with the actual trace in place of the expected trace.
pub(crate) fn run_script(script: &str) -> String {
    let mut runner = Runner::new();
    let mut text = String::new();
    for line in script.lines().filter(|line| !line.starts_with("  ")) {
        text.push_str(line);
        text.push('\n');
        if let Some(command) = line.strip_prefix("> ") {
            for actual in runner.execute(command) {
                text.push_str("  ");
                text.push_str(actual.trim_end());
                text.push('\n');
            }
        }
    }
    text
}

/// Returns the paths of all scripts. The simulator includes this file to run them with planted bugs.
pub(crate) fn scripts() -> Vec<PathBuf> {
    let default = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/testscripts");
    let directory = std::env::var_os("GOLDEN_DIR").map_or_else(default, PathBuf::from);
    let mut paths: Vec<PathBuf> = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    paths
}

fn first_difference(expected: &str, actual: &str) -> String {
    let missing = "(end of file)";
    let (mut expected, mut actual) = (expected.lines(), actual.lines());
    for line in 1.. {
        let (expected, actual) = (expected.next().unwrap_or(missing), actual.next().unwrap_or(missing));
        if expected != actual {
            return format!("line {line}\n    expected {expected}\n    actual   {actual}");
        }
    }
    String::new()
}

#[test]
fn scripts_match_expected_traces() {
    let update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let wanted = std::env::var("GOLDEN_FILTER").unwrap_or_default();
    let mut failed = Vec::new();
    let scripts = scripts();
    assert!(!scripts.is_empty());
    for path in scripts.iter().filter(|path| path.to_string_lossy().contains(&wanted)) {
        let expected = std::fs::read_to_string(path).unwrap();
        let actual =
            std::panic::catch_unwind(|| run_script(&expected)).unwrap_or_else(|_| panic!("in {}", path.display()));
        if update {
            std::fs::write(path, &actual).unwrap();
        } else if actual != expected {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            failed.push(format!("{name}: {}", first_difference(&expected, &actual)));
        }
    }
    assert!(failed.is_empty(), "\n{}\n(UPDATE_GOLDEN=1 rewrites the expected traces)", failed.join("\n"));
}

#[test]
fn trace_is_deterministic() {
    let script = "> bootstrap A B C\n> run 800\n> propose A x=1\n> crash A\n> run 900\n> status\n";
    assert_eq!(run_script(script), run_script(script));
}

#[test]
fn quarantined_leader_abandons_the_removal_of_the_good_copies() {
    let trace = run_script(
        "> bootstrap A B C\n> quiet 3000\n> propose A p/a=1 p/z=1\n> quiet 500\n\
         > change A -B -C\n> damage A p/a\n> replies 10000\n> status\n",
    );
    assert!(trace.contains("abandoned, all remaining voters") && !trace.contains("quarantined"), "{trace}");
}
