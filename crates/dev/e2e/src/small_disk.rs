//! A small tmpfs in a private mount namespace, for tests that fill a real file system.

use crate::cluster::Cluster;
use crate::{http, wait};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size of a disk that three nodes can [share].
pub const SHARED_MEBIBYTES: u32 = 256;

/// The free space that [`make_low`] leaves. It is less than a data store needs, and enough for the logs.
const LOW_FREE_BYTES: u64 = 48 << 20;

const DISK_VAR: &str = "SCATTER_E2E_DISK";
const EXIT_UNSUPPORTED: i32 = 99;

/// Reruns the named test in a child process that has a file system of `mebibytes` MiB. Returns the mount point in the
/// child and `None` in the parent. Skips the test if the host does not allow mount namespaces.
///
/// # Panics
/// If the test fails in the child.
#[must_use]
pub fn enter(test: &str, mebibytes: u32) -> Option<PathBuf> {
    if let Some(disk) = std::env::var_os(DISK_VAR) {
        return Some(disk.into());
    }
    let disk = tempfile::tempdir().expect("a directory to mount on");
    let mount = format!(
        r#"mount -t tmpfs -o size={mebibytes}m tmpfs "${DISK_VAR}" || exit {EXIT_UNSUPPORTED}; exec "$0" "$@""#
    );
    let status = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", &mount])
        .arg(std::env::current_exe().expect("this test's own path"))
        .args(["--exact", test, "--nocapture"])
        .env(DISK_VAR, disk.path())
        .env("SCATTER_PROGRAMS", crate::programs::path("scatter-node").with_file_name(""))
        .status();
    match status {
        Ok(status) if status.success() => {}
        // `unshare` exits with 1 if it lacks permission. A failed test exits with 101.
        Ok(status) if status.code() != Some(EXIT_UNSUPPORTED) && status.code() != Some(1) => panic!("{test}: {status}"),
        Ok(_) | Err(_) => crate::skip(test, "this host does not allow mount namespaces"),
    }
    None
}

/// Puts the data of all nodes on `disk`.
pub fn share(disk: &Path, cluster: &mut Cluster) {
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        node.set("node.data_dir", &disk.join(index.to_string()).display().to_string());
        node.set("storage.segment_bytes", "1048576");
    }
}

/// Fills a shared disk so far that all nodes reject writes, but still accept deletes.
///
/// # Panics
/// If the disk cannot be filled.
pub fn make_low(disk: &Path, cluster: &Cluster) {
    let report = Command::new("df").args(["--block-size=1", "--output=avail"]).arg(disk).output().expect("df runs");
    let free = String::from_utf8_lossy(&report.stdout).split_whitespace().find_map(|word| word.parse::<u64>().ok());
    let ballast = vec![1; (free.expect("the free space") - LOW_FREE_BYTES) as usize];
    std::fs::write(disk.join("ballast"), ballast).expect("the ballast fits");
    wait::until_true("all disks are full", || {
        // An idle node rarely checks its disk.
        http::delete(cluster.nodes[0].http, "absent").expect("a reply");
        cluster.nodes.iter().all(|node| node.status()["disk_full"] == true)
    });
}

/// Returns incompressible pseudo-random bytes, seeded by `number`.
#[must_use]
pub fn random_bytes(number: usize, bytes: usize) -> Vec<u8> {
    let mut state = number as u64 + 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..bytes).map(|_| next()).collect()
}
