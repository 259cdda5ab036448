//! The data directories, backups and chains of every earlier release. `old-data/README.md` describes the samples.

use crate::addresses::enter_network_namespace;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use scatter_core::Config;
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, text};
use scatter_e2e::http::{self, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::{programs, wait};
use scatter_testbed::member::set_founders;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// The peer ports that the samples' groups have recorded.
const PEER_PORTS: [u16; 3] = [8001, 8002, 8003];

/// The contents of `expected.json`. A key has its value, its ETag and optional metadata, unless it was deleted.
type Expected = BTreeMap<String, Option<Vec<String>>>;

fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// Configures three nodes with the data and the addresses of a sample.
fn unpack(commit: &str) -> (Cluster, Expected) {
    let mut cluster = Cluster::prepare(PEER_PORTS.len(), &NO_POLICIES);
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("old-data/{commit}.tar.zst"));
    run(Command::new("tar").args(["--zstd", "--no-same-owner", "-xf"]).arg(archive).current_dir(cluster.dir()));
    cluster.nodes.iter_mut().zip(PEER_PORTS).for_each(|(node, port)| node.peer.set_port(port));
    let seeds = cluster.peers();
    cluster.nodes.iter_mut().for_each(|node| node.configure_node(&seeds));
    set_founders(&mut cluster.nodes);
    let expected = std::fs::read(cluster.dir().join("expected.json")).expect("the sample lists its keys");
    (cluster, serde_json::from_slice(&expected).expect("JSON"))
}

fn path_of(key: &str) -> String {
    format!("/v1/kv/{}", utf8_percent_encode(key, NON_ALPHANUMERIC))
}

fn get(server: SocketAddr, path: &str) -> Reply {
    wait::until(path, || http::get(server, path).ok().filter(|reply| matches!(reply.status, 200 | 404)))
}

fn list_keys(server: SocketAddr) -> BTreeSet<String> {
    let (mut keys, mut path) = (BTreeSet::new(), "/v1/kv?prefix=".to_owned());
    loop {
        let page = get(server, &path).json();
        keys.extend(page["keys"].as_array().into_iter().flatten().map(|row| text(&row["key"])));
        let Some(cursor) = page["cursor"].as_str() else { return keys };
        path = format!("/v1/kv?prefix=&cursor={cursor}");
    }
}

/// Checks that exactly the expected keys exist, with their values and metadata. Only a restore changes versions.
fn check_keys(servers: &[SocketAddr], expected: &Expected, is_restored: bool) {
    for ((key, row), &server) in expected.iter().zip(servers.iter().cycle()) {
        let reply = get(server, &path_of(key));
        assert_eq!(reply.status, if row.is_some() { 200 } else { 404 }, "{key}");
        let Some(row) = row else { continue };
        let value: String = reply.body.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(hex_digit).collect();
        assert!(value == row[0], "{key} has another value");
        let meta = percent_decode_str(reply.header("scatter-meta").unwrap_or_default()).decode_utf8_lossy();
        assert_eq!(meta, row.get(2).map_or("", String::as_str), "{key}");
        if !is_restored {
            assert_eq!(reply.header("etag"), Some(row[1].as_str()), "{key}");
        }
    }
    let existing = expected.iter().filter(|(_, row)| row.is_some()).map(|(key, _)| key.clone());
    // The keys under `locks/` end with their sessions.
    let mut listed = list_keys(servers[0]);
    listed.retain(|key| !key.starts_with("locks/"));
    assert_eq!(listed, existing.collect());
}

fn hex_digit(nibble: u8) -> char {
    char::from_digit(nibble.into(), 16).expect("four bits")
}

fn wait_for_shipped_level(cluster: &Cluster) {
    let is_shipped = |replica: &Value| replica["feature_level"] == Config::default().feature_level.0;
    wait::until_true("every replica has the shipped feature level", || {
        cluster
            .nodes
            .iter()
            .all(|node| node.status()["replicas"].as_array().is_some_and(|it| it.iter().all(is_shipped)))
    });
}

/// Replaces every tenth key, which reaches all groups, on the condition that it still has its old version.
fn check_writes(server: SocketAddr, expected: &mut Expected) {
    for (number, (key, row)) in expected.iter_mut().step_by(10).enumerate() {
        let condition = row.as_ref().map_or("If-None-Match: *".to_owned(), |row| format!("If-Match: {}", row[1]));
        let (path, headers) = (path_of(key), [&*condition, &format!("Idempotency-Key: rewrite-{number}")]);
        let put = Request::new("PUT", &path).with_headers(&headers).with_body(b"\x01");
        let reply = wait::until(&path, || put.call(server).ok().filter(|reply| reply.status < 500));
        assert_eq!(reply.status, if row.is_some() { 200 } else { 201 }, "{key}: {}", reply.text());
        let old_version = row.as_ref().map(|row| row[1].trim_matches('"').parse::<u64>().expect("a version"));
        assert!(reply.version() > old_version, "the version of {key} has not risen");
        *row = Some(vec!["01".to_owned(), reply.header("etag").expect("an ETag").to_owned()]);
    }
}

/// Restores a backup or a chain into a new cluster.
fn check_restore(source: &Path, expected: &Expected) {
    let mut cluster = Cluster::start(1);
    let gateway = cluster.start_gateway();
    let scatterctl = |arguments: &[&str]| {
        let mut command = Command::new(programs::path("scatterctl"));
        run(command.args(arguments).arg(source).args(["--gateway", &gateway.to_string()]));
    };
    scatterctl(&["backup", "verify"]);
    scatterctl(if source.ends_with("chain") { &["restore", "--at", "latest"] } else { &["restore"] });
    check_keys(&[gateway], expected, true);
}

/// `backups` names the sample's directories with a backup or a chain.
fn check_sample(commit: &str, backups: &[&str]) {
    // The samples have fixed ports, which another test or program may be using.
    if !enter_network_namespace(&format!("old_data::data_of_{commit}_opens")) {
        return;
    }
    let (mut cluster, original) = unpack(commit);
    cluster.start_nodes();
    cluster.wait_ready();
    let servers = cluster.addresses();
    check_keys(&servers, &original, false);
    wait_for_shipped_level(&cluster);
    let mut expected = original.clone();
    check_writes(servers[0], &mut expected);

    // The nodes replay a log that both releases have written.
    cluster.nodes.iter_mut().for_each(Member::kill);
    cluster.start_nodes();
    cluster.wait_ready();
    check_keys(&servers, &expected, false);
    Operator { admin: cluster.start_admin() }.wait_for_agreement();

    cluster.nodes.iter_mut().chain(&mut cluster.admin).for_each(Member::kill);
    backups.iter().for_each(|name| check_restore(&cluster.dir().join(name), &original));
}

#[test]
fn data_of_f889bf5_opens() {
    check_sample("f889bf5", &[]);
}

#[test]
fn data_of_53e02bc_opens() {
    check_sample("53e02bc", &[]);
}

#[test]
fn data_of_ef1fd35b_opens() {
    check_sample("ef1fd35b", &["backups"]);
}

#[test]
fn data_of_8f92a4f8_opens() {
    check_sample("8f92a4f8", &["backups"]);
}

#[test]
fn data_of_a0fda3c9_opens() {
    check_sample("a0fda3c9", &["backups", "chain"]);
}

#[test]
fn data_of_a9738799_opens() {
    check_sample("a9738799", &["backups", "chain"]);
}

#[test]
fn data_of_c4fc164c_opens() {
    check_sample("c4fc164c", &["backups", "chain"]);
}
