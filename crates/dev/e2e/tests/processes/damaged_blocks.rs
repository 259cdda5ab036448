//! Flipped bits in table files that several groups share.

use crate::salvage::{Salvaged, salvage};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, get_with_retries, put_with_retries, text};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, small_disk, wait};
use serde_json::json;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// The key prefixes of the three groups.
const PREFIXES: [&str; 3] = ["d/a", "d/b", "d/c"];
const KEYS_PER_GROUP: usize = 30;
/// Each value has a block of its own.
const VALUE_BYTES: usize = 20_000;
const SETTINGS: [(&str, &str); 3] = [
    ("storage.flush_interval_ms", "3600000"),
    ("storage.memtable_bytes", "262144"),
    ("storage.check_interval_ms", "0"),
];
const FOUND: &str = "took a damaged block out of the data store";

struct Ring {
    cluster: Cluster,
    operator: Operator,
    groups: Vec<String>,
    ids: Vec<String>,
}

fn key(number: usize) -> String {
    format!("{}{:02}", PREFIXES[number / KEYS_PER_GROUP], number % KEYS_PER_GROUP)
}

fn value(number: usize) -> Vec<u8> {
    small_disk::random_bytes(number, VALUE_BYTES)
}

fn files(node: &Member, directory: &str, extension: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(node.data.join(directory)).into_iter().flatten().flatten().map(|file| file.path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

fn saved_blocks(node: &Member) -> Vec<PathBuf> {
    files(node, "store/damaged-blocks", "block")
}

impl Ring {
    /// Starts three groups on all nodes, with data in several levels of each store.
    fn start(nodes: usize) -> Self {
        let mut cluster = Cluster::start_with(nodes, &[&NO_POLICIES[..], &SETTINGS].concat());
        let operator = Operator { admin: cluster.start_admin() };
        let mut groups = vec![cluster.group().0];
        for (parent, key) in PREFIXES[1..].iter().enumerate() {
            let split = operator.run_operation(&groups[parent], "split", &json!({ "key": key }).to_string());
            groups.push(text(&split["child"]));
            let _ = operator.settled_with(groups.len());
        }
        (0..3 * KEYS_PER_GROUP).for_each(|at| drop(put_with_retries(cluster.nodes[0].http, &key(at), &value(at))));
        for node in &cluster.nodes {
            wait::until_true("a compaction has filled the last level", || {
                http::metric(node.http, r#"scatter_rocksdb_level_files{level="6"}"#) > Some(0)
            });
        }
        operator.wait_for_agreement();
        let ids = cluster.nodes.iter().map(Member::id).collect();
        Self { cluster, operator, groups, ids }
    }

    /// Restarts each node with a damaged value of its group, and returns the nodes with the numbers of those values. No
    /// node starts before all are damaged, because it could be rebuilt from a copy that is still good.
    fn damage<const N: usize>(&mut self, places: [(usize, usize); N]) -> [(usize, usize); N] {
        let damaged = places.map(|(node, group)| (node, self.flip_bit(node, group)));
        places.iter().for_each(|(node, _)| self.cluster.nodes[*node].start());
        self.cluster.wait_ready();
        damaged
    }

    /// Stops a node, and flips one bit in a value of `group`. Returns the value's number.
    fn flip_bit(&mut self, node: usize, group: usize) -> usize {
        assert!(self.cluster.nodes[node].terminate().success());
        self.flip_bit_of_stopped(node, group)
    }

    fn flip_bit_of_stopped(&self, node: usize, group: usize) -> usize {
        let node = &self.cluster.nodes[node];
        let read = |path: PathBuf| (std::fs::read(&path).expect("a table"), path);
        let mut tables: Vec<_> = files(node, "store", "sst").into_iter().map(read).collect();
        let find = |table: &[u8], number| {
            let part = &value(number)[1000..1032];
            table.windows(part.len()).position(|bytes| bytes[0] == part[0] && bytes == part)
        };
        // The blocks on both sides belong to the same group, so the damage touches no other group.
        let is_inner = |number: &usize| {
            let mut holders = tables.iter().filter(|(table, _)| find(table, *number).is_some());
            holders.all(|(table, _)| find(table, number - 1).and(find(table, number + 1)).is_some())
        };
        let number = (group * KEYS_PER_GROUP + 5..).find(is_inner).expect("a value");
        for (table, path) in &mut tables {
            let Some(at) = find(table, number) else { continue };
            table[at] ^= 1;
            std::fs::write(path, table).expect("written");
        }
        number
    }

    fn restart(&mut self, node: usize) {
        self.cluster.nodes[node].restart();
        self.cluster.nodes[node].wait_ready();
    }

    fn damaged_groups(&self, node: usize) -> Vec<String> {
        let status = self.cluster.nodes[node].status();
        let replicas = status["replicas"].as_array().expect("a list").iter();
        replicas.filter(|replica| replica["damaged"] == true).map(|replica| text(&replica["group"])).collect()
    }

    fn doctor(&self) -> String {
        String::from_utf8_lossy(&self.operator.scatterctl(&["doctor"]).stdout).into_owned()
    }

    fn read_locally(&self, node: usize, number: usize) -> Option<Vec<u8>> {
        let reply = http::get(self.cluster.nodes[node].http, &format!("/v1/kv/{}?consistency=any", key(number)));
        reply.ok().filter(|reply| reply.status != 503).inspect(|it| assert_ne!(it.status, 404)).map(|it| it.body)
    }

    /// Checks that each of the `damaged` nodes rebuilds one group in place, and that nothing else changes.
    fn expect_repair(&mut self, damaged: [(usize, usize); 2]) {
        for (node, group) in damaged {
            self.cluster.nodes[node].wait_for_log("the replica's quarantine has ended");
            let output = self.cluster.nodes[node].output();
            let mut quarantines = output.lines().filter(|line| line.contains("it is quarantined"));
            assert!(quarantines.all(|line| line.contains(&format!("group={}", self.groups[group]))), "{output}");
        }
        for (node, id) in self.cluster.nodes.iter().zip(&self.ids) {
            assert_eq!(&node.id(), id);
            let status = node.status();
            assert!(status["replicas"].as_array().expect("a list").iter().all(|it| it["incarnation"] == 1), "{status}");
            for number in 0..3 * KEYS_PER_GROUP {
                let found = get_with_retries(node.http, &format!("{}?consistency=any", key(number)));
                assert!(found == Some(value(number)), "key {number}");
            }
        }
        self.operator.wait_for_agreement();
        self.operator.wait_for_recovery();
        for (node, _) in damaged {
            assert!(!saved_blocks(&self.cluster.nodes[node]).is_empty());
            self.restart(node);
            assert!(saved_blocks(&self.cluster.nodes[node]).is_empty());
            assert_eq!(self.cluster.nodes[node].id(), self.ids[node]);
        }
    }
}

/// Damages different groups on two nodes, and lets `meet` find the block of each node.
fn expect_repair_after(meet: impl Fn(&Ring, usize, usize)) {
    let mut ring = Ring::start(3);
    for (node, number) in ring.damage([(0, 0), (1, 1)]) {
        wait::until_true("the damage is found", || {
            meet(&ring, node, number);
            ring.cluster.nodes[node].output().contains(FOUND)
        });
    }
    ring.expect_repair([(0, 0), (1, 1)]);
}

#[test]
fn blocks_that_a_check_meets_cost_only_their_replicas() {
    expect_repair_after(|ring, node, _| drop(ring.operator.scatterctl(&["check", &ring.groups[node]])));
}

#[test]
fn blocks_that_a_read_meets_cost_only_their_replicas() {
    expect_repair_after(|ring, node, number| drop(ring.read_locally(node, number)));
}

#[test]
fn blocks_that_a_write_meets_cost_only_their_replicas() {
    expect_repair_after(|ring, _, at| drop(put_with_retries(ring.cluster.nodes[2].http, &key(at), &value(at))));
}

#[test]
fn blocks_that_a_compaction_meets_cost_only_their_replicas() {
    // New keys next to the damaged one grow the levels above it, until they are merged into its table.
    let written = std::cell::Cell::new(0);
    expect_repair_after(|ring, _, number| {
        let count = written.replace(written.get() + 1);
        let key = format!("{}-{count}", key(number + 1));
        put_with_retries(ring.cluster.nodes[2].http, &key, &small_disk::random_bytes(1000 + count, 100_000));
    });
}

#[test]
fn damaged_replicas_keep_their_votes_and_data_until_a_good_copy_returns() {
    let mut ring = Ring::start(3);
    assert!(ring.cluster.nodes[2].terminate().success());
    for (node, number) in ring.damage([(0, 1), (1, 1)]) {
        wait::until_true("the damage is found", || {
            drop(ring.read_locally(node, number));
            !ring.damaged_groups(node).is_empty()
        });
    }
    for node in [0, 1] {
        ring.cluster.nodes[node].kill();
        ring.cluster.nodes[node].start();
        ring.cluster.nodes[node].wait_ready();
        wait::until_true("the damage is remembered", || ring.damaged_groups(node) == ring.groups[1..2]);
        let finding = format!("has a damaged block, and has not been rebuilt yet on node {}", ring.ids[node]);
        wait::until_true("doctor names the node", || ring.doctor().contains(&finding));
    }
    // The two damaged nodes are the majority of the other groups.
    for number in [0, 2 * KEYS_PER_GROUP] {
        put_with_retries(ring.cluster.nodes[0].http, &key(number), &value(number));
    }
    ring.cluster.nodes[2].start();
    ring.expect_repair([(0, 1), (1, 1)]);
}

#[test]
fn damaged_metadata_on_all_nodes_costs_nothing() {
    let mut cluster = Cluster::start(3);
    put_with_retries(cluster.nodes[0].http, "only", b"value");
    let ids = Vec::from_iter(cluster.nodes.iter().map(Member::id));
    for node in &mut cluster.nodes {
        assert!(node.terminate().success());
        for path in files(node, "store", "sst") {
            // In such a small store, each table begins with the metadata of the replica.
            let mut table = std::fs::read(&path).expect("a table");
            table.iter_mut().take(8).for_each(|byte| *byte ^= 1);
            std::fs::write(path, table).expect("written");
        }
    }
    assert!(salvage(&cluster.nodes[0]).log.contains("other voters"), "the metadata is readable");
    cluster.start_nodes();
    cluster.nodes.iter().for_each(|node| node.wait_for_log("restored a damaged block"));
    assert_eq!(Vec::from_iter(cluster.nodes.iter().map(Member::id)), ids);
    assert_eq!(get_with_retries(cluster.nodes[0].http, "only").as_deref(), Some(&b"value"[..]));
    Operator { admin: cluster.start_admin() }.wait_for_agreement();
}

#[test]
fn doctor_reports_damage_that_cannot_be_confined() {
    let mut ring = Ring::start(3);
    let part = &value(KEYS_PER_GROUP + 15)[1000..1032];
    // The restart empties the cache and the memtables.
    let node = &mut ring.cluster.nodes[0];
    assert!(node.terminate().success());
    node.start();
    node.wait_ready();
    // The node would exit if any reader but the check met the damage.
    wait::until_true("the compactions end", || {
        let gauges = ["scatter_rocksdb_compaction_pending_bytes", "scatter_rocksdb_running_compactions"];
        gauges.iter().all(|gauge| http::metric(node.http, gauge) == Some(0))
    });
    for path in files(node, "store", "sst") {
        let (Ok(table), Ok(file)) = (std::fs::read(&path), std::fs::File::options().write(true).open(&path)) else {
            continue;
        };
        if let Some(at) = table.windows(part.len()).position(|bytes| bytes == part) {
            // Only one block becomes unreadable, but the node repairs no file of the wrong size.
            file.set_len(table.len() as u64 + 1).expect("extended");
            file.write_all_at(&[table[at] ^ 1], at as u64).expect("written");
        }
    }
    wait::until_true("doctor names the node", || {
        drop(ring.operator.scatterctl(&["check", &ring.groups[1]]));
        ring.doctor().contains(&format!("Node {} drains", ring.ids[0]))
    });
    assert_eq!(ring.cluster.nodes[0].id(), ring.ids[0]);
}

#[test]
fn a_sole_voter_keeps_what_it_has() {
    let mut ring = Ring::start(1);
    let [(_, lost)] = ring.damage([(0, 1)]);
    wait::until_true("the damage is found", || {
        assert!(!http::put(ring.cluster.nodes[0].http, &key(lost), b"new").is_ok_and(|reply| reply.status < 500));
        ring.cluster.nodes[0].output().contains(FOUND)
    });
    wait::until_true("the next write is refused", || {
        let reply = http::put(ring.cluster.nodes[0].http, &key(lost), b"new");
        reply.is_ok_and(|reply| reply.is_not_applied() && reply.text().contains("damaged block"))
    });
    assert_eq!(ring.read_locally(0, lost), None);
    ring.restart(0);
    let address = ring.cluster.nodes[0].http;
    assert_eq!(ring.cluster.nodes[0].id(), ring.ids[0]);
    wait::until_true("doctor reports the damage", || {
        let report = ring.doctor();
        report.contains("has a damaged block") && report.contains("salvage")
    });
    for number in (0..3 * KEYS_PER_GROUP).filter(|number| number.abs_diff(lost) > 1) {
        assert!(get_with_retries(address, &key(number)) == Some(value(number)), "key {number}");
    }
    put_with_retries(address, &key(lost + 5), b"new");
    let spare = ring.cluster.push_node(&NO_POLICIES);
    ring.cluster.nodes[spare].start();
    ring.cluster.nodes[spare].wait_ready();
    let addition = json!({ "add": [ring.cluster.nodes[spare].id()] }).to_string();
    wait::until_true("a new member is refused", || {
        ring.operator.try_operation(&ring.groups[1], "members", &addition).text().contains("salvage")
    });

    assert!(ring.cluster.nodes[0].terminate().success());
    let Salvaged { code, lines, log } = salvage(&ring.cluster.nodes[0]);
    let gap = format!("between {} and {}", json!({ "key": key(lost - 1) }), json!({ "key": key(lost + 1) }));
    assert!(code == Some(1) && log.contains(&gap), "{log}");
    let expected = (0..3 * KEYS_PER_GROUP).filter(|number| *number != lost).map(|number| match key(number) {
        key if number == lost + 5 => json!({ "key": key, "value": "new", "ttl_ms": null }),
        key => json!({ "key": key, "value_base64": BASE64_STANDARD.encode(value(number)), "ttl_ms": null }),
    });
    assert!(lines.into_iter().eq(expected), "{log}");

    // The operator accepts the loss.
    std::fs::remove_dir_all(ring.cluster.nodes[0].data.join("store/damaged-blocks")).expect("removed");
    ring.cluster.nodes[0].start();
    assert_eq!(get_with_retries(address, &key(lost)), None);
    put_with_retries(address, &key(lost), b"new");
    assert_eq!(ring.damaged_groups(0), [""; 0]);
}

#[test]
fn a_sole_voter_that_halts_before_a_split_is_salvaged() {
    let mut ring = Ring::start(1);
    ring.restart(0);
    let (address, written, late) = (ring.cluster.nodes[0].http, 35..50, 55);
    put_with_retries(address, &key(written.start), b"ready");
    let puts = Vec::from_iter(written.clone().map(|at| json!({ "op": "put", "key": key(at), "value": "new" })));
    assert_eq!(crate::transactions::post(address, &json!({ "then": puts }), &[]).status, 200);
    drop(ring.operator.run_operation(&ring.groups[1], "split", &json!({ "key": key(52) }).to_string()));
    put_with_retries(address, &key(late), b"new");
    ring.cluster.nodes[0].kill();
    assert!(written.contains(&ring.flip_bit_of_stopped(0, 1)));
    let before_discovery = salvage(&ring.cluster.nodes[0]);
    ring.cluster.nodes[0].start();
    ring.cluster.nodes[0].wait_for_log("it is quarantined");
    assert!(ring.cluster.nodes[0].terminate().success());

    for Salvaged { code, lines, log } in [before_discovery, salvage(&ring.cluster.nodes[0])] {
        let (unknown, current): (Vec<_>, _) =
            (0..3 * KEYS_PER_GROUP).partition(|at| written.contains(at) || *at == late);
        assert!(lines.iter().map(|line| text(&line["key"])).eq(current.into_iter().map(key)), "{log}");
        let listed = log.lines().filter_map(|line| line.strip_prefix("unfinished write: "));
        assert!(listed.eq(unknown.into_iter().map(|at| json!({ "key": key(at) }).to_string())), "{log}");
        assert_eq!(code, Some(1));
    }
}
