//! The event log of a run, and the set of live nodes.

use scatter_testbed::ring::Nodes;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// Cluster state shared by the threads of a run.
#[derive(Debug)]
pub(crate) struct Events {
    began: Instant,
    file: Mutex<File>,
    alive: Mutex<Nodes>,
}

impl Events {
    /// Creates an empty event log at `path`.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        Ok(Self { began: Instant::now(), file: Mutex::new(File::create(path)?), alive: Mutex::default() })
    }

    /// Appends an event to the log. Write errors are ignored, because they should not end the run.
    pub(crate) fn log(&self, what: &str) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = writeln!(file, "{:10.3} {what}", self.began.elapsed().as_secs_f64());
    }

    /// Logs an event and also prints it to stderr.
    pub(crate) fn show(&self, what: &str) {
        self.log(what);
        // Ignore a closed stderr.
        let _ = writeln!(io::stderr(), "churn: {what}");
    }

    /// Returns the IDs of the running nodes, as far as they are known.
    pub(crate) fn alive(&self) -> Nodes {
        self.alive.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Marks a node as live.
    pub(crate) fn record_start(&self, id: &str) {
        self.alive.lock().unwrap_or_else(PoisonError::into_inner).insert(id.to_owned());
    }

    /// Marks a node as dead.
    pub(crate) fn record_death(&self, id: &str) {
        self.alive.lock().unwrap_or_else(PoisonError::into_inner).remove(id);
    }
}
