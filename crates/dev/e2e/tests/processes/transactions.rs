//! Transactions over several groups, with splits, merges, failed groups and coordinators that disappear.

use scatter_client::{Client, ClientConfig, Key};
use scatter_core::codec::Encode;
use scatter_core::txn::{
    Action, Call, Commit, INTENT_TIMEOUT, MAX_INTENT_TIMEOUT, MAX_STEPS, MAX_TRANSACTION_BYTES, Part, Prepare,
    Transaction, TxnCommand, TxnId, TxnOutcome, TxnRequest,
};
use scatter_core::types::{ClientId, Version};
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, get_with_retries, put_with_retries, text};
use scatter_e2e::http::{self, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// One key of each group, in ring order. The last one is the anchor. Each starts with the value 100.
pub(crate) const KEYS: [&str; 3] = ["k/0", "k/1", "k/2"];

pub(crate) const LONG_TIMEOUT: &str = "Request-Timeout: 30s";
pub(crate) const SHORT_TIMEOUT: &str = "Request-Timeout: 1s";

pub(crate) fn post(to: SocketAddr, body: &Value, headers: &[&str]) -> Reply {
    let (body, headers) = (body.to_string(), [headers, &["Content-Type: application/json"]].concat());
    let request = Request { timeout: wait::TIMEOUT, ..Request::new("POST", "/v1/txn") };
    request.with_headers(&headers).with_body(body.as_bytes()).call(to).expect("a reply")
}

/// Runs a transaction that must succeed.
pub(crate) fn run(to: SocketAddr, operations: impl IntoIterator<Item = Value>) -> Value {
    let reply = post(to, &json!({"then": Value::from_iter(operations)}), &[LONG_TIMEOUT]);
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

pub(crate) fn get(key: &str) -> Value {
    json!({"op": "get", "key": key})
}

pub(crate) fn put(key: &str, value: &str) -> Value {
    json!({"op": "put", "key": key, "value": value})
}

pub(crate) fn values(rows: &Value) -> Vec<String> {
    rows.as_array().expect("a list of rows").iter().map(|row| text(&row["value"])).collect()
}

/// A cluster with one group for each of [`KEYS`].
pub(crate) struct ThreeGroups {
    pub(crate) cluster: Cluster,
    pub(crate) gateway: SocketAddr,
    pub(crate) operator: Operator,
    pub(crate) groups: Vec<String>,
}

impl ThreeGroups {
    /// Replicates every group on all of `nodes` nodes.
    pub(crate) fn start(nodes: usize) -> Self {
        let mut cluster = Cluster::start_with(nodes, &NO_POLICIES);
        let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
        run(gateway, KEYS.map(|key| put(key, "100")));
        let mut groups = vec![cluster.group().0];
        for (parent, key) in KEYS[1..].iter().enumerate() {
            let split = operator.run_operation(&groups[parent], "split", &json!({"key": key}).to_string());
            groups.push(text(&split["child"]));
            let _ = operator.settled_with(groups.len());
        }
        Self { cluster, gateway, operator, groups }
    }

    /// Puts the only replica of group `n` on node `n`, so that a test can stop each group separately.
    pub(crate) fn start_on_separate_nodes() -> Self {
        let mut ring = Self::start(1);
        for group in &ring.groups[1..] {
            let index = ring.cluster.push_node(&NO_POLICIES);
            ring.cluster.nodes[index].start();
            let (old, new) = (ring.cluster.nodes[0].id(), ring.cluster.nodes[index].id());
            ring.operator.wait_node_state(&new, "alive");
            ring.operator.run_operation(group, "members", &json!({"add": [new], "remove": [old]}).to_string());
        }
        assert_eq!(ring.read_all(), ["100"; 3]);
        ring
    }

    fn read_all(&self) -> Vec<String> {
        values(&run(self.gateway, KEYS.map(get))["results"])
    }

    pub(crate) fn wait_for_gauge(&self, name: &str, total: u64) {
        let nodes = self.cluster.nodes.iter().filter(|node| node.is_running());
        let sum = || nodes.clone().map(|node| http::metric(node.http, name)).sum::<Option<u64>>();
        wait::until_true(&format!("{name} is {total}"), || sum() == Some(total));
    }

    pub(crate) fn wait_until_no_records_remain(&self) {
        for gauge in ["scatter_txn_intents", "scatter_txn_commit_records", "scatter_txn_lock_waiters"] {
            self.wait_for_gauge(gauge, 0);
        }
    }

    /// Sends one command from a client that then disconnects.
    pub(crate) fn send(&self, command: &TxnCommand) -> TxnOutcome {
        let nodes = self.cluster.nodes.iter().filter(|node| node.is_running());
        let config = ClientConfig { seeds: nodes.map(|node| node.peer.to_string()).collect(), ..Default::default() };
        let key = command.routing_key().expect("a key").clone();
        let request = TxnRequest::Command { command: command.to_bytes(), wait_ms: 0 };
        let call = Call { token: None, key, request, delay: Duration::ZERO };
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let client = Client::connect(config).await.expect("a client");
            client.send_txn_call(call, wait::TIMEOUT).await.expect("an outcome")
        })
    }

    /// Runs the first round of a transaction that writes "new" to the first and last key. Returns its `Commit`.
    pub(crate) fn prepare(&self, timeout: Duration) -> TxnCommand {
        let [first, _, anchor] = KEYS.map(|key| Key::new(key).expect("a valid key"));
        let [first_part, part] = [&first, &anchor].map(|key| {
            let then = vec![(key.clone(), Action::Put { value: "new".into(), ttl_ms: None })];
            Part::whole(Transaction { then, ..Transaction::default() })
        });
        let revision = Version(run(self.gateway, [get(KEYS[0])])["results"][0]["version"].as_u64().expect("a version"));
        let id = TxnId { client_id: ClientId(1), lane: 0, sequence: 1, revision };
        let timeout_ms = timeout.as_millis().try_into().expect("a short timeout");
        let prepare = Prepare { id, anchor: anchor.clone(), timeout_ms, part: first_part };
        let outcome = self.send(&TxnCommand::Prepare { prepare });
        let TxnOutcome::Prepared { revision, vote } = outcome else { panic!("{outcome:?}") };
        let prepared = vec![vec![first]];
        TxnCommand::Commit { commit: Commit { id, anchor, idempotency: None, part, prepared, revision, vote: *vote } }
    }
}

#[test]
fn committed_writes_are_visible_at_every_server() {
    let ring = ThreeGroups::start(3);
    for server in ring.cluster.addresses().into_iter().chain([ring.gateway]) {
        for consistency in ["linearizable", "bounded&max_staleness=1ms", "any"] {
            let read = |path: String| {
                if consistency.starts_with("bounded") {
                    // A bounded read may miss writes that are more recent than its staleness bound.
                    std::thread::sleep(Duration::from_millis(2));
                }
                let path = format!("/v1/kv{path}consistency={consistency}");
                Request::new("GET", &path).with_headers(&[LONG_TIMEOUT]).call(server).expect("a reply")
            };
            let check = |what: &str, is_visible: &dyn Fn() -> bool| match consistency {
                "any" => wait::until_true(what, is_visible),
                _ => assert!(is_visible(), "{what}: {consistency} at {server}"),
            };
            let version = run(server, KEYS.map(|key| put(key, "new")))["version"].as_u64().expect("a version");
            check("gets see the writes", &|| {
                KEYS.iter().all(|key| read(format!("/{key}?")).version() == Some(version))
            });

            // A new key exists only as an intent until its group receives the decision.
            run(server, KEYS.map(|key| put(&format!("{key}/{version}"), "new")));
            check("a scan sees the new key", &|| {
                values(&read(format!("?prefix=k/0/{version}&")).json()["keys"]) == ["new"]
            });
        }
    }
    ring.wait_until_no_records_remain();
}

#[test]
fn transfers_are_atomic_during_splits_and_merges() {
    let ring = ThreeGroups::start(3);
    let (nodes, operator, group) = (ring.cluster.addresses(), ring.operator, &ring.groups[0]);
    // Clients 0 to 2 each move money from their account to the next one. Clients 3 and 4 read all accounts.
    let completed = [const { AtomicU64::new(0) }; 5];
    let request = |client: usize| {
        if client < KEYS.len() {
            let add = |account: usize, by| json!({"op": "add", "key": KEYS[account % 3], "by": by});
            run(nodes[client], [add(client, -1), add(client + 1, 1)]);
        } else {
            let balances = ring.read_all();
            let total: i64 = balances.iter().map(|balance| balance.parse::<i64>().expect("a number")).sum();
            assert_eq!(total, 300, "{balances:?}");
        }
        completed[client].fetch_add(1, Relaxed);
    };
    let reshape = || {
        let (lower, upper) = (r#"{"key": "k/1"}"#, r#"{"key": "k/2"}"#);
        for (operation, body, groups) in [("merge", "", 2), ("merge", "", 1), ("split", upper, 2), ("split", lower, 3)]
        {
            operator.run_operation(group, operation, body);
            let _ = operator.settled_with(groups);
            for count in &completed {
                let goal = count.load(Relaxed) + 3;
                wait::until_true("every client makes progress", || count.load(Relaxed) >= goal);
            }
        }
    };
    std::thread::scope(|scope| {
        let reshaping = scope.spawn(reshape);
        let repeat = |client| {
            while !reshaping.is_finished() {
                request(client);
            }
        };
        std::thread::scope(|scope| (0..completed.len()).for_each(|client| drop(scope.spawn(move || repeat(client)))));
    });
    let sent = |account: usize| i128::from(completed[account % 3].load(Relaxed));
    assert_eq!(ring.read_all(), [0, 1, 2].map(|account| (100 - sent(account) + sent(account + 2)).to_string()));
    ring.wait_until_no_records_remain();
}

#[test]
fn largest_transactions_are_written_and_read() {
    let ring = ThreeGroups::start(3);
    for (count, groups) in [(4, 1), (4, 3), (MAX_STEPS, 1), (MAX_STEPS, 3)] {
        let keys: Vec<String> = (0..count).map(|number| format!("{}/{number:03}", KEYS[number % groups])).collect();
        let value =
            |key: &String| key.clone() + &groups.to_string().repeat(MAX_TRANSACTION_BYTES / count - 2 * key.len());
        run(ring.gateway, keys.iter().map(|key| put(key, &value(key))));
        let read = values(&run(ring.gateway, keys.iter().map(|key| get(key)))["results"]);
        assert!(keys.iter().map(value).eq(read), "{count} keys in {groups} groups");
    }
    ring.wait_until_no_records_remain();
}

#[test]
fn unavailable_participant_fails_the_whole_transaction() {
    let mut ring = ThreeGroups::start_on_separate_nodes();
    ring.cluster.nodes[1].kill();
    let reply = post(ring.gateway, &json!({"then": KEYS.map(|key| put(key, "new"))}), &[SHORT_TIMEOUT]);
    assert!(reply.status == 503 && reply.is_not_applied(), "{}", reply.text());
    let others = run(ring.gateway, [KEYS[0], KEYS[2]].map(|key| json!({"op": "add", "key": key, "by": 1})));
    assert_eq!(others["results"], json!([{"number": 101}, {"number": 101}]));
    ring.cluster.nodes[1].start();
    assert_eq!(ring.read_all(), ["101", "100", "101"]);
    ring.wait_until_no_records_remain();
}

#[test]
fn abandoned_transaction_is_aborted_once_its_anchor_is_available() {
    let mut ring = ThreeGroups::start_on_separate_nodes();
    ring.cluster.nodes[2].kill();
    let commit = ring.prepare(INTENT_TIMEOUT);
    ring.cluster.nodes[0].restart();
    ring.wait_for_gauge("scatter_txn_intents", 1);

    put_with_retries(ring.gateway, "k/0/unlocked", b"");
    // The put writes the key's current value, because a write that times out may still be applied.
    for (method, path, body) in [
        ("GET", "/v1/kv/k/0", ""),
        ("GET", "/v1/kv/k/0?consistency=bounded&max_staleness=1ms", ""),
        ("GET", "/v1/kv?prefix=k/0", ""),
        ("PUT", "/v1/kv/k/0", "100"),
    ] {
        let request = Request::new(method, path).with_headers(&[SHORT_TIMEOUT]).with_body(body.as_bytes());
        let reply = request.call(ring.gateway).expect("a reply");
        assert!(matches!(reply.status, 503 | 504), "{method} {path}: {} {}", reply.status, reply.text());
    }
    assert_eq!(get_with_retries(ring.gateway, "k/0?consistency=any"), Some(b"100".to_vec()));

    ring.cluster.nodes[2].start();
    ring.wait_until_no_records_remain();
    assert_eq!(ring.send(&commit), TxnOutcome::Aborted);
    assert_eq!(ring.read_all(), ["100"; 3]);
}

#[test]
fn committed_transaction_is_finished_after_all_nodes_crash() {
    let mut ring = ThreeGroups::start_on_separate_nodes();
    let commit = ring.prepare(MAX_INTENT_TIMEOUT);
    ring.cluster.nodes[0].kill();
    let outcome = ring.send(&commit);
    assert!(matches!(outcome, TxnOutcome::Decided { .. }), "{outcome:?}");
    ring.wait_for_gauge("scatter_txn_commit_records", 1);
    ring.cluster.nodes[1..].iter_mut().for_each(Member::kill);
    ring.cluster.start_nodes();
    assert_eq!(ring.read_all(), ["new", "100", "new"]);
    ring.wait_until_no_records_remain();
}

#[test]
fn transaction_wakes_long_polls_in_every_group() {
    let ring = ThreeGroups::start(1);
    let polls = KEYS.map(|key| {
        let path = format!("/v1/kv/{key}/awaited?wait=5m");
        Request::new("GET", &path).with_headers(&["If-Match: *"]).send(ring.gateway).expect("sent")
    });
    ring.wait_for_gauge("scatter_key_waiters", 3);
    run(ring.gateway, KEYS.map(|key| put(&format!("{key}/awaited"), key)));
    assert_eq!(polls.map(|poll| poll.reply().expect("a reply").text()), KEYS);
    ring.wait_until_no_records_remain();
}
