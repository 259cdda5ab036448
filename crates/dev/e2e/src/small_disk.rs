//! A small tmpfs in a private mount namespace, for tests that fill a real file system.

use std::path::PathBuf;
use std::process::Command;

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
