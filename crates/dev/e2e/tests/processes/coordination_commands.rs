//! `scatterctl watch`, `lock` and `sessions` against real servers, with processes that are killed or paused.

use crate::scans::{expect_exit, scatterctl};
use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::cuts::expect_status;
use scatter_e2e::process::Process;
use scatter_e2e::{programs, wait};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

struct Setup {
    cluster: Cluster,
    gateway: SocketAddr,
}

/// A command that runs under the lock.
struct Holder {
    token: u64,
    session: String,
    child_pid: String,
}

impl Setup {
    fn new() -> Self {
        let mut cluster = Cluster::start(1);
        Self { gateway: cluster.start_gateway(), cluster }
    }

    fn run(&self, line: &str, code: i32) -> String {
        expect_exit(scatterctl(self.gateway, self.cluster.dir(), &line.split(' ').collect::<Vec<_>>()), code)
    }

    fn start(&self, name: &str, line: &[&str]) -> Process {
        let mut command = Command::new(programs::path("scatterctl"));
        command.args(["--gateway", &self.gateway.to_string()]).args(line);
        Process::start(name, command, &self.cluster.dir().join(format!("{name}.log")))
    }

    fn lock(&self, name: &str, ttl: &str) -> Process {
        let script = "sleep 600 & echo holding $SCATTER_FENCING_TOKEN $SCATTER_SESSION $!; wait";
        self.start(name, &["lock", "job", "--ttl", ttl, "--", "sh", "-c", script])
    }
}

impl Holder {
    fn wait_for(process: &Process) -> Self {
        wait::until("the command starts", || {
            let output = process.output();
            let mut words = output.split_once("holding ")?.1.split_whitespace().map(str::to_owned);
            Some(Self { token: words.next()?.parse().ok()?, session: words.next()?, child_pid: words.next()? })
        })
    }

    fn wait_until_ended(&self) {
        wait::until_true("the command's child is gone", || !Path::new("/proc").join(&self.child_pid).exists());
    }
}

fn wait_for_output(process: &Process, text: &str) {
    wait::until_true(&format!("scatterctl prints {text}"), || process.output().contains(text));
}

#[test]
fn killed_holder_passes_the_lock_on() {
    let setup = Setup::new();
    let mut first = setup.lock("first", "8s");
    let old = Holder::wait_for(&first);
    let mut second = setup.lock("second", "1h");
    first.kill().expect("SIGKILL ends the process");
    old.wait_until_ended();
    assert!(Holder::wait_for(&second).token > old.token);
    for limit in ["--no-wait", "--wait=200ms"] {
        assert_eq!(setup.start("third", &["lock", "job", limit, "--", "true"]).wait().code(), Some(4));
    }
    second.terminate();
    assert_eq!(second.wait().code(), Some(128 + libc::SIGTERM));
    setup.run("get job", 3);
}

#[test]
fn paused_holder_loses_its_keys_and_its_command() {
    let setup = Setup::new();
    let mut process = setup.lock("holder", "8s");
    let holder = Holder::wait_for(&process);
    setup.run(&format!("put other value --session {}", holder.session), 0);
    process.pause();
    holder.wait_until_ended();
    for key in ["job", "other"] {
        wait::until_true("the key is deleted", || get_with_retries(setup.gateway, key).is_none());
    }
    setup.run(&format!("sessions keep-alive {}", holder.session), 3);
    process.resume();
    assert_eq!(process.wait().code(), Some(9), "{}", process.output());
}

#[test]
fn ending_the_session_ends_the_command() {
    // `lock` must also adapt to a server that allows only short long polls.
    let cluster = Cluster::start_with(1, &[("api.maximum_wait_ms", "2000")]);
    let setup = Setup { gateway: cluster.nodes[0].http, cluster };
    let mut process = setup.lock("holder", "1h");
    let held = Holder::wait_for(&process).session;
    let created = setup.run("sessions create --ttl 2h", 0);
    let listed = setup.run("sessions", 0);
    assert!(listed.contains(&held) && listed.contains(created.trim()), "{listed}");
    assert!(setup.run(&format!("sessions show {held}"), 0).contains("3600s"));
    setup.run(&format!("sessions end {held}"), 0);
    assert_eq!(process.wait().code(), Some(9), "{}", process.output());
}

#[test]
fn watch_resumes_after_its_gateway_is_killed() {
    let mut setup = Setup::new();
    let node = setup.cluster.nodes[0].http;
    put_with_retries(node, "a/1", b"listed");
    let watch = setup.start("watch", &["watch", "--prefix", "a/", "--from", "state"]);
    wait_for_output(&watch, "watching for changes");
    put_with_retries(node, "a/1", b"before");
    wait_for_output(&watch, "before\n");
    let gateway = setup.cluster.gateway.as_mut().expect("a gateway");
    gateway.kill();
    put_with_retries(node, "a/1", b"during");
    expect_status(204, node, "DELETE", "/v1/kv/a/1");
    gateway.start();
    gateway.wait_ready();
    put_with_retries(node, "a/1", b"after");
    wait_for_output(&watch, "after\n");
    let output = watch.output();
    let changes: Vec<_> = output.lines().filter_map(|line| line.split('\t').nth(3)).collect();
    assert_eq!(changes, ["listed", "before", "during", "request", "after"], "{output}");
}
