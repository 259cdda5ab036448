//! `scatter-node salvage` on the directories of running, crashed and replicated nodes.

use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, put_with_retries, text};
use scatter_e2e::{http, programs, wait};
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

/// The result of one run.
#[derive(Debug)]
pub(crate) struct Salvaged {
    pub(crate) code: Option<i32>,
    /// The lines of standard output, sorted by key.
    pub(crate) lines: Vec<Value>,
    pub(crate) log: String,
}

fn run(node: &Member, arguments: &[&Path]) -> Salvaged {
    let mut command = Command::new(programs::path("scatter-node"));
    let output = command.arg("salvage").arg(&node.data).args(arguments).output().expect("it runs");
    let log = String::from_utf8_lossy(&output.stderr).into_owned();
    Salvaged { code: output.status.code(), lines: parse(&output.stdout), log }
}

fn parse(output: &[u8]) -> Vec<Value> {
    let lines = serde_json::Deserializer::from_slice(output).into_iter::<Value>();
    let mut lines = Vec::from_iter(lines.map(|line| line.expect("JSON")));
    lines.sort_by_key(|line| text(&line["key"]));
    lines
}

/// Returns the time of the last change and the contents of `path` and of everything in it.
fn tree(path: &Path) -> BTreeMap<PathBuf, (SystemTime, Option<Vec<u8>>)> {
    let modified = path.metadata().and_then(|it| it.modified()).expect("a time");
    let inside = std::fs::read_dir(path).into_iter().flatten().flat_map(|file| tree(&file.expect("listed").path()));
    inside.chain([(path.to_owned(), (modified, std::fs::read(path).ok()))]).collect()
}

/// Salvages a stopped node, and checks that its directory does not change.
pub(crate) fn salvage(node: &Member) -> Salvaged {
    let before = tree(&node.data);
    let salvaged = run(node, &[]);
    assert!(tree(&node.data) == before, "the data directory has changed: {}", salvaged.log);
    salvaged
}

#[test]
fn a_crashed_node_yields_all_acknowledged_keys_but_no_lock() {
    let mut cluster = Cluster::start_with(1, &[&NO_POLICIES[..], &[("storage.flush_interval_ms", "3600000")]].concat());
    let (file, node) = (cluster.dir().join("keys.jsonl"), &mut cluster.nodes[0]);
    let create = || http::Request::new("POST", "/v1/sessions?ttl=600s").call(node.http).ok();
    let session = wait::until("a session is created", || create().filter(|reply| reply.status < 300)).json();
    ["flushed", "replaced"].into_iter().for_each(|key| drop(put_with_retries(node.http, key, b"old")));
    node.restart();
    node.wait_ready();
    ["logged", "replaced"].into_iter().for_each(|key| drop(put_with_retries(node.http, key, b"new")));
    for (key, on_end) in [("kept", "keep"), ("lock", "delete"), ("delayed", "15s")] {
        put_with_retries(node.http, &format!("{key}?session={}&on_end={on_end}", text(&session["id"])), b"holder");
    }
    let to_file = [Path::new("--output"), &file];
    let refused = run(node, &to_file);
    assert!(refused.code == Some(1) && refused.log.contains("in use") && !file.exists(), "{refused:?}");

    node.kill();
    let Salvaged { code, lines, log } = salvage(node);
    let pairs = Vec::from_iter(lines.iter().map(|line| format!("{}={}", text(&line["key"]), text(&line["value"]))));
    assert_eq!(pairs, ["delayed=holder", "flushed=old", "kept=holder", "logged=new", "replaced=new"], "{log}");
    assert!(lines[0]["ttl_ms"] == 15_000 && lines[2]["ttl_ms"].is_null(), "{lines:?}");
    assert!(code == Some(0) && log.contains(r#"key of a session: {"key":"lock"}"#), "{log}");

    assert_eq!(run(node, &to_file).code, Some(0));
    assert_eq!(run(node, &to_file).code, Some(1), "an existing file is not replaced");
    assert_eq!(parse(&std::fs::read(&file).expect("the output")), lines);
    assert_eq!(file.metadata().expect("the output").permissions().mode() & 0o777, 0o600);
}

#[test]
fn one_voter_of_three_yields_no_key() {
    let mut cluster = Cluster::start(3);
    put_with_retries(cluster.nodes[0].http, "key", b"old");
    cluster.nodes[0].kill();
    let Salvaged { code, lines, log } = salvage(&cluster.nodes[0]);
    assert!(code == Some(1) && lines.is_empty() && log.contains("other voters"), "{log}");
}
