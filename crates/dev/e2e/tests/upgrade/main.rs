//! Rolling upgrade and rollback between the last release and this checkout. `SCATTER_RELEASED` names the directory of
//! the released executables.

mod auth_file;
mod follower;
#[path = "../processes/three_teams/mod.rs"]
mod teams;

use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::cuts::{Cut, expect_status};
use scatter_e2e::http::{Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::ports::{self, Port};
use scatter_e2e::sessions::Session;
use scatter_e2e::watches::Watch;
use scatter_e2e::workload::Workload;
use scatter_e2e::{http, programs, wait};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// The number of writes and of reads that must succeed after each change to the cluster, such as a restart or a split.
const PROGRESS: u64 = 20;
/// The number of keys that are written before the upgrade and never changed.
const FIXED_KEYS: usize = 20;
/// The number of counters that one transaction increments. They are spread over all groups.
const COUNTERS: usize = 12;
/// The pause between two background transactions.
const TRANSACTION_PAUSE: Duration = Duration::from_millis(100);

/// The version number and the commit that the last release reports.
const RELEASED_VERSION: &str = "0.5.0 (c4fc164c)";
/// The last release's feature level.
const RELEASED_LEVEL: u16 = 9;
/// The setting that holds a feature level.
const HOLD: &str = "cluster.max_feature_level";

/// Maps a program name to the executable of one version.
type Version = fn(&str) -> PathBuf;
const CURRENT: Version = programs::path;
const RELEASED: Version =
    |name| PathBuf::from(std::env::var_os("SCATTER_RELEASED").expect("run `make upgrade-test`")).join(name);

fn current_level() -> u16 {
    scatter_core::Config::default().feature_level.0
}

/// A background client that increments counters in all groups, through two gateways in turn.
struct Transactions {
    running: Sender<()>,
    client: JoinHandle<usize>,
}

impl Transactions {
    fn start(gateways: [SocketAddr; 2]) -> Self {
        let (running, stopped) = channel();
        let client = std::thread::spawn(move || {
            let mut count = 0;
            while stopped.recv_timeout(TRANSACTION_PAUSE) == Err(RecvTimeoutError::Timeout) {
                increment_counters(gateways[count % 2], "total-", &format!("total-{count}"));
                count += 1;
            }
            count
        });
        Self { running, client }
    }

    /// Stops the client, and checks that every transaction has changed every counter exactly once.
    fn finish(self, server: SocketAddr) {
        drop(self.running);
        check_counters(server, "total-", self.client.join().expect("every transaction commits"));
    }
}

/// A lock that is held during every change to the cluster, and a watch of its key.
struct Lock {
    holder: Session,
    token: Option<u64>,
    watch: Watch,
}

impl Lock {
    fn acquire(gateway: SocketAddr) -> Self {
        let holder = Session::create(gateway, "1h");
        let token = holder.lock("lock", &[]).reply().expect("a reply").version();
        Self { holder, token, watch: Watch::live(gateway, "key=lock") }
    }

    /// Resumes the watch at `gateway`, and passes the lock to a new session of that gateway.
    fn pass_to(&mut self, gateway: SocketAddr) {
        self.watch.resume(gateway);
        let next = Session::create(gateway, "1h");
        let waiter = next.lock("lock", &[]);
        assert_eq!(get_with_retries(gateway, "lock").as_deref(), Some(self.holder.id.as_bytes()));
        self.holder.expect_status(204, "DELETE");
        let granted = waiter.reply().expect("a reply");
        assert!(granted.status == 201 && granted.version() > self.token, "{}", granted.text());
        self.watch.read_change("lock", &next.id);
        (self.holder, self.token) = (next, granted.version());
    }
}

/// A cluster that receives client requests through every node, and through one gateway of each of the two versions.
struct Upgrade {
    workload: Workload,
    transactions: Transactions,
    lock: Lock,
    cluster: Cluster,
    released_gateway: Member,
    current_gateway: SocketAddr,
    /// The Consul port of the current gateway.
    consul: Port,
    operator: Operator,
    addresses: Vec<SocketAddr>,
}

impl Upgrade {
    /// Starts three nodes of the last release and splits the ring into three groups.
    fn start() -> Self {
        let mut cluster = Cluster::prepare(3, &NO_POLICIES);
        cluster.nodes.iter_mut().for_each(|node| node.set_executable(RELEASED("scatter-node")));
        cluster.prepare_admin().set_executable(RELEASED("scatter-admin"));
        cluster.prepare_gateway().set_executable(RELEASED("scatter-gateway"));
        cluster.start_all();
        let released_gateway = cluster.gateway.take().expect("the server was started");
        let consul = ports::reserve().expect("a port");
        let gateway = cluster.prepare_gateway();
        gateway.set("consul.listen", &consul.address.to_string());
        gateway.start();
        gateway.wait_ready();
        let current_gateway = gateway.http;
        let addresses = [cluster.addresses(), vec![released_gateway.http, current_gateway]].concat();
        let operator = Operator { admin: cluster.admin.as_ref().expect("the server was started").http };
        for number in 0..FIXED_KEYS {
            put_with_retries(released_gateway.http, &format!("fixed-{number}"), b"value");
        }
        // List one address twice. The workload rotates through five kinds of request, so with exactly five addresses
        // each address would always get the same kind.
        let workload = Workload::start(4, &[&addresses[..], &addresses[4..]].concat());
        let lock = Lock::acquire(released_gateway.http);
        let transactions = Transactions::start([released_gateway.http, current_gateway]);
        let first = operator.wait_for_leaders(1).remove(0);
        operator.run_operation(&first, "split", r#"{"at":"a0"}"#);
        operator.run_operation(&first, "split", r#"{"at":"50"}"#);
        workload.wait_progress(PROGRESS);
        Self { workload, transactions, lock, cluster, released_gateway, current_gateway, consul, operator, addresses }
    }

    /// Makes a node the leader of every group, and checks that requests succeed through every node and gateway.
    fn lead_from(&mut self, node: usize) {
        let id = self.cluster.nodes[node].id();
        wait::until_true("the node leads every group", || {
            let mut others = self.operator.settled_with(3);
            others.retain(|group| group.leader != id);
            for group in &others {
                let _ = self.operator.try_operation(&group.id, "transfer-leader", &format!(r#"{{"to":"{id}"}}"#));
            }
            others.is_empty()
        });
        for (index, &address) in self.addresses.iter().enumerate() {
            put_with_retries(address, "probe", b"value");
            assert_eq!(get_with_retries(address, "fixed-0").as_deref(), Some(&b"value"[..]));
            assert_eq!(self.count_fixed_keys(index), FIXED_KEYS);
        }
        self.lock.pass_to(self.current_gateway);
        self.lock.pass_to(self.released_gateway.http);
        self.workload.wait_progress(PROGRESS);
    }

    /// Uses a scan to count the keys that were written before the upgrade and never changed. Each page is requested
    /// from a different server, so that each release must read scan cursors that the other release created.
    fn count_fixed_keys(&self, first_address: usize) -> usize {
        scan(&self.addresses, first_address, "fixed-").len()
    }

    /// Kills a node while it leads, and starts it as `version` once the other two have made progress.
    fn kill_and_start(&mut self, node: usize, version: Version) {
        self.lead_from(node);
        let id = self.cluster.nodes[node].id();
        self.cluster.nodes[node].kill();
        self.workload.wait_progress(PROGRESS);
        start_node(&mut self.cluster.nodes[node], version, &id);
    }

    fn split_and_merge(&self) {
        let first = self.operator.settled_with(3).remove(0).id;
        for (operation, body, groups) in [("split", r#"{"at":"28"}"#, 4), ("merge", "", 3)] {
            self.operator.run_operation(&first, operation, body);
            let _ = self.operator.settled_with(groups);
            self.workload.wait_progress(PROGRESS);
        }
    }

    /// Adds a new node of `version` to a group, so that the node receives a snapshot. Then makes the node leader,
    /// removes it from the group and returns its index.
    fn send_snapshot_to(&mut self, version: Version) -> usize {
        let index = self.cluster.push_node(&NO_POLICIES);
        let node = &mut self.cluster.nodes[index];
        install(node, version);
        node.start();
        let id = node.id();
        self.operator.wait_node_state(&id, "alive");
        let group = self.operator.settled_with(3).remove(2).id;
        self.operator.run_operation(&group, "members", &format!(r#"{{"add":["{id}"]}}"#));
        self.operator.run_operation(&group, "transfer-leader", &format!(r#"{{"to":"{id}"}}"#));
        self.workload.wait_progress(PROGRESS);
        self.operator.run_operation(&group, "members", &format!(r#"{{"remove":["{id}"]}}"#));
        index
    }

    /// Exports keys with one version of `scatterctl` and imports them with the other, in both directions. Both commands
    /// use the gateway of the importing version.
    fn export_and_import(&self) {
        let gateway = self.current_gateway;
        let refused = try_scatterctl(CURRENT, gateway, &["export", "fixed-"]);
        assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--no-snapshot"));
        for (writer, options, reader, gateway) in [
            (RELEASED, &[][..], CURRENT, gateway),
            (CURRENT, &["--no-snapshot"][..], RELEASED, self.released_gateway.http),
        ] {
            let file = self.cluster.dir().join(format!("export-{}", gateway.port())).display().to_string();
            scatterctl(writer, gateway, &[&["export", "fixed-", "--file", file.as_str()][..], options].concat());
            scatterctl(writer, gateway, &["delete", "--prefix", "fixed-", "--yes"]);
            assert_eq!(get_with_retries(gateway, "fixed-0"), None);
            scatterctl(reader, gateway, &["import", &file]);
            assert!((0..FIXED_KEYS).all(|number| get_with_retries(gateway, &format!("fixed-{number}")).is_some()));
        }
    }

    /// Waits until `doctor`, given the last release's gateway, notes a mix in which exactly `servers` and `nodes` run
    /// the last release.
    fn check_doctor_shows_released(&self, servers: &str, nodes: &[usize]) {
        let mut nodes = Vec::from_iter(nodes.iter().map(|&node| format!(", node {}", self.cluster.nodes[node].id())));
        nodes.sort();
        let released = format!("release {RELEASED_VERSION}: {servers}{}", nodes.concat());
        let current = concat!("release ", env!("CARGO_PKG_VERSION"));
        let gateway = self.released_gateway.http.to_string();
        wait::until_true(&format!("doctor notes `{released}` and `{current}`"), || {
            let run = self.operator.scatterctl(&["doctor", "-o", "json", "--gateway", &gateway]);
            let report: Value = serde_json::from_slice(&run.stdout).expect("JSON");
            assert!(!report["findings"].to_string().contains("mixed_releases"), "a mix fails doctor: {report}");
            report["notes"].as_array().into_iter().flatten().any(|note| {
                let lines = note["what"].as_array().map_or(&[][..], Vec::as_slice);
                let is_current =
                    |line: &Value| *line != released && line.as_str().is_some_and(|it| it.starts_with(current));
                lines.iter().any(|line| *line == released) && lines.iter().any(is_current)
            })
        });
    }

    fn create_consul_session(&self, body: &str) -> Reply {
        Request::new("PUT", "/v1/session/create").with_body(body.as_bytes()).call(self.consul.address).expect("a reply")
    }

    /// Checks that every group has the feature level `level`, and that the newest requests succeed.
    fn check_level_is(&self, level: u16) {
        wait::until_true("every group has the expected level", || {
            let status = self.cluster.nodes[0].status();
            status["replicas"].as_array().into_iter().flatten().filter(|it| it["feature_level"] == level).count() == 3
        });
        wait::until_true("a session without a TTL", || self.create_consul_session("{}").status == 200);
        wait::until_true("a mark", || {
            Request::new("POST", "/v1/marks").call(self.current_gateway).is_ok_and(|it| it.status == 201)
        });
    }

    /// Checks that the last release rejects a store of the new feature level, and leaves it intact.
    fn check_late_rollback_is_rejected(&mut self) {
        let node = &mut self.cluster.nodes[0];
        let id = node.id();
        assert!(node.terminate().success());
        install(node, RELEASED);
        node.start();
        assert!(!node.wait().success());
        node.wait_for_log("it has format 7");
        start_node(node, CURRENT, &id);
    }

    fn check_followers_serve_reads(&self) {
        wait::until_true("a follower serves a linearizable read", || {
            let reads = |node: &Member| http::metric(node.http, "scatter_replica_reads_total{path=\"member\"}");
            self.cluster.nodes.iter().any(|node| reads(node) > Some(0))
        });
    }

    /// Checks that a watch and the last release's gateway both see the key of a session appear and disappear.
    fn check_watches_and_sessions_work(&self) {
        let gateway = self.current_gateway;
        let (session, mut watch) = (Session::create(gateway, "10m"), Watch::live(gateway, "key=bound"));
        session.put("bound");
        assert_eq!(scan(&[self.released_gateway.http], 0, "bound").len(), 1);
        session.expect_status(204, "DELETE");
        watch.read_change("bound", "session");
        assert_eq!(get_with_retries(self.released_gateway.http, "bound"), None);
    }

    /// Checks that the last release reads a value that has metadata, and files with metadata.
    fn check_release_meets_metadata(&self) {
        let (current, released) = (self.current_gateway, self.released_gateway.http);
        let [backups, export] = ["backups", "export"].map(|name| self.cluster.dir().join(name).display().to_string());
        scatterctl(CURRENT, current, &["backup", "create", &backups]);
        scatterctl(RELEASED, released, &["backup", "verify", &backups]);

        let mut watch = Watch::live(released, "key=typed");
        put_with_retries(current, "typed?meta=text", b"value");
        watch.read_change("typed", "value");
        assert_eq!(get_with_retries(released, "typed").as_deref(), Some(&b"value"[..]));
        assert_eq!(scan(&[released], 0, "typed")[0]["value"], "value");

        scatterctl(CURRENT, current, &["backup", "create", &backups]);
        scatterctl(CURRENT, current, &["export", "typed", "--file", &export]);
        scatterctl(RELEASED, released, &["backup", "verify", &backups]);
        scatterctl(RELEASED, released, &["import", &export]);
    }

    /// Checks that a cut contains the keys from before the upgrade.
    fn check_cut_has_fixed_keys(&self) {
        let gateway = self.current_gateway;
        let cut = Cut::take(gateway, "1h");
        let rows = cut.rows(gateway);
        expect_status(204, gateway, "DELETE", &cut.path());
        assert!((0..FIXED_KEYS).all(|number| rows[&format!("fixed-{number}")].1 == "value"));
    }

    /// Checks that the last release's gateway sees each transaction as soon as the transaction is acknowledged, when
    /// most of its keys are still locked.
    fn check_released_gateway_sees_transactions(&self) {
        let gateway = self.released_gateway.http;
        let increment = |id: String| increment_counters(self.current_gateway, "counter-", &id);
        for round in 0..COUNTERS {
            let (key, before) = (format!("counter-{round}"), 3 * round);
            increment(format!("get-{round}"));
            assert_eq!(get_with_retries(gateway, &key), Some((before + 1).to_string().into_bytes()));

            increment(format!("scan-{round}"));
            check_counters(gateway, "counter-", before + 2);

            // The transaction's delayed write must not replace a later put.
            increment(format!("put-{round}"));
            put_with_retries(gateway, &key, b"plain");
            assert_eq!(get_with_retries(gateway, &key).as_deref(), Some(&b"plain"[..]));
            put_with_retries(gateway, &key, (before + 3).to_string().as_bytes());
        }
    }
}

/// Increments the counters with `prefix` in one transaction, which is retried until it commits.
fn increment_counters(server: SocketAddr, prefix: &str, idempotency_key: &str) {
    let add = |number| json!({ "op": "add", "key": format!("{prefix}{number}"), "by": 1 });
    // This counter expires while it is being incremented, which both releases must apply alike.
    let window = json!({ "op": "add", "key": "window", "by": 1, "ttl_ms": 300 });
    let body = json!({ "then": Vec::from_iter((0..COUNTERS).map(add).chain([window])) }).to_string();
    let headers = ["Content-Type: application/json", &format!("Idempotency-Key: {idempotency_key}")];
    let request = Request::new("POST", "/v1/txn").with_headers(&headers).with_body(body.as_bytes());
    wait::until_true("a transaction commits", || request.call(server).is_ok_and(|reply| reply.status == 200));
}

fn check_counters(server: SocketAddr, prefix: &str, expected: usize) {
    let values = Vec::from_iter(scan(&[server], 0, prefix).iter().map(|row| row["value"].clone()));
    assert_eq!(values, vec![json!(expected.to_string()); COUNTERS]);
}

/// Returns all rows with `prefix`. The pages are requested from `addresses` in turn, beginning at index `first`.
fn scan(addresses: &[SocketAddr], first: usize, prefix: &str) -> Vec<Value> {
    let (mut rows, mut path) = (Vec::new(), format!("/v1/kv?prefix={prefix}"));
    for &address in addresses.iter().cycle().skip(first) {
        let page = wait::until(&path, || http::get(address, &path).ok().filter(|reply| reply.status == 200)).json();
        rows.extend(page["keys"].as_array().into_iter().flatten().cloned());
        let Some(cursor) = page["cursor"].as_str() else { break };
        path = format!("/v1/kv?prefix={prefix}&cursor={cursor}");
    }
    rows
}

fn try_scatterctl(version: Version, gateway: SocketAddr, arguments: &[&str]) -> Output {
    let mut command = Command::new(version("scatterctl"));
    command.args(arguments).args(["--gateway", &gateway.to_string()]).output().expect("the program starts")
}

fn scatterctl(version: Version, gateway: SocketAddr, arguments: &[&str]) {
    let output = try_scatterctl(version, gateway, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

/// Selects the version of a node's next start. The current version holds the feature level.
fn install(node: &mut Member, version: Version) {
    node.set_executable(version("scatter-node"));
    node.unset(&[HOLD]);
    if version("scatter-node") == CURRENT("scatter-node") {
        node.set(HOLD, &RELEASED_LEVEL.to_string());
    }
}

fn start_node(node: &mut Member, version: Version, id: &str) {
    install(node, version);
    node.start();
    node.wait_ready();
    assert_eq!(node.id(), id, "{} did not open its data", node.name);
}

fn replace_node(node: &mut Member, version: Version) {
    let id = node.id();
    assert!(node.terminate().success(), "{} did not shut down cleanly", node.name);
    start_node(node, version, &id);
}

#[test]
fn a_rolling_upgrade_with_kills_is_linearizable() {
    let mut upgrade = Upgrade::start();
    upgrade.send_snapshot_to(CURRENT);

    // One of three voters is upgraded. The upgraded node becomes leader, splits and merges groups, and is killed and
    // restarted. A node that runs the last release then goes through the same steps.
    let check = upgrade.operator.scatterctl(&["ok-to-stop", "--any", "--wait", "--timeout", "1m"]);
    assert!(check.status.success(), "{check:?}");
    replace_node(&mut upgrade.cluster.nodes[0], CURRENT);
    upgrade.check_doctor_shows_released("the admin server, the gateway", &[1, 2]);
    for (node, version) in [(0, CURRENT), (1, RELEASED)] {
        upgrade.lead_from(node);
        upgrade.check_cut_has_fixed_keys();
        upgrade.check_level_is(RELEASED_LEVEL);
        upgrade.split_and_merge();
        upgrade.kill_and_start(node, version);
    }

    // The second voter is upgraded after a crash, so it replays a log that the last release wrote.
    upgrade.kill_and_start(1, CURRENT);
    let admin = upgrade.cluster.admin.as_mut().expect("the server was started");
    admin.set_executable(CURRENT("scatter-admin"));
    admin.restart();
    admin.wait_ready();
    upgrade.check_doctor_shows_released("the gateway", &[2]);
    upgrade.kill_and_start(0, CURRENT);
    upgrade.lead_from(0);
    let added = upgrade.send_snapshot_to(RELEASED);
    replace_node(&mut upgrade.cluster.nodes[added], CURRENT);
    upgrade.kill_and_start(2, CURRENT);

    // The gateway and `scatterctl` of the last release keep working after the upgrade.
    upgrade.check_doctor_shows_released("the gateway", &[]);
    upgrade.export_and_import();
    upgrade.check_followers_serve_reads();
    upgrade.check_released_gateway_sees_transactions();
    upgrade.check_cut_has_fixed_keys();
    upgrade.check_watches_and_sessions_work();

    // The level is held, so the last release can still replay a node's log and serve its data.
    upgrade.check_level_is(RELEASED_LEVEL);
    upgrade.kill_and_start(0, RELEASED);
    upgrade.kill_and_start(0, CURRENT);

    upgrade.cluster.nodes.iter_mut().for_each(Member::kill);
    upgrade.cluster.nodes.iter_mut().for_each(|node| node.unset(&[HOLD]));
    upgrade.cluster.start_nodes();
    upgrade.cluster.wait_ready();
    upgrade.lead_from(2);

    // The releases have applied the same entries on different nodes, and must have produced the same state.
    upgrade.operator.wait_for_agreement();
    upgrade.check_level_is(current_level());
    upgrade.check_watches_and_sessions_work();
    upgrade.check_release_meets_metadata();
    upgrade.check_late_rollback_is_rejected();
    upgrade.operator.wait_for_agreement();
    // The last release has recorded this idempotency key, so the counters must not change.
    increment_counters(upgrade.current_gateway, "total-", "total-0");
    upgrade.transactions.finish(upgrade.current_gateway);
    upgrade.workload.finish(&upgrade.addresses);
}

#[test]
fn an_unfinished_upgrade_with_tls_can_be_rolled_back() {
    let (mut cluster, security) = Cluster::prepare_secure(3);
    security.recreate_auth_file(&RELEASED("scatterctl"));
    security.call_as_operator(&mut cluster);
    cluster.nodes.iter_mut().for_each(|node| node.set_executable(RELEASED("scatter-node")));
    cluster.start_all();
    let addresses =
        [cluster.addresses(), vec![cluster.gateway.as_ref().expect("the server was started").http]].concat();
    let workload = Workload::start(3, &addresses);
    for (node, version) in [(0, CURRENT), (1, CURRENT), (2, RELEASED), (0, RELEASED), (1, RELEASED)] {
        workload.wait_progress(PROGRESS);
        replace_node(&mut cluster.nodes[node], version);
    }
    workload.wait_progress(PROGRESS);
    workload.finish(&addresses);
}

#[test]
fn three_teams_share_a_cluster_in_which_most_nodes_run_the_last_release() {
    teams::run(Some(&RELEASED("")));
}

#[test]
fn a_cluster_that_was_held_below_the_floor_rises_under_a_new_leader() {
    let mut cluster = Cluster::prepare(3, &[&NO_POLICIES[..], &[(HOLD, "3")]].concat());
    cluster.nodes.iter_mut().for_each(|node| node.set_executable(RELEASED("scatter-node")));
    cluster.start_nodes();
    cluster.wait_ready();
    let all_reach = |cluster: &Cluster, level: u16| {
        let has_level = |node: &Member| node.status()["replicas"][0]["feature_level"] == level;
        wait::until_true(&format!("level {level}"), || cluster.nodes.iter().all(has_level));
    };
    all_reach(&cluster, 3);
    put_with_retries(cluster.nodes[0].http, "old", b"1");

    let (old, new) = (cluster.leader(), (cluster.leader() + 1) % 3);
    cluster.nodes[new].kill();
    cluster.nodes[new].set(HOLD, "0");
    cluster.nodes[new].set_executable(CURRENT("scatter-node"));
    cluster.nodes[new].start();
    cluster.wait_ready();
    put_with_retries(cluster.nodes[new].http, "mixed", b"1");
    let operator = Operator { admin: cluster.start_admin() };
    for leader in [new, old] {
        let to = format!(r#"{{"to":"{}"}}"#, cluster.nodes[leader].id());
        operator.run_operation(&cluster.group().0, "transfer-leader", &to);
        all_reach(&cluster, RELEASED_LEVEL);
        put_with_retries(cluster.nodes[leader].http, "new", b"1");
    }
    for node in &cluster.nodes {
        for key in ["old", "mixed", "new"] {
            assert_eq!(get_with_retries(node.http, key).as_deref(), Some(&b"1"[..]));
        }
    }
}

#[test]
fn short_lived_nodes_of_both_releases_repair_and_demote() {
    // Only a refused connection counts as a death.
    let settings = [("policy.short_lived_nodes", "true"), ("gossip.suspect_for_ms", "300000")];
    let mut cluster = Cluster::prepare(5, &settings);
    cluster.nodes[3..].iter_mut().for_each(|node| node.set_executable(RELEASED("scatter-node")));
    cluster.start_nodes();
    cluster.wait_ready();
    // A copy of these values has several chunks.
    let value = |key: u8| vec![key; 256 << 10];
    (0..16).for_each(|key| drop(put_with_retries(cluster.nodes[0].http, &format!("k{key}"), &value(key))));
    let replica = |node: &Member| node.status()["replicas"][0].clone();
    let wait_until_running_nodes_vote = |cluster: &Cluster| {
        let mut running = Vec::from_iter(cluster.nodes.iter().filter(|node| node.is_running()).map(Member::id));
        running.sort();
        wait::until_true("exactly the running nodes vote", || cluster.group().1 == running);
    };

    cluster.nodes[1..3].iter_mut().for_each(Member::kill);
    for version in [RELEASED, CURRENT] {
        let spare = cluster.push_node(&settings);
        cluster.nodes[spare].set_executable(version("scatter-node"));
        cluster.nodes[spare].start();
    }
    cluster.wait_ready();
    wait_until_running_nodes_vote(&cluster);
    // No node holds the level, so only the nodes of the last release keep it down.
    assert_eq!(replica(&cluster.nodes[0])["feature_level"], RELEASED_LEVEL);

    // The voters that remain after these demotions run both releases.
    cluster.nodes[3..5].iter_mut().for_each(Member::kill);
    wait_until_running_nodes_vote(&cluster);
    assert!(cluster.nodes.iter().any(|node| node.output().contains("action=Demote")));
    cluster.nodes[0].kill();
    (0..16).for_each(|key| assert!(get_with_retries(cluster.nodes[5].http, &format!("k{key}")) == Some(value(key))));
}
