//! Requests for keys that are only on disk. The apply thread serves all groups, so it must not wait for their reads.

use crate::transactions::{self, LONG_TIMEOUT, ThreeGroups, get, post, put, run, values};
use scatter_e2e::cluster::{Member, get_with_retries, put_with_retries, scan_with_retries, text};
use scatter_e2e::http::{Reply, Request};
use scatter_e2e::sessions::Session;
use scatter_e2e::wait;
use scatter_testbed::disk::SlowDisk;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of keys in each set. Only one kind of operation uses a set, and each key has its own block.
const KEYS: u64 = 48;
/// The number of reads that one node's apply thread may make for one kind of operation, such as for metadata.
const MAX_APPLY_READS: u64 = KEYS / 8;
/// The cluster makes at least this many reads for each kind of operation, unless the keys were not cold.
const MIN_READS: u64 = KEYS / 3;
/// A value of this size ends a block of the data store.
const FILLER_BYTES: usize = 8 << 10;
const OLD: &str = "41";
const NEW: &str = "42";

/// The sets of keys, and their values at the end. The digit selects the group.
const SETS: [(&str, Option<&str>); 15] = [
    ("0/expiry", None),
    ("0/put", Some(NEW)),
    ("1/conditional", Some(NEW)),
    ("2/delete", None),
    ("0/counter", Some(NEW)),
    ("1/one-group-a", Some(OLD)),
    ("1/one-group-b", Some(NEW)),
    ("0/two-groups", Some(OLD)),
    ("2/two-groups", Some(NEW)),
    // This set shares the group of "0/expiry". Its long keys fill many blocks of a deadline index, which the apply
    // thread reads itself. After an expiry, a group scans past the entries of other groups, but stops at its own first.
    ("0/idempotent", Some(OLD)),
    ("2/session", None),
    ("0/batch", Some(OLD)),
    ("1/batch", Some(OLD)),
    ("2/batch", Some(OLD)),
    ("2/get", Some(OLD)),
];

#[test]
fn apply_thread_does_not_read_cold_keys() {
    let mut rig = Rig::start();
    let gateway = rig.ring.gateway;
    let send = |status: u16, method: &str, key: &str, headers: &[&str], body: &str| -> Reply {
        let (path, headers) = (format!("/v1/kv/{key}"), [headers, &[LONG_TIMEOUT]].concat());
        let reply =
            Request::new(method, &path).with_headers(&headers).with_body(body.as_bytes()).call(gateway).unwrap();
        assert_eq!(reply.status, status, "{method} {path}: {}", reply.text());
        reply
    };
    let filler = "x".repeat(FILLER_BYTES);
    let fill = |set| run(gateway, keys(set).flat_map(|key| [put(&key, OLD), put(&format!("{key}~"), &filler)]));
    let versions = BTreeMap::from(SETS.map(|(set, _)| (set, fill(set)["version"].clone())));
    let put_once = |key: String| send(200, "PUT", &key, &["Idempotency-Key: \"once\""], OLD).version().unwrap();
    let first_outcomes: Vec<_> = keys("0/idempotent").map(put_once).collect();
    let session = Session::create(gateway, "1h");
    run(gateway, keys("2/session").map(|key| json!({"op": "put", "key": key, "value": filler, "session": session.id})));
    rig.wait_for("applied");
    let stored = rig.key_count();
    rig.stop_before_expiry("0/expiry");

    // Nothing is flushed from here on, so the last step replays all writes.
    rig.set_flush_interval("3600000");
    rig.disks.iter().for_each(|disk| disk.delay_reads(Duration::from_millis(1)).unwrap());
    rig.count("startup and expiry", |rig| {
        rig.start_nodes();
        // Polling the keys themselves would load them into the cache.
        wait::until_true("the keys expire", || rig.key_count() == stored - KEYS);
    });
    rig.count("puts", |_| keys("0/put").for_each(|key| _ = send(200, "PUT", &key, &[], NEW)));
    rig.count("conditional puts", |_| {
        let condition = format!("If-Match: \"{}\"", versions["1/conditional"]);
        for key in keys("1/conditional") {
            send(200, "PUT", &key, &[&condition], NEW);
            send(412, "PUT", &key, &[&condition], OLD);
        }
    });
    rig.count("deletes", |_| keys("2/delete").for_each(|key| _ = send(204, "DELETE", &key, &[], "")));
    rig.count("counters", |_| {
        keys("0/counter").for_each(|key| assert_eq!(send(200, "POST", &format!("{key}?add=1"), &[], "").text(), NEW));
    });
    for (kind, checked, written) in [
        ("transactions in one group", "1/one-group-a", "1/one-group-b"),
        ("transactions in two groups", "0/two-groups", "2/two-groups"),
    ] {
        rig.count(kind, |rig| {
            for (checked, written) in keys(checked).zip(keys(written)) {
                let then = [json!({"op": "add", "key": written, "by": 1}), put(&checked, OLD)];
                let body = json!({"if": [{"key": checked, "value": OLD}], "then": then});
                let reply = post(gateway, &body, &[LONG_TIMEOUT]).json();
                assert_eq!(reply["results"][0]["number"].to_string(), NEW, "{reply}");
            }
            rig.ring.wait_until_no_records_remain();
        });
    }
    rig.count("idempotency keys", |_| assert_eq!(Vec::from_iter(keys("0/idempotent").map(put_once)), first_outcomes));
    rig.count("session cleanup", |rig| {
        session.expect_status(204, "DELETE");
        rig.ring.wait_for_gauge("scatter_session_bindings", 0);
    });
    for (kind, sets) in
        [("batch get in one group", &["0/batch"][..]), ("batch get in two groups", &["1/batch", "2/batch"])]
    {
        rig.count(kind, |_| {
            let reply = run(gateway, sets.iter().copied().flat_map(keys).map(|key| get(&key)));
            assert_eq!(values(&reply["results"]), vec![OLD; sets.len() * KEYS as usize]);
        });
    }
    rig.count("GETs", |_| keys("2/get").for_each(|key| assert_eq!(send(200, "GET", &key, &[], "").text(), OLD)));
    let before_kill = scan_with_retries(gateway);
    for (set, value) in SETS {
        keys(set).for_each(|key| assert_eq!(before_kill.get(&key).map(String::as_str), value, "{key}"));
    }
    rig.kill_nodes();
    rig.count("startup and log replay", Rig::start_nodes);
    for node in &mut rig.ring.cluster.nodes {
        assert!(scan_with_retries(node.http) == before_kill, "{} has other data after log replay", node.name);
        assert!(node.process().has_thread("apply"), "the disk counts the reads of a thread that does not exist");
    }

    let line = |Reads { kind, apply, all }: &Reads| format!("\n{kind:>28}: {apply:4?} of {all:4?}");
    let report = format!(
        "preads of each node's apply thread, and of all its threads:{}",
        String::from_iter(rig.reads.iter().map(line))
    );
    println!("{report}");
    assert!(rig.reads.iter().all(|reads| reads.all.iter().sum::<u64>() >= MIN_READS), "keys were not cold; {report}");
    let most = rig.reads.iter().flat_map(|reads| &reads.apply).max().unwrap();
    assert!(*most <= MAX_APPLY_READS, "an apply thread made more than {MAX_APPLY_READS} reads; {report}");
}

fn keys(set: &str) -> impl Iterator<Item = String> {
    // No filler separates the idempotency records. They contain their keys, so long keys spread them over many blocks.
    let padding = "-".repeat(if set == "0/idempotent" { 4000 } else { 0 });
    (0..KEYS).map(move |number| format!("k/{set}/{number:02}{padding}"))
}

/// The preads of each node for one kind of operation.
struct Reads {
    kind: &'static str,
    apply: Vec<u64>,
    all: Vec<u64>,
}

struct Rig {
    ring: ThreeGroups,
    disks: Vec<Arc<SlowDisk>>,
    reads: Vec<Reads>,
}

impl Rig {
    fn start() -> Self {
        let mut ring = ThreeGroups::start(3);
        let mut rig = Self { disks: ring.cluster.slow_disks(), ring, reads: Vec::new() };
        rig.set_flush_interval("200");
        rig.kill_nodes();
        rig.start_nodes();
        rig
    }

    fn set_flush_interval(&mut self, millis: &str) {
        self.ring.cluster.nodes.iter_mut().for_each(|node| node.set("storage.flush_interval_ms", millis));
    }

    fn kill_nodes(&mut self) {
        self.ring.cluster.nodes.iter_mut().for_each(Member::kill);
    }

    /// Starts the nodes, and waits until the leader of every group has applied its log.
    fn start_nodes(&mut self) {
        self.ring.cluster.start_nodes();
        self.ring.cluster.wait_ready();
        for group in 0..self.ring.groups.len() {
            assert_eq!(get_with_retries(self.ring.gateway, &format!("k/{group}/absent")), None);
        }
    }

    /// Gives the keys a TTL, and kills the nodes after a flush. A slow host repeats this with a longer TTL.
    fn stop_before_expiry(&mut self, set: &str) {
        let mut ttl = Duration::from_secs(2);
        loop {
            let (begun, value) = (Instant::now(), "x".repeat(FILLER_BYTES));
            let put = |key| json!({"op": "put", "key": key, "value": value, "ttl_ms": ttl.as_millis()});
            run(self.ring.gateway, keys(set).map(put));
            self.wait_for("flushed");
            self.kill_nodes();
            if begun.elapsed() < ttl {
                return;
            }
            ttl *= 2;
            self.start_nodes();
        }
    }

    /// Records the reads from the start of `action` until all nodes have applied its writes.
    fn count(&mut self, kind: &'static str, action: impl FnOnce(&mut Self)) {
        let counts = |disk: &Arc<SlowDisk>| {
            (disk.apply_reads().expect("the control file"), disk.reads().expect("the control file"))
        };
        let before: Vec<_> = self.disks.iter().map(counts).collect();
        action(self);
        self.wait_for("applied");
        let (apply, all) =
            self.disks.iter().map(counts).zip(before).map(|(new, old)| (new.0 - old.0, new.1 - old.1)).unzip();
        self.reads.push(Reads { kind, apply, all });
    }

    /// Waits until the slot `field` of every replica has reached all slots that its group has decided so far.
    fn wait_for(&self, field: &str) {
        let nodes = &self.ring.cluster.nodes;
        // A node publishes its status periodically. A status that has changed since this call is recent enough.
        let stale: Vec<_> = nodes.iter().map(|node| per_group(node, "decided")).collect();
        wait::until_true("every node publishes a new status", || {
            put_with_retries(self.ring.gateway, transactions::KEYS[0], b"");
            nodes.iter().zip(&stale).all(|(node, stale)| per_group(node, "decided") != *stale)
        });
        let decided: Vec<_> = nodes.iter().flat_map(|node| per_group(node, "decided")).collect();
        for node in nodes {
            wait::until_true(&format!("{} has {field} the decided slots", node.name), || {
                let reached = per_group(node, field);
                decided.iter().all(|(group, slot)| reached.get(group) >= Some(slot))
            });
        }
    }

    fn key_count(&self) -> u64 {
        per_group(&self.ring.cluster.nodes[0], "keys").values().sum()
    }
}

/// Returns one number from the status of each of the node's replicas.
fn per_group(node: &Member, field: &str) -> BTreeMap<String, u64> {
    let entry = |replica: &Value| (text(&replica["group"]), replica[field].as_u64().expect("a number"));
    node.status()["replicas"].as_array().expect("a list").iter().map(entry).collect()
}
