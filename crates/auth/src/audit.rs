//! The audit log: JSON lines written to a file, to the program's log, or to both. Writing never blocks. Lines that do
//! not fit in a queue are dropped and counted, and a team that fills a queue loses only its own.

mod crowding;
mod files;
mod losses;

pub use losses::AuditLosses;

use crate::escape_controls;
use crate::rejection::Rejection;
use crowding::Crowding;
use files::Files;
use losses::Losses;
use parking_lot::Mutex;
use scatter_tls::FileError;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, OnceLock};

/// The environment variable that names a file for a copy of the lines in the program's log. The host rotates that
/// log regardless of teams. Unlike a setting, this variable yields to an `auth.audit_file` from any source.
const COPY_VARIABLE: &str = "SCATTER_AUDIT_COPY";

/// The capacity of the queue to the file.
const MAX_QUEUED_BYTES: usize = 32 << 20;

/// The size above which further queued lines wait for the next write.
const BATCH_BYTES: usize = 256 << 10;

/// Returns the used and the total bytes of the queue of the program's log.
static LOG_BACKLOG: OnceLock<fn() -> (usize, usize)> = OnceLock::new();

/// The maximum number of separate rejection counters per minute. Further clients are counted together as [`OTHERS`],
/// in up to as many counters by team.
const MAX_REJECTION_KEYS: usize = 1024;
const OTHERS: &str = "(others)";

/// The maximum number of lines per minute for the refused writes of one user and address, and the kind of the rest.
const MAX_REFUSED_WRITE_LINES: u64 = 10;
const REFUSED_WRITE: &str = "write";

/// The client that has caused a line.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) caller: &'a str,
    pub(crate) team: &'a str,
    pub(crate) from: Option<IpAddr>,
}

/// The user name, team, client address and kind by which rejections are grouped.
type RejectionKey = (String, String, Option<IpAddr>, &'static str);

/// The rejections of one [`RejectionKey`].
#[derive(Default)]
struct Repeats {
    logged: u64,
    suppressed: u64,
}

/// The audit log of a program.
#[derive(Default)]
pub struct Audit {
    /// The queue to the file writer thread, if there is a file.
    lines: Option<Sender<String>>,
    /// True if the file replaces the program's log.
    skips_log: bool,
    queued_bytes: Arc<AtomicUsize>,
    file_crowding: Mutex<Crowding>,
    log_crowding: Mutex<Crowding>,
    losses: Arc<Losses>,
    /// The rejections since the last call of `log_summary`.
    repeats: Mutex<HashMap<RejectionKey, Repeats>>,
}

impl Audit {
    /// The `tracing` target of audit lines that go to the program's log.
    pub const TARGET: &str = "audit";

    /// Sets the function that returns the used and the total bytes of the queue of the program's log.
    pub fn watch_log(backlog: fn() -> (usize, usize)) {
        LOG_BACKLOG.get_or_init(|| backlog);
    }

    pub(crate) fn open(path: &Path) -> Result<Self, FileError> {
        Self::with_files(path, Path::new(&std::env::var_os(COPY_VARIABLE).unwrap_or_default()))
    }

    fn with_files(configured: &Path, copy: &Path) -> Result<Self, FileError> {
        let skips_log = !configured.as_os_str().is_empty();
        let path = if skips_log { configured } else { copy };
        if path.as_os_str().is_empty() {
            return Ok(Self::default());
        }
        let error = |error| FileError::new(Some("auth.audit_file"), path, format!("it cannot be written: {error}"));
        // A copy that cannot be written must not stop the program. Its lines are reported as lost.
        if skips_log {
            files::open_to_append(path).map_err(error)?;
        }
        let (lines, waiting) = std::sync::mpsc::channel();
        let audit = Self { lines: Some(lines), skips_log, ..Self::default() };
        let (files, queued) = (Files::new(path, audit.losses.clone()), audit.queued_bytes.clone());
        let writer = move || run_writer(files, &waiting, &queued);
        std::thread::Builder::new().name("audit".to_owned()).spawn(writer).map_err(error)?;
        Ok(audit)
    }

    /// Returns true if lines go to a file.
    #[must_use]
    pub const fn has_file(&self) -> bool {
        self.lines.is_some()
    }

    /// Writes an audit line with the time, `event` and the members of the JSON object `fields`. The fields must not
    /// contain stored values or credentials.
    pub fn record(&self, event: &str, mut fields: Value) {
        fields["at"] = humantime::format_rfc3339_millis(std::time::SystemTime::now()).to_string().into();
        fields["event"] = event.into();
        let (line, team) = (escape_controls(&fields.to_string(), &[]), fields["team"].as_str().unwrap_or_default());
        let bytes = line.len() + 1;
        let log_backlog = || LOG_BACKLOG.get().map_or((0, MAX_QUEUED_BYTES), |backlog| backlog());
        if !self.skips_log && Self::claim_room(&self.log_crowding, team, bytes, log_backlog()) {
            tracing::info!(target: Audit::TARGET, "{line}");
        } else if !self.has_file() {
            self.count_crowded_out(team);
        }
        let Some(lines) = &self.lines else { return };
        let file_backlog = (self.queued_bytes.load(Ordering::Relaxed), MAX_QUEUED_BYTES);
        if !Self::claim_room(&self.file_crowding, team, bytes, file_backlog) {
            self.count_crowded_out(team);
            return;
        }
        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if lines.send(format!("{line}\n")).is_err() {
            self.losses.count_dropped(1, format_args!("the writer has stopped"));
        }
    }

    /// Like [`Self::record`], with the fields of `source`.
    pub(crate) fn record_of(&self, Source { caller, team, from }: Source<'_>, event: &str, mut fields: Value) {
        (fields["caller"], fields["team"], fields["from"]) = (caller.into(), team.into(), json!(from));
        self.record(event, fields);
    }

    /// Returns true if a queue with these used and total bytes takes a line.
    fn claim_room(queue: &Mutex<Crowding>, team: &str, bytes: usize, (used, total): (usize, usize)) -> bool {
        queue.lock().admit(team, bytes, used, total)
    }

    /// Counts a line that the file's queue has refused, or the log's queue if there is no file.
    fn count_crowded_out(&self, team: &str) {
        self.losses.count_dropped(1, format_args!("the queue has no room for the team `{team}`"));
    }

    /// Returns the lines that were dropped or rotated away since the program started.
    #[must_use]
    pub fn losses(&self) -> AuditLosses {
        self.losses.read()
    }

    /// Logs the first rejection for each combination of source and kind. Repeats are counted instead of logged, and
    /// `log_summary` later reports the count.
    pub(crate) fn record_rejection(&self, event: &str, source: Source<'_>, rejection: &Rejection) {
        if self.admit(source, rejection.kind.name(), 1) {
            self.record_of(source, event, json!({ "kind": rejection.kind.name(), "text": rejection.text }));
        }
    }

    /// Returns true if a line about a refused write may be logged. Otherwise the line is counted as a repeat.
    pub(crate) fn admit_refused_write(&self, source: Source<'_>) -> bool {
        self.admit(source, REFUSED_WRITE, MAX_REFUSED_WRITE_LINES)
    }

    fn admit(&self, Source { caller, team, from }: Source<'_>, kind: &'static str, max_lines: u64) -> bool {
        let mut all = self.repeats.lock();
        let mut key = (caller.to_owned(), team.to_owned(), from, kind);
        if all.len() >= MAX_REJECTION_KEYS && !all.contains_key(&key) {
            key =
                (OTHERS.to_owned(), if all.len() < 2 * MAX_REJECTION_KEYS { key.1 } else { OTHERS.into() }, None, kind);
        }
        let Repeats { logged, suppressed } = all.entry(key).or_default();
        let is_admitted = *logged < max_lines;
        *(if is_admitted { logged } else { suppressed }) += 1;
        is_admitted
    }

    /// Logs and resets the counts of repeated rejections, and logs unreported losses. Call this once a minute.
    pub fn log_summary(&self) {
        let repeats = std::mem::take(&mut *self.repeats.lock());
        for ((caller, team, from, kind), repeats) in repeats.into_iter().filter(|(_, it)| it.suppressed > 0) {
            let fields = json!({ "kind": kind, "count": repeats.suppressed });
            self.record_of(Source { caller: &caller, team: &team, from }, "more_refusals", fields);
        }
        self.losses.log_pending();
    }
}

fn run_writer(mut files: Files, waiting: &Receiver<String>, queued_bytes: &AtomicUsize) {
    while let Ok(mut lines) = waiting.recv() {
        while lines.len() < BATCH_BYTES
            && let Ok(line) = waiting.try_recv()
        {
            lines += &line;
        }
        files.write(&lines);
        queued_bytes.fetch_sub(lines.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    fn stalled() -> (Audit, Receiver<String>) {
        let (lines, waiting) = std::sync::mpsc::channel();
        (Audit { lines: Some(lines), ..Audit::default() }, waiting)
    }

    fn wait_until(is_done: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !is_done() {
            assert!(Instant::now() < deadline, "the writer did not take the line");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    const fn of(team: &str) -> Source<'_> {
        Source { caller: "a", team, from: None }
    }

    #[test]
    fn logs_first_rejection_of_each_team_and_counts_repeats() {
        let (audit, waiting) = stalled();
        for team in ["x", "x", "x", "y"] {
            audit.record_rejection("refused", of(team), &Rejection::unauthenticated("no"));
        }
        audit.log_summary();
        let lines = waiting.try_iter().map(|line| serde_json::from_str::<Value>(&line).expect("JSON"));
        let listed = Value::from_iter(lines.map(|it| json!([it["team"], it["text"], it["count"]])));
        assert_eq!(listed, json!([["x", "no", null], ["y", "no", null], ["x", null, 2]]));
    }

    #[test]
    fn a_copy_gets_the_lines_of_the_log_unless_a_file_is_configured() {
        let directory = tempfile::tempdir().unwrap();
        let [configured, copy] = ["configured", "copy"].map(|name| directory.path().join(name));
        assert!(Audit::with_files(&configured, &copy).unwrap().skips_log && configured.exists());
        let audit = Audit::with_files(Path::new(""), &copy).unwrap();
        audit.record_of(of("quiet"), "write", json!({}));
        wait_until(|| std::fs::read_to_string(&copy).is_ok_and(|text| text.contains("quiet")));
        assert!(!audit.skips_log);
    }

    #[test]
    fn a_copy_that_cannot_be_written_loses_lines_but_is_no_error() {
        let directory = tempfile::tempdir().unwrap();
        assert!(Audit::with_files(directory.path(), Path::new("")).is_err());
        let audit = Audit::with_files(Path::new(""), directory.path()).unwrap();
        audit.record("files_taken", json!({}));
        wait_until(|| audit.losses().dropped == 1);
    }

    #[test]
    fn a_team_that_fills_the_queue_loses_only_its_own_lines() {
        let (audit, waiting) = stalled();
        audit.queued_bytes.store(MAX_QUEUED_BYTES / 2, Ordering::Relaxed);
        (0..10).for_each(|_| audit.record_of(of("busy"), "write", json!({ "keys": "k".repeat(100_000) })));
        audit.record_of(of("quiet"), "write", json!({ "keys": "k".repeat(100_000) }));
        assert!(waiting.try_iter().last().expect("lines").contains("quiet"));
        let losses = audit.losses();
        assert!(losses.dropped == 4 && losses.cause.contains("`busy`"), "{losses:?}");
    }
}
