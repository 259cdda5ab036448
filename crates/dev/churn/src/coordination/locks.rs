//! Runs processes that compete for one lock, kills some of them, and checks the journal that the holders write.

use super::list;
use super::results::{LockResults, Violations};
use crate::client::PAUSE;
use crate::scatterctl::{LOCK_LOST, Output, Scatterctl};
use crate::txn::lock;
use scatter_e2e::cuts::expect_status;
use scatter_sim::random::Random;
use scatter_testbed::http::Request;
use serde_json::Value;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The key of the lock, and the prefix of the holders' other keys.
const KEY: &str = "lock";
const TTL: Duration = Duration::from_secs(4);
const KILL_PERMILLE: u32 = 300;
/// The maximum number of journal lines of a holder. The longest commands outlast the time to live.
const MAX_LINES: u64 = 100;
const JOURNAL: &str = "lock-journal";

/// The command of a holder. It prints its session, and appends `$1` lines to the file `$0`.
const SCRIPT: &str = r#"for line in $(seq "$1"); do
    echo "$SCATTER_FENCING_TOKEN $SCATTER_SESSION" >> "$0"
    if [ "$line" = 1 ]; then echo "$SCATTER_SESSION"; fi
    sleep 0.05
done"#;

pub(super) struct Locks {
    gateway: SocketAddr,
    dir: PathBuf,
    results: Mutex<LockResults>,
}

impl Locks {
    /// Waits until the cluster accepts sessions.
    pub(super) fn prepare(gateway: SocketAddr, dir: &Path) -> Self {
        expect_status(201, gateway, "POST", "/v1/sessions?ttl=2s");
        Self { gateway, dir: dir.to_owned(), results: Mutex::default() }
    }

    /// Runs one holder after another.
    pub(super) fn run_holders(&self, mut random: Random, is_over: impl Fn() -> bool) {
        while !is_over() {
            let is_killed = random.permille(KILL_PERMILLE);
            // A command that survived the kill would still be writing when the next holder starts.
            let lines = if is_killed { 2 * MAX_LINES } else { random.spread(2, MAX_LINES) };
            self.run_holder(lines, is_killed, &is_over);
            std::thread::sleep(PAUSE);
        }
    }

    fn run_holder(&self, lines: u64, is_killed: bool, is_over: impl Fn() -> bool) {
        let (ttl, lines, began) = (format!("--ttl={TTL:?}"), lines.to_string(), Instant::now());
        let arguments = ["lock", KEY, &ttl, "--", "sh", "-c", SCRIPT, JOURNAL, &lines];
        let mut process = Scatterctl::start(self.gateway, &self.dir, &arguments);
        while !is_over() {
            match process.read() {
                Output::Line(session) => {
                    // This key must be gone at the end, whatever the outcome of the request.
                    let _ =
                        Request::new("PUT", &format!("/v1/kv/{KEY}-{session}?session={session}")).call(self.gateway);
                    if is_killed {
                        lock(&self.results).killed += 1;
                        return;
                    }
                }
                Output::Pending => {}
                Output::Exited(code) => return record_exit(&mut lock(&self.results), code, began.elapsed()),
            }
        }
    }

    /// Checks that no session and no key of a holder remains.
    pub(super) fn check_leftovers(&self) -> Result<(), String> {
        check_leftovers(|path, field| list(self.gateway, path, field))
    }

    pub(super) fn results(&self, leftovers: Result<(), String>) -> LockResults {
        let mut results = lock(&self.results).clone();
        // Without a journal there are no holders, which fails the run.
        let journal = std::fs::read_to_string(self.dir.join(JOURNAL)).unwrap_or_default();
        // A holder may be writing the last line.
        let (complete, _) = journal.rsplit_once('\n').unwrap_or_default();
        results.holders = check_journal(complete, &mut results.violations);
        if let Err(leftovers) = leftovers {
            results.violations.add(leftovers);
        }
        results
    }
}

fn record_exit(results: &mut LockResults, code: Option<i32>, lifetime: Duration) {
    match code {
        Some(0) => {}
        // No outage can take the lock from a holder whose session is still trusted.
        Some(LOCK_LOST) if lifetime >= TTL * 9 / 10 => results.lost += 1,
        _ => results.violations.add(format!("scatterctl lock exited with {code:?} after {lifetime:?}")),
    }
}

fn check_leftovers(list: impl Fn(&str, &str) -> Result<Vec<Value>, String>) -> Result<(), String> {
    for (path, field) in [(&*format!("/v1/kv?prefix={KEY}"), "keys"), ("/v1/sessions?limit=100", "sessions")] {
        if let Some(first) = list(path, field)?.first() {
            return Err(format!("{field} of dead lock holders remain, such as {first}"));
        }
    }
    Ok(())
}

/// Checks that each holder's lines are adjacent, and that the tokens rise. Returns the number of holders.
fn check_journal(journal: &str, violations: &mut Violations) -> u64 {
    let token = |line: &str| line.split_once(' ')?.0.parse::<u64>().ok();
    let (mut holders, mut previous) = (HashSet::new(), "");
    for line in journal.lines() {
        if line == previous {
            continue;
        }
        if !holders.insert(line) {
            violations.add(format!("the holders `{line}` and `{previous}` ran at the same time"));
        } else if token(line) <= token(previous) {
            violations.add(format!("the token did not rise from the holder `{previous}` to `{line}`"));
        }
        previous = line;
    }
    holders.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_reveals_overlaps_and_wrong_tokens() {
        for (journal, expected) in [
            ("9 a\n9 a\n10 b\n10 b", ""),
            ("1 a\n2 b\n1 a", "at the same time"),
            ("2 a\n1 b", "did not rise"),
            ("1 a\n1 b", "did not rise"),
            (" a\n1 b", "did not rise"),
        ] {
            let mut violations = Violations::default();
            assert_eq!(check_journal(journal, &mut violations), 2);
            assert_eq!(violations.count, u64::from(!expected.is_empty()), "{journal}");
            assert!(violations.details.concat().contains(expected), "{violations:?}");
        }
    }

    #[test]
    fn early_loss_and_unexpected_exit_are_violations() {
        for (code, lifetime, count) in [(0, TTL, 0), (LOCK_LOST, TTL, 0), (LOCK_LOST, TTL / 2, 1), (1, TTL, 1)] {
            let mut results = LockResults::default();
            record_exit(&mut results, Some(code), lifetime);
            assert_eq!(results.violations.count, count, "{code} after {lifetime:?}");
        }
    }

    #[test]
    fn remaining_keys_and_sessions_are_reported() {
        for (remaining, passes) in [("nothing", true), ("keys", false), ("sessions", false)] {
            let result = check_leftovers(|_, field| Ok(vec![Value::Null; usize::from(field == remaining)]));
            assert_eq!(result.is_ok(), passes, "{remaining}");
        }
    }
}
