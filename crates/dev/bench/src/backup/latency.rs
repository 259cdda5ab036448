//! Measures the effect of cuts, marks and backups on the latency of a steady client.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{BackupOptions, scatterctl, steps};
use crate::cluster::Programs;
use crate::error::BoxError;
use crate::measure::{Window, longest_wait, quantile};
use crate::table::{Spread, Table, spread};
use crate::{interrupt, probe, steady};

/// The gap after a cut, as a multiple of the cut's duration. A group holds writes for at most a tenth of the time.
const GAP_FACTOR: u32 = 10;
const MIN_GAP: Duration = Duration::from_millis(200);
const CUT_TIMEOUT: Duration = Duration::from_secs(30);

/// Takes `count` cuts or marks; `kind` is `cut` or `mark`. Returns a Markdown section about the pause of writes.
pub(super) fn during_pauses(
    kind: &str,
    count: u16,
    load: steady::Load,
    gateway: SocketAddr,
) -> Result<String, BoxError> {
    let (requests, (cuts, gaps)): (_, (Vec<_>, Vec<_>)) =
        steady::beside(load, gateway, || (0..count).map(|_| pause(kind, gateway)).collect())?;
    let slowest = |window: &Window| millis(longest_wait(&requests.puts, window.from, window.until));
    let mut table = Table::new(&["ms", "median", "p99", "maximum"]);
    for (name, found) in [
        (format!("slowest write during a {kind}"), spread(cuts.iter().map(slowest))),
        (format!("slowest write in an equal period without a {kind}"), spread(gaps.iter().map(slowest))),
        (format!("`POST /v1/{kind}s`"), spread(cuts.iter().map(|cut| millis(cut.until - cut.from)))),
    ] {
        let Some(Spread { median, p99, max, .. }) = found else { return Ok(String::new()) };
        table.row([name, format!("{median:.1}"), format!("{p99:.1}"), format!("{max:.1}")]);
    }
    Ok(section(&format!("The pause of writes in {count} {kind}s"), table, requests.failed))
}

/// Takes a cut or a mark, and waits. Returns the period of the request, and an equally long period in the gap after it.
fn pause(kind: &str, gateway: SocketAddr) -> Result<(Window, Window), BoxError> {
    let send = |method: &str, path: &str| match probe::send(gateway, method, path, "", CUT_TIMEOUT)? {
        (201 | 204, body) => Ok::<_, BoxError>(body),
        (status, body) => Err(format!("{method} {path}: status {status}: {}", String::from_utf8_lossy(&body)).into()),
    };
    let from = Instant::now();
    let reply = send("POST", &format!("/v1/{kind}s"))?;
    let took = from.elapsed();
    if kind == "cut" {
        let cut: serde_json::Value = serde_json::from_slice(&reply)?;
        send("DELETE", &format!("/v1/cuts/{}", cut["id"].as_str().ok_or("the cut has no ID")?))?;
    }
    let gap = MIN_GAP.max(took * GAP_FACTOR);
    let middle = Instant::now() + gap / 2;
    interrupt::sleep(gap)?;
    Ok((Window { from, until: from + took }, Window { from: middle, until: middle + took }))
}

/// Runs a whole backup and the start of a throttled one. Returns a Markdown section about the client's p99.
pub(super) fn during_backups(
    options: &BackupOptions,
    programs: &Programs,
    gateway: SocketAddr,
    dir: &Path,
) -> Result<String, BoxError> {
    let mut table = Table::new(&["command", "measured, s", "request", "p99 before, ms", "p99 during, ms", "ratio"]);
    let mut failed = 0;
    let throttled = format!("backup create --rate {}", options.rate);
    for (words, limit) in [("backup create", Duration::MAX), (&throttled, options.duration)] {
        let command = scatterctl(programs, gateway, words, &dir.join("backups"));
        let (requests, Window { from, until }) = steady::beside(options.load(), gateway, || {
            interrupt::sleep(options.duration)?;
            steps::execute(words, command, dir, limit, |_| {})
        })?;
        failed += requests.failed;
        for (op, timings) in [("GET", &requests.gets), ("PUT", &requests.puts)] {
            let before = millis(quantile(timings, from - options.duration, from, 0.99));
            let during = millis(quantile(timings, from, until, 0.99));
            table.row([
                format!("`{words}`"),
                format!("{:.1}", (until - from).as_secs_f64()),
                op.to_owned(),
                format!("{before:.2}"),
                format!("{during:.2}"),
                format!("{:.1}", during / before),
            ]);
        }
    }
    Ok(section("A steady client during a backup", table, failed))
}

/// Renders a section, and also prints it as progress.
fn section(title: &str, table: Table, failed: u64) -> String {
    let text = format!("\n### {title}\n\n{}\nFailed requests: {failed}.\n", table.text());
    eprintln!("{text}");
    text
}

fn millis(span: Duration) -> f64 {
    span.as_secs_f64() * 1e3
}
