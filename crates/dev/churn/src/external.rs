//! `scatter-churn judge`: runs the clients and the checker against an external cluster, while a script injects faults.

use crate::client::{Client, Shared, read_everything};
use crate::histories::Histories;
use crate::options::JudgeOptions;
use crate::timeline::{OutcomeCounts, Timeline};
use scatter_sim::random::Random;
use serde_json::json;
use std::io::{self, BufRead, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const KEYS: usize = 24;
const TURNS_PER_KEY: u32 = 150;
const MAX_RETIRED_KEYS: usize = 2_000;
const VALUE_BYTES: usize = 100;
/// Interval for checking whether enough requests have succeeded.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Assumed length of the run. It only limits the number of timeline buckets, which this mode does not report.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);

/// Runs the clients until stdin closes, then checks the histories. Returns true if the run passed.
pub(crate) fn run(options: &JudgeOptions) -> bool {
    let shared = Shared {
        histories: Histories::new(KEYS, TURNS_PER_KEY, MAX_RETIRED_KEYS),
        timeline: Timeline::new(MAX_DURATION),
        stop: AtomicBool::new(false),
        gateways: options.gateways.clone(),
        prefix: prefix(),
        timeout: options.timeout,
        travel_time: Duration::ZERO,
        value_bytes: VALUE_BYTES,
        pace: options.pace,
        unexpected: Mutex::default(),
        last_failure: Mutex::default(),
    };
    let mut random = Random::new(1);
    let stalled = std::thread::scope(|scope| {
        for number in 0..options.clients {
            let (shared, random) = (&shared, random.fork());
            scope.spawn(move || Client::new(number, shared, random).run());
        }
        let stalled = serve_checkpoints(options, &shared, io::stdin().lock());
        shared.stop.store(true, Ordering::Relaxed);
        stalled
    });
    let unread = read_everything(&shared, options.patience, || ());
    report(&shared, stalled, unread)
}

/// Returns a unique key prefix, because the cluster may hold keys of an earlier run whose history is unknown.
fn prefix() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("judge-{}", now.as_millis())
}

/// For each input line, parses a number N, waits until N more reads and N more writes have succeeded, and prints the
/// outcome counts since the previous line. Returns an error message if a line is invalid, the wait times out or stdout
/// is closed.
fn serve_checkpoints(options: &JudgeOptions, shared: &Shared, lines: impl BufRead) -> Option<String> {
    let (timeline, mut before) = (&shared.timeline, OutcomeCounts::default());
    for line in lines.lines() {
        let Ok(wanted) = line.as_deref().unwrap_or_default().trim().parse::<u64>() else {
            return Some(format!("each input line must be a number, got {line:?}"));
        };
        let (began, start) = (Instant::now(), timeline.outcome_counts());
        let mut now = start;
        while now.reads < start.reads + wanted || now.writes < start.writes + wanted {
            if began.elapsed() > options.patience {
                return Some(format!("fewer than {wanted} reads or writes succeeded within {:?}", options.patience));
            }
            std::thread::sleep(POLL_INTERVAL);
            now = timeline.outcome_counts();
        }
        let counts = json!({
            "answered": now.reads + now.writes - before.reads - before.writes,
            "refused": now.rejected - before.rejected,
            "unheard": now.unknown - before.unknown,
            "last_failure": shared.last_failure.lock().unwrap_or_else(PoisonError::into_inner).take(),
        });
        let mut out = io::stdout().lock();
        if writeln!(out, "{counts}").and_then(|()| out.flush()).is_err() {
            return Some("standard output is closed".to_owned());
        }
        before = now;
    }
    None
}

/// Prints the results. Returns true if the run passed.
fn report(shared: &Shared, stalled: Option<String>, unread: u64) -> bool {
    let (stats, checks) = (shared.timeline.finish(), shared.histories.checks());
    let unexpected = shared.unexpected.lock().unwrap_or_else(PoisonError::into_inner);
    let mut wrong: Vec<String> = checks.violations.iter().chain(unexpected.iter()).cloned().collect();
    wrong.extend(stalled);
    if unread > 0 {
        wrong.push(format!("{unread} keys are unreadable"));
    }
    if stats.answered() == 0 {
        wrong.push("no request succeeded, so the run is inconclusive".to_owned());
    }
    let mut text = format!(
        "{} of {} requests answered; {} histories of {} operations checked, {} violations\n",
        stats.answered(),
        stats.requests(),
        checks.keys,
        checks.operations,
        checks.violated
    );
    for what in &wrong {
        text.push_str(&format!("FAILED: {what}\n"));
    }
    // Ignore a closed stdout.
    let _ = write!(io::stdout(), "{text}");
    wrong.is_empty()
}
