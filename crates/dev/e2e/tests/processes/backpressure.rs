//! Backpressure from a follower whose data store is slower than its log.

use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::http;
use scatter_e2e::small_disk::random_bytes;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::process::Command;

/// With these settings, a node delays log writes once 2 MiB of entries are waiting to be applied, and rejects writes
/// once 32 MiB are waiting.
const LOW_MEMORY: [(&str, &str); 2] = [("node.memory_bytes", "536870912"), ("storage.memtable_bytes", "65536")];
const VALUE_BYTES: usize = 512 << 10;
/// Maximum number of writes in the test. The limit keeps the backlog of unapplied entries below the size at which the
/// node rejects writes.
const MAX_WRITES: usize = 40;

/// Makes the store's next flush hang, by creating a FIFO with no reader under each name that the next SST file could
/// have. Returns the paths of the FIFOs.
fn hang_store(node: &Member) -> Vec<PathBuf> {
    let mut tables: Vec<_> = (1..200).map(|number| node.data.join(format!("store/{number:06}.sst"))).collect();
    // Ignore the exit status: `mkfifo` fails for the SST files that already exist.
    Command::new("mkfifo").args(&tables).output().expect("mkfifo");
    tables.retain(|table| table.metadata().is_ok_and(|file| file.file_type().is_fifo()));
    tables
}

fn held_seconds(node: &Member) -> f64 {
    let metrics = http::get(node.http, "/metrics").expect("a reply").text();
    let value = metrics.lines().find_map(|line| line.strip_prefix("scatter_log_held_seconds_total "));
    value.and_then(|value| value.parse().ok()).expect("the metric")
}

#[test]
fn slow_follower_store_delays_writes_without_loss() {
    let mut cluster = Cluster::start_with(3, &[&NO_POLICIES[..], &LOW_MEMORY].concat());
    let leader = cluster.leader();
    let (slow, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[other].kill();
    let pipes = hang_store(&cluster.nodes[slow]);
    let mut written = 0;
    // The total delay reaches 0.6 s only if several writes in a row are delayed.
    while held_seconds(&cluster.nodes[slow]) < 0.6 {
        assert!(written < MAX_WRITES, "the follower applies no backpressure");
        put_with_retries(cluster.nodes[leader].http, &format!("key-{written}"), &random_bytes(written, VALUE_BYTES));
        written += 1;
    }

    // Once the leader is killed, only the slow follower's disk has the writes that backpressure delayed.
    cluster.nodes[leader].kill();
    cluster.nodes[slow].kill();
    pipes.iter().for_each(|pipe| std::fs::remove_file(pipe).expect("a pipe"));
    cluster.nodes[slow].start();
    cluster.nodes[other].start();
    for number in 0..written {
        let found = get_with_retries(cluster.nodes[other].http, &format!("key-{number}"));
        assert_eq!(found, Some(random_bytes(number, VALUE_BYTES)), "key {number}");
    }
}
