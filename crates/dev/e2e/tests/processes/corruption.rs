//! Corruption or loss of data that was already fsynced.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::{http, small_disk, wait};
use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const KEYS: usize = 20;
/// Each value fills a memtable and an SST file, so that few writes produce many SST files.
const VALUE_BYTES: usize = 70_000;
const SETTINGS: [(&str, &str); 3] =
    [("storage.flush_interval_ms", "100"), ("storage.memtable_bytes", "65536"), ("storage.maximum_open_files", "20")];
/// RocksDB checks at most this many SST files when it opens a store.
const TABLES_CHECKED: u64 = 16;
/// A key that is written early, so that it ends up in a deep LSM level.
const OLD_KEY: usize = 5;
/// Number of bytes of a RocksDB manifest record that the test leaves in place to simulate a partly written record.
const TORN_BYTES: u64 = 3;

/// Returns a cluster with data in its logs and stores, and the index of a follower.
fn start_with_data(settings: &[(&str, &str)]) -> (Cluster, usize) {
    let cluster = Cluster::start_with(3, &[&SETTINGS[..], &[("policy.resilience", "false")], settings].concat());
    let victim = (cluster.leader() + 1) % 3;
    fill(&cluster.nodes[victim]);
    (cluster, victim)
}

/// Returns an incompressible value.
fn value(number: usize) -> Vec<u8> {
    small_disk::random_bytes(number, VALUE_BYTES)
}

/// Writes all keys, and waits until the node's store has several LSM levels and more SST files than RocksDB checks at
/// startup.
fn fill(node: &Member) {
    for number in 0..KEYS {
        put_with_retries(node.http, &format!("key/{number}"), &value(number));
    }
    let mut fillers = 0;
    wait::until_true("a store with many tables in several levels", || {
        // Keep writing until there are enough SST files. The number of writes needed varies, because a follower may
        // apply several values in one batch.
        fillers += 1;
        put_with_retries(node.http, &format!("filler/{fillers}"), &value(KEYS + fillers));
        let metrics = http::get(node.http, "/metrics").map(|reply| reply.text()).unwrap_or_default();
        let levels = metrics.lines().filter(|line| line.starts_with("scatter_rocksdb_level_files{"));
        let tables: Vec<u64> = levels.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
        tables.iter().sum::<u64>() > TABLES_CHECKED && tables.iter().filter(|count| **count > 0).count() > 1
    });
}

/// Returns the SST files that hold the value of [`OLD_KEY`].
fn old_tables(node: &Member) -> Vec<PathBuf> {
    let part = &value(OLD_KEY)[1000..1032];
    let has_value = |path: &PathBuf| std::fs::read(path).is_ok_and(|it| it.windows(part.len()).any(|it| it == part));
    let tables: Vec<_> = files(&node.data.join("store"), ".sst").into_iter().filter(has_value).collect();
    assert!(!tables.is_empty(), "the value is flushed");
    tables
}

fn expect_all(from: SocketAddr) {
    for number in 0..KEYS {
        assert_eq!(
            get_with_retries(from, &format!("key/{number}")),
            Some(value(number)),
            "key {number} through {from}"
        );
    }
}

fn files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).map(|entries| entries.flatten().collect::<Vec<_>>()).unwrap_or_default();
    entries.iter().map(|entry| entry.path()).filter(|path| path.to_string_lossy().ends_with(suffix)).collect()
}

fn open(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).open(path).expect("the file opens")
}

fn halve(path: &Path) {
    let file = open(path);
    let length = file.metadata().expect("file metadata").len();
    file.set_len(length / 2).expect("the file is truncated");
}

/// Kills a follower, corrupts its data and restarts it. The node must move the corrupt data out of the way and take a
/// new ID, and the cluster must keep serving.
fn expect_reset_after(corrupt: impl FnOnce(&Member)) {
    let (mut cluster, victim) = start_with_data(&[]);
    let before = cluster.nodes[victim].id();
    cluster.nodes[victim].kill();
    corrupt(&cluster.nodes[victim]);
    expect_reset(&mut cluster, victim, &before);
}

/// Starts a corrupt node whose ID was `before`, and checks that it rejoins as an empty node with a new ID.
fn expect_reset(cluster: &mut Cluster, victim: usize, before: &str) {
    let voters = cluster.group().1;
    cluster.nodes[victim].start();
    cluster.nodes[victim].wait_ready();
    let node = &cluster.nodes[victim];
    assert_ne!(node.id(), before, "{}", node.output());
    assert_eq!(node.role(), "", "the node must have no replica");
    node.wait_for_log("starting as an empty node with a new ID");
    let aside = node.data.join("set-aside-1");
    assert!(aside.join("log").is_dir() && aside.join("store").is_dir(), "the old data must be set aside");
    assert_eq!(cluster.group().1, voters);
    for address in cluster.addresses() {
        expect_all(address);
        put_with_retries(address, "after", b"damage");
    }
    // The new ID survives a restart.
    let id = cluster.nodes[victim].id();
    cluster.nodes[victim].restart();
    assert_eq!(cluster.nodes[victim].id(), id);
}

/// Returns the path of the current RocksDB manifest, which lists the store's files.
fn manifest(node: &Member) -> PathBuf {
    let store = node.data.join("store");
    let name = std::fs::read_to_string(store.join("CURRENT")).expect("CURRENT");
    store.join(name.trim())
}

fn slot(node: &Member, name: &str) -> u64 {
    node.status()["replicas"][0][name].as_u64().expect("a slot")
}

/// An earlier state of a store: the length of its manifest, and hard links to its SST files.
struct StoreCopy {
    manifest: PathBuf,
    length: u64,
    tables: PathBuf,
}

impl StoreCopy {
    /// Captures the store of a running node.
    fn capture(node: &Member) -> Self {
        let manifest = manifest(node);
        let tables = node.data.with_extension("old");
        std::fs::create_dir(&tables).expect("a directory");
        let length = || std::fs::metadata(&manifest).expect("a manifest").len();
        let length = wait::until("the store is idle", || {
            let before = length();
            let linked = files(&node.data.join("store"), ".sst").iter().all(|path| {
                let kept = tables.join(path.file_name().expect("a name"));
                kept.exists() || std::fs::hard_link(path, kept).is_ok()
            });
            // Every change to the set of SST files extends the manifest, so the copy is consistent if the manifest's
            // length did not change during the copying.
            (linked && length() == before).then_some(before)
        });
        Self { manifest, length, tables }
    }

    /// Rolls a stopped node's store back to this saved copy, leaving a partly written record at the end of the
    /// manifest.
    fn restore(&self, node: &Member) {
        assert_eq!(manifest(node), self.manifest, "the store must still use the same manifest");
        let file = open(&self.manifest);
        let torn = self.length + TORN_BYTES;
        assert!(file.metadata().expect("file metadata").len() > torn, "the flush must have extended the manifest");
        file.set_len(torn).expect("the manifest is truncated");
        for kept in files(&self.tables, ".sst") {
            let path = node.data.join("store").join(kept.file_name().expect("a name"));
            if !path.exists() {
                std::fs::rename(kept, path).expect("the SST file is restored");
            }
        }
    }
}

/// Stops a follower and rolls its store back to before the last writes were flushed. Returns the cluster and the
/// follower's index and ID.
fn start_and_roll_back_store(settings: &[(&str, &str)]) -> (Cluster, usize, String) {
    let (mut cluster, victim) = start_with_data(settings);
    let node = &cluster.nodes[victim];
    let (id, old) = (node.id(), StoreCopy::capture(node));
    // The applied slot is read after the store was copied, so the copy `old` contains no later slot.
    let applied = slot(node, "applied");
    (0..KEYS).for_each(|number| drop(put_with_retries(node.http, &format!("later/{number}"), b"1")));
    wait::until_true("the data is flushed", || slot(node, "flushed") >= applied + KEYS as u64);
    // Shut down cleanly, so that the node's log is complete.
    cluster.nodes[victim].terminate();
    old.restore(&cluster.nodes[victim]);
    (cluster, victim, id)
}

#[test]
fn corrupt_durable_log_record_resets_node() {
    expect_reset_after(|node| {
        // Flip a bit just after the segment header (64 bytes) and the first record header (32 bytes). Many fsynced
        // records follow.
        let corrupted = files(&node.data.join("log"), ".segment").into_iter().filter(|path| {
            let file = open(path);
            let mut bytes = [0; 101];
            file.read_exact_at(&mut bytes, 0).expect("a segment");
            bytes[100] ^= 0x10;
            file.write_all_at(&bytes[100..], 100).expect("the segment is written");
            bytes.starts_with(b"ScatterL")
        });
        assert!(corrupted.count() > 0, "no segment was in use");
    });
}

#[test]
fn missing_durable_mark_resets_node() {
    expect_reset_after(|node| std::fs::remove_file(node.data.join("log/mark")).expect("the durable mark is removed"));
}

#[test]
fn missing_log_resets_node() {
    expect_reset_after(|node| std::fs::remove_dir_all(node.data.join("log")).expect("a log"));
}

#[test]
fn truncated_sst_file_resets_node() {
    expect_reset_after(|node| old_tables(node).iter().for_each(|path| halve(path)));
}

#[test]
fn missing_sst_file_resets_node() {
    expect_reset_after(|node| old_tables(node).iter().for_each(|path| std::fs::remove_file(path).expect("a table")));
}

#[test]
fn corrupt_metadata_without_a_copy_resets_node() {
    // The first block of a table has the metadata of the replicas, if the table has any.
    expect_reset_after(|node| {
        drop(std::fs::remove_dir_all(node.data.join("store/metadata-copies")));
        for path in files(&node.data.join("store"), ".sst") {
            open(&path).write_all_at(&[7; 8], 0).expect("the SST file is written");
        }
    });
}

#[test]
fn torn_manifest_is_recovered_from_log() {
    let (mut cluster, victim, id) = start_and_roll_back_store(&[]);
    cluster.nodes[victim].start();
    cluster.nodes[victim].wait_ready();
    let node = &cluster.nodes[victim];
    assert_eq!(node.id(), id, "the node must keep its ID, because no data was lost");
    assert!(!node.data.join("set-aside-1").exists(), "{}", node.output());
    // Kill another node, so that the group has a majority only with the restarted node.
    cluster.nodes[(victim + 1) % 3].kill();
    for index in [victim, (victim + 2) % 3] {
        expect_all(cluster.nodes[index].http);
        assert_eq!(get_with_retries(cluster.nodes[index].http, "later/0"), Some(b"1".to_vec()));
        put_with_retries(cluster.nodes[index].http, "after", b"damage");
    }
}

#[test]
fn torn_manifest_with_truncated_log_resets_node() {
    let (mut cluster, victim, id) = start_and_roll_back_store(&[("consensus.log_retain_slots", "1")]);
    expect_reset(&mut cluster, victim, &id);
    cluster.nodes[victim].wait_for_log("is older than its log");
}

#[test]
fn repeated_corruption_keeps_every_set_aside_copy() {
    let mut cluster = Cluster::start(1);
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    let second = cluster.push_node(&[]);
    let node = &mut cluster.nodes[second];
    node.start();
    node.wait_ready();
    let mut ids = vec![node.id()];
    for round in 1..=3 {
        node.kill();
        std::fs::write(node.data.join("log/from-round"), round.to_string()).expect("the marker file is written");
        std::fs::remove_file(node.data.join("log/mark")).expect("the durable mark is removed");
        node.start();
        node.wait_ready();
        assert!(!ids.contains(&node.id()), "IDs must not be reused");
        ids.push(node.id());
        for earlier in 1..=round {
            let marker = node.data.join(format!("set-aside-{earlier}/log/from-round"));
            assert_eq!(std::fs::read_to_string(marker).expect("the marker file"), earlier.to_string());
        }
    }
    node.restart();
    node.wait_ready();
    node.wait_for_log("data of a previous node uses disk space");
}

/// Checks that after `change` the node exits with `message` and keeps its data. After `undo`, the node must start with
/// its old ID and data.
fn expect_rejected_and_kept(message: &str, change: impl FnOnce(&Path), undo: impl FnOnce(&Path)) {
    let mut cluster = Cluster::start_with(1, &SETTINGS);
    let node = &mut cluster.nodes[0];
    fill(node);
    let (id, store) = (node.id(), node.data.join("store"));
    node.terminate();
    change(&store);
    node.start();
    assert_eq!(node.wait().code(), Some(1), "{}", node.output());
    assert!(node.output().contains(message), "{}", node.output());
    assert!(!node.data.join("set-aside-1").exists());
    undo(&store);
    node.start();
    node.wait_ready();
    assert_eq!(node.id(), id);
    expect_all(node.http);
}

#[test]
fn newer_store_format_is_rejected_and_kept() {
    let newer = "9 of scatter-node 7.8.9\n";
    let format_file = |store: &Path| store.join("FORMAT");
    expect_rejected_and_kept(
        "written by a newer release: it has format 9 of scatter-node 7.8.9",
        |store| std::fs::write(format_file(store), newer).expect("FORMAT is written"),
        // A store without a FORMAT file is valid, because the first release did not write one.
        |store| std::fs::remove_file(format_file(store)).expect("FORMAT is removed"),
    );
}

#[test]
fn newer_sst_format_is_rejected_and_kept() {
    // An SST file ends with a 4-byte format version and this 8-byte magic number.
    const TABLE_MAGIC: u64 = 0x88e2_41b7_85f4_cff7;
    let write_format = |store: &Path, format: Option<u32>| {
        // The node would otherwise restore the footers.
        drop(std::fs::remove_dir_all(store.join("metadata-copies")));
        let mut found = 0;
        for path in files(store, ".sst") {
            let file = open(&path);
            // A compaction that was interrupted by shutdown leaves a file without a footer.
            let Some(at) = file.metadata().expect("file metadata").len().checked_sub(12) else { continue };
            let mut end = [0; 12];
            file.read_exact_at(&mut end, at).expect("the footer is read");
            if end[4..] != TABLE_MAGIC.to_le_bytes() {
                continue;
            }
            found = u32::from_le_bytes(end[..4].try_into().expect("four bytes"));
            file.write_all_at(&format.unwrap_or(found).to_le_bytes(), at).expect("the footer is written");
        }
        found
    };
    expect_rejected_and_kept(
        "written by a newer release: Corruption: Corrupt or unsupported format_version 99",
        |store| assert_eq!(write_format(store, Some(99)), 6),
        |store| assert_eq!(write_format(store, Some(6)), 99),
    );
}
