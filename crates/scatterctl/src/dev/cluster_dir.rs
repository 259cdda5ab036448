//! The directory of a local cluster: data, logs, PID files and lock files.

use crate::error::{Exit, Failure};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

/// The number of log lines shown for a process that exits during startup.
const LAST_LINES: usize = 15;

/// The lock file that `scatterctl dev` holds while the cluster runs.
pub(super) const RUN_LOCK: &str = "run.lock";

pub(super) struct ClusterDir(PathBuf);

impl ClusterDir {
    /// Opens the directory, creating it if necessary.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let made = std::fs::create_dir_all(path).and_then(|()| path.canonicalize());
        made.map(Self).map_err(|error| Failure::new(Exit::Error, format!("cannot use {}: {error}", path.display())))
    }

    pub(super) fn shown(&self) -> String {
        self.0.display().to_string()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn log(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.log"))
    }

    /// Creates a log file, and keeps the previous log as `NAME.log.1`.
    pub(super) fn new_log(&self, name: &str) -> std::io::Result<File> {
        let path = self.log(name);
        if path.exists() {
            std::fs::rename(&path, self.0.join(format!("{name}.log.1")))?;
        }
        File::create(path)
    }

    pub(super) fn log_tail(&self, name: &str) -> String {
        let log = std::fs::read(self.log(name)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
    }

    /// Keeps other clusters from using the directory until the returned file is dropped.
    pub(super) fn lock(&self) -> Result<File, Failure> {
        let taken = || Failure::new(Exit::Error, format!("a cluster already runs on {}", self.shown()));
        self.try_lock(RUN_LOCK)?.ok_or_else(taken)
    }

    /// Locks a file in the directory until the returned `File` is dropped. Returns `None` if another process holds the
    /// lock.
    pub(super) fn try_lock(&self, name: &str) -> std::io::Result<Option<File>> {
        let file = File::options().create(true).append(true).open(self.path(name))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn pid_file(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.pid"))
    }

    pub(super) fn write_pid(&self, name: &str, pid: u32) -> std::io::Result<()> {
        std::fs::write(self.pid_file(name), format!("{pid}\n"))
    }

    pub(super) fn pid(&self, name: &str) -> Option<u32> {
        std::fs::read_to_string(self.pid_file(name)).ok()?.trim().parse().ok()
    }

    pub(super) fn remove_pid(&self, name: &str) {
        // The PID file may not exist.
        let _ = std::fs::remove_file(self.pid_file(name));
    }
}
