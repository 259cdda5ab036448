//! Remembers recent runs, because repeating a command with relative times does harm. A `--from` that has moved into the
//! damage reverts the repairs, and a `--to` that has moved reverts the correct writes since.

use crate::backup::arguments::Undo;
use crate::backup::checkpoint::Checkpoint;
use crate::backup::moment::Moment;
use crate::error::{Exit, Failure};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;

const MAX_RUNS: usize = 32;
/// A run with more prefixes counts for all keys, and longer prefixes are cut.
const MAX_PREFIXES: usize = 32;
const MAX_PREFIX_BYTES: usize = 128;
/// The writes of a killed run are assumed to end within this time of its start.
const MAX_RUN_MS: u64 = 86_400_000;

#[derive(Serialize, Deserialize, Clone)]
struct Run {
    prefixes: Vec<Vec<u8>>,
    from_ms: u64,
    to_ms: u64,
    /// No write of the run is later.
    end_ms: u64,
    /// False if the run was interrupted, or has left keys that are in doubt or skipped.
    is_complete: bool,
}

impl Run {
    fn shares_keys(&self, other: &Self) -> bool {
        self.prefixes.iter().any(|ours| other.prefixes.iter().any(|it| it.starts_with(ours) || ours.starts_with(it)))
    }

    /// Returns true if this run includes all keys and the whole period of the other.
    fn covers(&self, other: &Self) -> bool {
        self.from_ms <= other.from_ms
            && self.to_ms >= other.to_ms
            && other.prefixes.iter().all(|it| self.prefixes.iter().any(|ours| it.starts_with(ours)))
    }
}

pub(super) struct History {
    checkpoint: Checkpoint,
    /// The newest comes first.
    earlier: Vec<Run>,
    current: Run,
}

impl History {
    /// Fails if the command appears to repeat an earlier run, but its times have moved.
    pub(super) fn open(
        cluster: &str,
        options: &Undo,
        Moment(from_ms): Moment,
        Moment(to_ms): Moment,
    ) -> Result<Self, Failure> {
        let cut = |prefix: &OsString| Vec::from_iter(prefix.as_encoded_bytes().iter().take(MAX_PREFIX_BYTES).copied());
        let prefixes = match options.prefix.len() {
            1..=MAX_PREFIXES => options.prefix.iter().map(cut).collect(),
            _ => vec![Vec::new()],
        };
        let current = Run { prefixes, from_ms, to_ms, end_ms: Moment::now().0 + MAX_RUN_MS, is_complete: false };
        let checkpoint = Checkpoint::new_for("undo", cluster);
        let earlier: Vec<Run> = checkpoint.load().unwrap_or_default();
        for run in earlier.iter().filter(|run| run.shares_keys(&current) && from_ms <= run.end_ms) {
            let harm = if options.from.is_relative && from_ms > run.from_ms {
                "--from would revert the repairs of an earlier undo"
            } else if options.to.is_relative && to_ms > run.to_ms && !run.is_complete {
                "--to would extend the period of an unfinished undo"
            } else {
                continue;
            };
            let period = format!("--from {} --to {}", Moment(run.from_ms), Moment(run.to_ms));
            return Err(Failure::new(
                Exit::Usage,
                format!("{harm}; repeat it with {period}, or pass other absolute times"),
            ));
        }
        Ok(Self { checkpoint, earlier, current })
    }

    /// Records the run. This must precede its first write.
    pub(super) async fn save(&mut self) {
        let runs = Vec::from_iter([&self.current].into_iter().chain(&self.earlier).take(MAX_RUNS));
        self.checkpoint.save(&runs).await;
    }

    /// Records that the run has visited all keys. It then also settles the unfinished runs that it covers.
    pub(super) async fn finish(mut self, is_complete: bool, has_written: bool) {
        let (current, Moment(now_ms)) = (self.current.clone(), Moment::now());
        for run in self.earlier.iter_mut().filter(|run| run.shares_keys(&current)).chain([&mut self.current]) {
            run.end_ms = run.end_ms.min(now_ms);
            run.is_complete |= is_complete && current.covers(run);
        }
        if has_written || !is_complete { self.save().await } else { self.forget().await }
    }

    /// Removes the record of a run that has written nothing.
    pub(super) async fn forget(mut self) {
        self.checkpoint.save(&self.earlier).await;
    }
}
