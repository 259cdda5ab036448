//! The audit log: JSON lines written to a file or to the program's log. Writing never blocks. Lines that do not fit in
//! the queue are dropped and counted.

use crate::escape_controls;
use crate::rejection::Rejection;
use parking_lot::Mutex;
use scatter_tls::FileError;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};

/// The size at which the file is rotated. One rotated file is kept.
const ROTATION_BYTES: u64 = 64 << 20;

const MAX_QUEUED_LINES: usize = 4096;

/// The maximum number of separate rejection counters per minute. Further clients are counted together as `(others)`.
const MAX_REJECTION_KEYS: usize = 1024;

/// The maximum number of lines per minute for the refused writes of one user and address, and the kind of the rest.
const MAX_REFUSED_WRITE_LINES: u64 = 10;
const REFUSED_WRITE: &str = "write";

/// The user name, client address and kind by which rejections are grouped.
type RejectionKey = (String, Option<IpAddr>, &'static str);

/// The rejections of one [`RejectionKey`].
#[derive(Default)]
struct Repeats {
    logged: u64,
    suppressed: u64,
}

/// The audit log of a program.
#[derive(Default)]
pub struct Audit {
    /// The queue to the file writer thread, or `None` if lines go to the program's log.
    lines: Option<SyncSender<String>>,
    dropped: Arc<AtomicU64>,
    /// The rejections since the last call of `log_summary`.
    repeats: Mutex<HashMap<RejectionKey, Repeats>>,
}

impl Audit {
    /// The `tracing` target of audit lines that go to the program's log.
    pub const TARGET: &str = "audit";

    pub(crate) fn open(path: &Path) -> Result<Self, FileError> {
        if path.as_os_str().is_empty() {
            return Ok(Self::default());
        }
        let error = |error| FileError::new(Some("auth.audit_file"), path, format!("it cannot be written: {error}"));
        append(path).map_err(error)?;
        let (lines, waiting) = std::sync::mpsc::sync_channel(MAX_QUEUED_LINES);
        let audit = Self { lines: Some(lines), ..Self::default() };
        let (path, dropped) = (path.to_owned(), audit.dropped.clone());
        let writer = move || run_writer(&path, &waiting, &dropped, ROTATION_BYTES);
        std::thread::Builder::new().name("audit".to_owned()).spawn(writer).map_err(error)?;
        Ok(audit)
    }

    /// Writes an audit line with the time, `event` and the members of the JSON object `fields`. The fields must not
    /// contain stored values or credentials.
    pub fn record(&self, event: &str, mut fields: Value) {
        fields["at"] = humantime::format_rfc3339_millis(std::time::SystemTime::now()).to_string().into();
        fields["event"] = event.into();
        let line = escape_controls(&fields.to_string(), &[]);
        match &self.lines {
            None => tracing::info!(target: Audit::TARGET, "{line}"),
            Some(lines) if lines.try_send(format!("{line}\n")).is_ok() => {}
            Some(_) => _ = self.dropped.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Returns the number of lines that could not be written to the audit file.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Logs the first rejection for each combination of user, address and kind. Repeats are counted instead of logged,
    /// and `log_summary` later reports the count.
    pub(crate) fn record_rejection(&self, event: &str, caller: &str, from: Option<IpAddr>, rejection: &Rejection) {
        if self.admit(caller, from, rejection.kind.name(), 1) {
            self.record(
                event,
                json!({ "caller": caller, "from": from, "kind": rejection.kind.name(), "text": rejection.text }),
            );
        }
    }

    /// Returns true if a line about a refused write may be logged. Otherwise the line is counted as a repeat.
    pub(crate) fn admit_refused_write(&self, caller: &str, from: Option<IpAddr>) -> bool {
        self.admit(caller, from, REFUSED_WRITE, MAX_REFUSED_WRITE_LINES)
    }

    fn admit(&self, caller: &str, from: Option<IpAddr>, kind: &'static str, max_lines: u64) -> bool {
        let mut all = self.repeats.lock();
        let mut key = (caller.to_owned(), from, kind);
        if all.len() >= MAX_REJECTION_KEYS && !all.contains_key(&key) {
            key = ("(others)".to_owned(), None, kind);
        }
        let Repeats { logged, suppressed } = all.entry(key).or_default();
        let is_admitted = *logged < max_lines;
        *(if is_admitted { logged } else { suppressed }) += 1;
        is_admitted
    }

    /// Logs and resets the counts of repeated rejections. Call this once a minute.
    pub fn log_summary(&self) {
        let repeats = std::mem::take(&mut *self.repeats.lock());
        for ((caller, from, kind), repeats) in repeats.into_iter().filter(|(_, repeats)| repeats.suppressed > 0) {
            self.record(
                "more_refusals",
                json!({ "caller": caller, "from": from, "kind": kind, "count": repeats.suppressed }),
            );
        }
    }
}

fn append(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(path)
}

/// Writes queued lines to the file. Reopens the file for each batch, so that other tools can move or delete it.
fn run_writer(path: &Path, waiting: &Receiver<String>, dropped: &AtomicU64, file_bytes: u64) {
    while let Ok(first) = waiting.recv() {
        let lines: Vec<String> = std::iter::once(first).chain(waiting.try_iter().take(MAX_QUEUED_LINES)).collect();
        if write(path, &lines.concat(), file_bytes).is_err() {
            dropped.fetch_add(lines.len() as u64, Ordering::Relaxed);
        }
    }
}

fn write(path: &Path, lines: &str, file_bytes: u64) -> io::Result<()> {
    if std::fs::metadata(path).is_ok_and(|file| file.len() >= file_bytes) {
        let mut older = PathBuf::from(path).into_os_string();
        older.push(".1");
        std::fs::rename(path, older)?;
    }
    let mut file = append(path)?;
    let length = file.metadata()?.len();
    // Truncate after a failed write, because a partial line would also corrupt the next line.
    file.write_all(lines.as_bytes()).inspect_err(|_| drop(file.set_len(length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_one_old_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let read = |name| std::fs::read_to_string(directory.path().join(name)).expect("a file");
        for line in ["one\n", "two\n", "three\n", "four\n", "five\n"] {
            write(&directory.path().join("audit"), line, 8).expect("written");
        }
        assert_eq!((read("audit.1"), read("audit")), ("three\nfour\n".to_owned(), "five\n".to_owned()));
    }

    #[test]
    fn logs_first_rejection_and_counts_repeats() {
        let (lines, waiting) = std::sync::mpsc::sync_channel(2);
        let audit = Audit { lines: Some(lines), ..Audit::default() };
        (0..5).for_each(|_| audit.record_rejection("refused", "a", None, &Rejection::unauthenticated("no")));
        audit.log_summary();
        audit.record("one too many", json!({}));
        let listed: Vec<Value> = waiting.try_iter().map(|line| serde_json::from_str(&line).expect("JSON")).collect();
        assert_eq!((&listed[0]["text"], &listed[1]["count"], audit.dropped()), (&json!("no"), &json!(4), 1));
    }
}
