//! `--version`, `scatterctl doctor`, `drain` and `dev` against real processes.

use scatter_e2e::cluster::{Cluster, RESILIENCE_ONLY, get_with_retries, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::process::Process;
use scatter_e2e::{http, ports, programs, wait};
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Output};

fn scatterctl(admin: SocketAddr, line: &[&str]) -> Output {
    let mut command = Command::new(programs::path("scatterctl"));
    command.args(line).arg("--admin").arg(format!("http://{admin}")).output().expect("the program starts")
}

/// Returns the kinds of problems that `scatterctl doctor` finds. Ignores `disk_low`, which depends on the test host.
fn problem_kinds(admin: SocketAddr) -> Vec<String> {
    let run = scatterctl(admin, &["doctor", "-o", "json"]);
    let found: Value = serde_json::from_slice(&run.stdout).unwrap_or_else(|error| panic!("{error}: {run:?}"));
    let findings = found["findings"].as_array().expect("a list");
    assert_eq!(run.status.code(), Some(i32::from(!findings.is_empty())), "{run:?}");
    let kinds = findings.iter().map(|finding| finding["kind"].as_str().expect("a kind").to_owned());
    kinds.filter(|kind| kind != "disk_low").collect()
}

#[test]
fn all_programs_report_the_same_version_and_commit() {
    let printed = |name: &str| {
        let run = Command::new(programs::path(name)).arg("--version").output().expect("the program starts");
        String::from_utf8_lossy(&run.stdout).into_owned()
    };
    let (version, line) = (env!("CARGO_PKG_VERSION"), printed("scatterctl"));
    let commit = line.strip_prefix(&format!("scatterctl {version} (")).and_then(|rest| rest.strip_suffix(")\n"));
    let commit = commit.unwrap_or_else(|| panic!("no commit in {line}"));
    let get = |address: SocketAddr, path: &str| http::get(address, path).expect("a reply");
    let is_release = |report: &Value| report["version"] == version && report["commit"] == commit;

    let mut cluster = Cluster::start(1);
    let (gateway, admin) = (cluster.start_gateway(), cluster.start_admin());
    for (name, server) in [
        ("scatter-node", cluster.nodes.first()),
        ("scatter-gateway", cluster.gateway.as_ref()),
        ("scatter-admin", cluster.admin.as_ref()),
    ] {
        let server = server.expect("the server was started");
        assert_eq!(printed(name), format!("{name} {version} ({commit})\n"));
        server.wait_for_log(&format!("starting {name} version={version} commit={commit}"));
        assert!(is_release(&get(server.http, "/version").json()), "{name}");
        let info = &get(server.http, "/openapi.json").json()["info"];
        assert!(info["version"] == version && info["x-commit"] == commit, "{info}");
        let series = format!(r#"scatter_build_info{{commit="{commit}",version="{version}"}}"#);
        assert_eq!(http::metric(server.http, &series), Some(1), "{name}");
    }
    assert!(is_release(&get(cluster.nodes[0].http, "/v1/status").json()));
    assert!(is_release(&get(admin, "/v1/health").json()));
    wait::until_true("the node is listed with its release", || {
        let list = String::from_utf8_lossy(&scatterctl(admin, &["nodes", "-o", "json"]).stdout).into_owned();
        list.contains(version) && list.contains(commit)
    });
    wait::until_true("doctor finds one release", || {
        let run = scatterctl(admin, &["doctor", "-o", "json", "--gateway", &gateway.to_string()]);
        let report = String::from_utf8_lossy(&run.stdout);
        report.contains("below_target") && !report.contains("mixed_releases")
    });
}

#[test]
fn doctor_reports_dead_and_unready_nodes() {
    let mut cluster = Cluster::start(3);
    let admin = cluster.start_admin();
    wait::until_true("doctor reports no problems", || problem_kinds(admin).is_empty());
    let lost = cluster.nodes[2].id();
    cluster.nodes[2].kill();
    wait::until_true("doctor reports the dead node", || problem_kinds(admin).iter().any(|kind| kind == "dead_node"));
    let report = String::from_utf8_lossy(&scatterctl(admin, &["doctor"]).stdout).into_owned();
    assert!(report.contains(&format!("scatterctl --admin http://{admin} remove-node {lost}")), "{report}");
    cluster.nodes[1].kill();
    wait::until_true("the last node is not ready", || problem_kinds(admin).iter().any(|kind| kind == "not_ready"));
    cluster.nodes[1].start();
    cluster.nodes[2].start();
    wait::until_true("doctor reports no problems again", || problem_kinds(admin).is_empty());
    cluster.admin.as_mut().expect("the server was started").kill();
    assert_eq!(problem_kinds(admin), ["no_admin"]);
}

#[test]
fn drained_and_stopped_node_is_unlisted() {
    let mut cluster = Cluster::start_with(3, &RESILIENCE_ONLY);
    let operator = Operator { admin: cluster.start_admin() };
    let spare = cluster.push_node(&RESILIENCE_ONLY);
    cluster.nodes[spare].start();
    operator.wait_node_state(&cluster.nodes[spare].id(), "alive");
    let id = cluster.nodes[2].id();
    assert_eq!(operator.try_node_operation(&id, "drain").status, 200);
    operator.wait_node_state(&id, "drained");
    cluster.nodes[2].terminate();
    operator.wait_node_state(&id, "");
    assert_eq!(operator.try_node_operation(&id, "remove").status, 200);
}

/// A running `scatterctl dev`. Dropping it stops its servers, even if the test has failed.
struct Dev(Process);

impl Drop for Dev {
    fn drop(&mut self) {
        self.0.end(wait::TIMEOUT);
    }
}

/// Starts `scatterctl dev` under `nohup`.
fn start_dev(dir: &Path, offset: u16, run: u32, extra_args: &[&str]) -> Dev {
    let mut command = Command::new("nohup");
    command.arg(programs::path("scatterctl"));
    command.args(["dev", "--ports", &offset.to_string(), "--data"]).arg(dir.join("data")).args(extra_args);
    Dev(Process::start("scatterctl dev", command, &dir.join(format!("run-{run}.log"))))
}

/// Starts `scatterctl dev` and waits until it reports that the cluster is ready.
fn dev(dir: &Path, offset: u16, run: u32, extra_args: &[&str]) -> Dev {
    let mut dev = start_dev(dir, offset, run, extra_args);
    wait::until_true("the cluster is ready", || {
        assert!(dev.0.exit_status().is_none(), "scatterctl dev exited: {}", dev.0.output());
        dev.0.output().contains("\nScatter is ready")
    });
    dev
}

fn pid(dir: &Path, name: &str) -> libc::pid_t {
    let text = std::fs::read_to_string(dir.join("data").join(format!("{name}.pid"))).expect("a file with the pid");
    text.trim().parse().expect("a pid")
}

fn kill(dir: &Path, name: &str) {
    // SAFETY: `kill` takes no pointers. The PID belongs to a child that `scatterctl dev` supervises.
    assert_eq!(unsafe { libc::kill(pid(dir, name), libc::SIGKILL) }, 0);
}

#[test]
fn dev_cluster_restarts_with_its_data() {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    let (offset, _ports) = ports::reserve_shifted(&[7001, 7002, 7101, 7102, 8080, 8081]).expect("free ports");
    let gateway = SocketAddr::from((Ipv4Addr::LOCALHOST, 8080 + offset));
    let Dev(running) = &mut dev(dir, offset, 1, &["--nodes", "1"]);
    put_with_retries(gateway, "greeting", b"hello");
    let data = dir.join("data");
    let again = Command::new(programs::path("scatterctl"))
        .arg("dev")
        .arg("--data")
        .arg(&data)
        .output()
        .expect("the program starts");
    assert_eq!(again.status.code(), Some(1), "a second cluster must not use the same directory: {again:?}");
    running.terminate();
    assert!(running.wait().success(), "{}", running.output());
    assert!(!data.join("node-1.pid").exists());

    // A second node joins the existing single-node cluster.
    let Dev(running) = &mut dev(dir, offset, 2, &["--nodes", "2"]);
    assert_eq!(get_with_retries(gateway, "greeting"), Some(b"hello".to_vec()));
    // Under `nohup`, the supervision continues after a hangup.
    running.signal(libc::SIGHUP).expect("a running process");
    kill(dir, "node-2");
    wait::until_true("the restart command is printed", || running.output().contains("dev --only 2"));
    let mut command = Command::new(programs::path("scatterctl"));
    command.args(["dev", "--only", "2", "--ports", &offset.to_string(), "--data"]).arg(&data);
    let mut second = Process::start("node 2", command, &dir.join("node-2-again.log"));
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 7102 + offset));
    wait::until_true("node 2 is ready again", || http::get(address, "/readyz").is_ok_and(|reply| reply.status == 200));
    // Stopping `scatterctl dev` also stops the node that the test started manually.
    running.terminate();
    assert!(running.wait().success() && second.wait().success(), "{}", running.output());

    let Dev(running) = &mut dev(dir, offset, 3, &[]);
    for name in ["node-1", "node-2", "gateway", "admin"] {
        kill(dir, name);
    }
    assert_eq!(running.wait().code(), Some(1), "losing all servers must be a failure");
    assert!(running.output().contains("nothing is left running"), "{}", running.output());
}

#[test]
fn secured_dev_cluster_stays_secure_without_the_option() {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    let (offset, _ports) = ports::reserve_shifted(&[7001, 7101, 8080, 8081]).expect("free ports");
    let expect_tls_required = |port: u16| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port + offset));
        wait::until_true("the server is ready", || http::get(address, "/readyz").is_ok_and(|it| it.status == 200));
        assert_eq!(http::get(address, "/v1/kv/a").expect("a reply").status, 400, "port {port}");
    };
    drop(dev(dir, offset, 1, &["--nodes", "1", "--secure"]));
    let node = start_dev(dir, offset, 2, &["--only", "1"]);
    expect_tls_required(7101);
    drop(node);
    let running = dev(dir, offset, 3, &[]);
    [7101, 8080, 8081].into_iter().for_each(expect_tls_required);
    drop(running);

    // The node itself remembers that its data was secured.
    std::fs::remove_dir_all(dir.join("data/security")).expect("the credentials exist");
    let Dev(refused) = &mut start_dev(dir, offset, 4, &[]);
    assert_eq!(refused.wait().code(), Some(1));
    assert!(refused.output().contains("refusing to serve the secured data"), "{}", refused.output());
}

#[test]
fn added_dev_nodes_are_listed_at_once() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (offset, _ports) = ports::reserve_shifted(&[7001, 7002, 7101, 7102, 8080, 8081]).expect("free ports");
    let admin = SocketAddr::from((Ipv4Addr::LOCALHOST, 8081 + offset));
    let _running = dev(scratch.path(), offset, 1, &["--nodes", "1"]);
    let data = scratch.path().join("data").display().to_string();
    let added = scatterctl(admin, &["dev", "--add", "1", "--data", &data]);
    let listed = scatterctl(admin, &["nodes"]);
    assert_eq!(String::from_utf8_lossy(&listed.stdout).matches("alive").count(), 2, "{added:?} {listed:?}");
}

#[test]
fn dev_is_ready_with_its_splits_and_keeps_them() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (offset, _ports) = ports::reserve_shifted(&[7001, 7101, 8080, 8081]).expect("free ports");
    let [node, admin] = [7101, 8081].map(|port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port + offset)));
    let get = |address: SocketAddr, path: &str| http::get(address, path).expect("a reply").json();
    let groups = || -> Vec<String> { Operator { admin }.groups().into_iter().map(|group| group.id).collect() };
    let options = ["--nodes", "1", "--groups", "3", "--split-at", "app/m"];
    let running = dev(scratch.path(), offset, 1, &options);
    let first = groups();
    assert_eq!(first.len(), 4);
    let [before, at] = ["l", "m"].map(|name| get(admin, &format!("/v1/lookup?key=app/{name}")));
    assert_ne!(before["group"], at["group"]);
    drop(running);

    let _running = dev(scratch.path(), offset, 2, &options);
    assert_eq!(groups(), first);
    let status = get(node, "/v1/status");
    assert_eq!(status["settings"]["policy.merge"], false, "{status}");
}

#[test]
fn dev_serves_consul_only_on_request() {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    let (offset, _ports) = ports::reserve_shifted(&[7001, 7101, 8080, 8081, 8500]).expect("free ports");
    let consul = SocketAddr::from((Ipv4Addr::LOCALHOST, 8500 + offset));
    let occupant = TcpListener::bind(consul).expect("a free port");
    assert!(!dev(dir, offset, 1, &["--nodes", "1"]).0.output().contains("  consul "));
    let Dev(refused) = &mut start_dev(dir, offset, 2, &["--consul"]);
    assert_eq!(refused.wait().code(), Some(1));
    assert!(["consul.listen", "in use"].iter().all(|text| refused.output().contains(text)), "{}", refused.output());
    drop(occupant);
    std::fs::remove_dir_all(dir.join("data")).expect("the directory is removed");

    let Dev(running) = &dev(dir, offset, 3, &["--consul", "--nodes", "1"]);
    wait::until_true("the address is printed", || running.output().contains(&format!("consul    http://{consul}\n")));
    let put = http::Request::new("PUT", "/v1/kv/greeting").with_body(b"hello");
    assert_eq!(put.call(consul).expect("a reply").text().trim(), "true");
    let gateway = SocketAddr::from((Ipv4Addr::LOCALHOST, 8080 + offset));
    assert_eq!(get_with_retries(gateway, "consul/greeting"), Some(b"hello".to_vec()));

    // A leaked session of Consul is unbound, although its description is bound to it.
    let create = || http::Request::new("PUT", "/v1/session/create").call(consul).expect("a reply").json();
    let [holder, _leaked] = [create(), create()];
    let acquire = format!("/v1/kv/lock?acquire={}", holder["ID"].as_str().expect("an ID"));
    assert_eq!(http::Request::new("PUT", &acquire).call(consul).expect("a reply").text().trim(), "true");
    let admin = SocketAddr::from((Ipv4Addr::LOCALHOST, 8081 + offset));
    let sessions =
        |line: &[&str]| scatterctl(admin, &[&["sessions", "--gateway", &gateway.to_string()], line].concat());
    let ended = sessions(&["end", "--user", "(anonymous)", "--unbound", "--yes"]);
    assert_eq!(String::from_utf8_lossy(&ended.stdout), "ended 1 session of (anonymous)\n", "{ended:?}");
    assert!(sessions(&["holder", "consul/lock"]).status.success());
}

#[test]
fn drain_until_restart_is_cleared_by_restart() {
    let mut cluster = Cluster::start_with(3, &RESILIENCE_ONLY);
    let admin = cluster.start_admin();
    let operator = Operator { admin };
    // The spare node receives the replicas of the drained node.
    let spare = cluster.push_node(&RESILIENCE_ONLY);
    cluster.nodes[spare].start();
    operator.wait_node_state(&cluster.nodes[spare].id(), "alive");
    let id = cluster.nodes[0].id();
    let drain = |extra_args: &[&str]| {
        let run = scatterctl(admin, &[&["drain", &id, "--yes", "--wait"], extra_args].concat());
        assert!(run.status.success(), "{run:?}");
        assert_eq!(operator.node_state(&id), "drained");
    };
    drain(&["--until-restart"]);
    cluster.nodes[0].restart();
    operator.wait_node_state(&id, "alive");

    // A permanent drain survives restarts until another drain request replaces it.
    drain(&[]);
    cluster.nodes[0].restart();
    operator.wait_node_state(&id, "drained");
    drain(&["--until-restart"]);
    cluster.nodes[0].restart();
    operator.wait_node_state(&id, "alive");
}
