//! Recovery from temporary file descriptor exhaustion.

use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::process::Process;
use scatter_e2e::{http, small_disk, wait};
use std::net::TcpStream;
use std::process::Command;

/// The node's limit on open files.
const MAX_OPEN_FILES: usize = 300;
const VALUE_BYTES: usize = 200_000;

/// Starts the cluster's only node with a low limit on open files.
fn start_with_few_files(cluster: &Cluster) -> Process {
    let node = &cluster.nodes[0];
    let command = node.command();
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!(r#"ulimit -n {MAX_OPEN_FILES} && exec "$0" "$@""#)]);
    limited.arg(command.get_program()).args(command.get_args());
    let process = Process::start(&node.name, limited, &node.data.with_extension("log"));
    wait::until_true("the node is ready", || http::get(node.http, "/readyz").is_ok_and(|reply| reply.status == 200));
    process
}

#[test]
fn node_recovers_from_descriptor_exhaustion() {
    // These small sizes make the store and the log open new files constantly.
    let small = [
        ("storage.memtable_bytes", "1048576"),
        ("storage.segment_bytes", "1048576"),
        ("storage.flush_interval_ms", "100"),
    ];
    let cluster = Cluster::prepare(1, &small);
    let mut process = start_with_few_files(&cluster);
    let at = cluster.nodes[0].http;
    put_with_retries(at, "first", b"1");
    let idle: Vec<TcpStream> = (0..2 * MAX_OPEN_FILES).map(|_| TcpStream::connect(at).expect("connected")).collect();
    // These writes may fail while the idle connections are open. The test only checks recovery afterwards.
    for number in 0..40 {
        let (path, value) = (format!("/v1/kv/crowded/{number}"), small_disk::random_bytes(number, VALUE_BYTES));
        let put = http::Request::new("PUT", &path).with_body(&value);
        let _ = http::Request { timeout: std::time::Duration::from_millis(200), ..put }.call(at);
    }
    drop(idle);
    for number in 0..40 {
        put_with_retries(at, &format!("after/{number}"), &small_disk::random_bytes(number, VALUE_BYTES));
    }
    assert_eq!(get_with_retries(at, "first").as_deref(), Some(&b"1"[..]));
    assert!(process.exit_status().is_none(), "{}", process.output());
}
