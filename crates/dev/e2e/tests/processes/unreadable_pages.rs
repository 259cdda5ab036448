//! Real `EIO` in table files and the log. Btrfs returns it for a flipped bit, as a disk does for a bad sector.

use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::volume::Volume;
use scatter_e2e::{http, small_disk, wait};
use std::path::PathBuf;

const KEYS: usize = 12;
const VICTIM: usize = 5;
const ERASED: &str = "erased an unreadable part";
const REBUILT: &str = "the replica's quarantine has ended";

/// A cluster whose first node is on Btrfs, and has been stopped.
struct Setup {
    cluster: Cluster,
    id: String,
    volume: Volume,
}

fn key(number: usize) -> String {
    format!("d/{number:02}")
}

fn value(number: usize) -> Vec<u8> {
    small_disk::random_bytes(number, 20_000)
}

impl Setup {
    /// Returns `None` if the test is skipped. `prepare` runs before the keys are written.
    fn new(nodes: usize, settings: &[(&str, &str)], prepare: fn(&mut Cluster)) -> Option<Self> {
        let reason = "it needs root, mkfs.btrfs and loop devices";
        let volume =
            Volume::btrfs().map_err(|it| scatter_e2e::skip("unreadable_pages", &format!("{reason}: {it}"))).ok()?;
        let common = [
            ("storage.flush_interval_ms", "3600000"),
            ("storage.check_interval_ms", "0"),
            ("storage.segment_bytes", "1048576"),
            ("storage.memtable_bytes", "1048576"),
        ];
        let mut cluster = Cluster::prepare(nodes, &[&NO_POLICIES[..], &common, settings].concat());
        let node = &mut cluster.nodes[0];
        node.data = volume.root.join("data");
        node.set("node.data_dir", &node.data.display().to_string());
        cluster.start_nodes();
        cluster.wait_ready();
        prepare(&mut cluster);
        (0..KEYS).for_each(|at| drop(put_with_retries(cluster.nodes[0].http, &key(at), &value(at))));
        let mut setup = Self { id: cluster.nodes[0].id(), cluster, volume };
        setup.expect_keys(0);
        assert!(setup.node().terminate().success());
        Some(setup)
    }

    fn node(&mut self) -> &mut Member {
        &mut self.cluster.nodes[0]
    }

    /// Returns the file in a subdirectory that holds the victim's value, an offset in that value, and the file's size.
    fn locate(&self, directory: &str) -> (PathBuf, usize, usize) {
        let part = &value(VICTIM)[10_000..10_032];
        let mut files = std::fs::read_dir(self.cluster.nodes[0].data.join(directory)).expect("listed").flatten();
        let found = files.find_map(|file| {
            let bytes = std::fs::read(file.path()).ok()?;
            Some((file.path(), bytes.windows(part.len()).position(|it| it == part)?, bytes.len()))
        });
        found.expect("a file with the value")
    }

    fn start_with_bad_value(&mut self) {
        let (table, at, _) = self.locate("store");
        self.volume.break_page(&table, at).expect("broken");
        self.node().start();
    }

    /// Waits until a node has all keys, and checks that the first node has kept its ID.
    fn expect_keys(&self, node: usize) {
        for at in 0..KEYS {
            let read = || get_with_retries(self.cluster.nodes[node].http, &format!("{}?consistency=any", key(at)));
            assert!(wait::until("the node has the key", read) == value(at), "key {at}");
        }
        assert_eq!(self.cluster.nodes[0].id(), self.id);
    }
}

fn stop_third_node(cluster: &mut Cluster) {
    assert!(cluster.nodes[2].terminate().success());
}

#[test]
fn a_page_that_a_read_meets_costs_a_rebuild() {
    let Some(mut setup) = Setup::new(3, &[], |_| {}) else { return };
    setup.start_with_bad_value();
    setup.expect_keys(0);
    setup.node().wait_for_log(REBUILT);
}

#[test]
fn a_page_that_a_salvage_meets_costs_one_key() {
    let Some(mut setup) = Setup::new(1, &[], |_| {}) else { return };
    let (table, at, _) = setup.locate("store");
    setup.volume.break_page(&table, at).expect("broken");
    let crate::salvage::Salvaged { code, lines, log } = crate::salvage::salvage(setup.node());
    let expected = (0..KEYS).filter(|at| *at != VICTIM).map(key);
    assert!(code == Some(1) && lines.iter().map(|line| line["key"].clone()).eq(expected), "{log}");
}

#[test]
fn a_page_that_a_compaction_meets_costs_a_rebuild() {
    let Some(mut setup) = Setup::new(3, &[], |_| {}) else { return };
    setup.start_with_bad_value();
    for at in 100..116 {
        put_with_retries(setup.cluster.nodes[1].http, &format!("d/x{at}"), &small_disk::random_bytes(at, 400_000));
    }
    setup.node().wait_for_log("a compaction has met a damaged block");
    setup.node().wait_for_log(REBUILT);
    let address = setup.node().http;
    wait::until_true("a compaction ends", || {
        http::metric(address, r#"scatter_rocksdb_level_files{level="0"}"#).is_some_and(|files| files < 4)
    });
    setup.expect_keys(0);
}

#[test]
fn a_page_that_a_snapshot_meets_costs_a_rebuild() {
    let Some(mut setup) = Setup::new(3, &[("consensus.log_retain_slots", "1")], stop_third_node) else { return };
    // The first node truncates its log, and is then the only node that can send a snapshot.
    setup.node().set("storage.flush_interval_ms", "1000");
    setup.start_with_bad_value();
    setup.node().wait_ready();
    let slot = |node: &Member, name: &str| node.status()["replicas"][0][name].as_u64();
    let before = slot(setup.node(), "applied");
    put_with_retries(setup.node().http, "d/x", b"");
    wait::until_true("a flush has truncated the log", || slot(setup.node(), "flushed") > before);
    setup.cluster.nodes[1].kill();
    setup.cluster.nodes[2].start();
    setup.node().wait_for_log(ERASED);
    setup.cluster.nodes[1].start();
    setup.node().wait_for_log(REBUILT);
    [0, 2].into_iter().for_each(|node| setup.expect_keys(node));
}

#[test]
fn unreadable_old_entries_are_replaced_by_a_snapshot() {
    let Some(mut setup) = Setup::new(3, &[], stop_third_node) else { return };
    let (segment, at, _) = setup.locate("log");
    setup.volume.add_checksums(&segment).expect("copied");
    setup.node().start();
    setup.node().wait_ready();
    setup.cluster.nodes[1].kill();
    setup.volume.break_page(&segment, at).expect("broken");
    setup.cluster.nodes[2].start();
    setup.expect_keys(2);
    setup.node().wait_for_log("cannot read old log entries");
}

#[test]
fn a_start_repairs_metadata_and_unused_pages_but_not_a_log_record() {
    let Some(mut setup) = Setup::new(1, &[], |_| {}) else { return };
    let ((table, _, table_bytes), (segment, record, segment_bytes)) = (setup.locate("store"), setup.locate("log"));
    let mark = segment.with_file_name("mark");
    for (file, at) in [(&table, table_bytes - 20), (&segment, segment_bytes - 20), (&mark, 0)] {
        setup.volume.add_checksums(file).and_then(|()| setup.volume.break_page(file, at)).expect("broken");
    }
    setup.node().start();
    // The table's last page can also hold the end of its last data block.
    assert!(get_with_retries(setup.node().http, &key(VICTIM)) == Some(value(VICTIM)));
    assert_eq!((setup.node().output().matches(ERASED).count(), setup.node().id()), (3, setup.id.clone()));

    assert!(setup.node().terminate().success());
    setup.volume.break_page(&segment, record).expect("broken");
    setup.node().start();
    setup.node().wait_for_log("starting as an empty node");
    let kept = setup.node().data.join("set-aside-1/log").join(segment.file_name().expect("a name"));
    assert_eq!(std::fs::read(kept).err().and_then(|error| error.raw_os_error()), Some(libc::EIO));
}

#[test]
fn a_failing_device_is_not_overwritten_and_not_called_full() {
    let Some(mut setup) = Setup::new(1, &[], |_| {}) else { return };
    let (table, ..) = setup.locate("store");
    setup.node().start();
    let address = setup.node().http;
    put_with_retries(address, "d/x", b"ready");
    let operator = Operator { admin: setup.cluster.start_admin() };
    let pages = setup.volume.pages(&table).expect("found");
    setup.volume.flip_bits(&table, &pages).expect("broken");
    // The entry cannot be applied, so the node rejects later writes.
    let path = format!("/v1/kv/{}", key(VICTIM));
    let _pending = http::Request::new("PUT", &path).with_body(&value(VICTIM)).send(address);
    let report = wait::until("doctor names the cause", || {
        let report = String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).into_owned();
        report.contains("I/O errors").then_some(report)
    });
    assert!(!report.contains("is full"), "{report}");
    wait::until_true("a write names the cause", || {
        http::put(address, "d/y", b"").is_ok_and(|reply| reply.text().contains("I/O errors"))
    });
    setup.volume.flip_bits(&table, &pages).expect("repaired");
    setup.expect_keys(0);
    assert!(!setup.node().output().contains(ERASED));
}
