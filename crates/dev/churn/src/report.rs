//! Decides whether a run passed, and renders its results as text and JSON.

use crate::admin_ops::Tally;
use crate::client::TIMEOUT_MS;
use crate::coordination::CoordinationResults;
use crate::fleet::Counts;
use crate::histories::CheckResults;
use crate::options::{Options, Replace};
use crate::timeline::{self, Mark, Statistics};
use crate::txn::TxnResults;
use serde_json::{Value, json};

/// Minimum number of successful operations per second. A run with fewer has tested too little to be conclusive.
const MIN_RATE: f64 = 10.0;
/// Minimum percentage of successful operations. A run with a lower percentage has tested too little to be conclusive.
const MIN_PERCENT: f64 = 50.0;

/// All results of a run.
#[derive(Clone, Debug)]
pub(crate) struct Results {
    pub stats: Statistics,
    /// Duration of the churn.
    pub seconds: f64,
    pub nodes: Counts,
    pub admin_ops: Tally,
    pub checks: CheckResults,
    /// Descriptions of unexpected replies.
    pub unexpected: Vec<String>,
    /// Seconds from the end of the churn until the ring was stable. If the ring did not become stable in time, the
    /// error describes why.
    pub stable_after: Result<f64, String>,
    /// Number of keys that could not be read at the end.
    pub unread: u64,
    /// The gateway's reads that a follower served.
    pub member_reads: u64,
    /// `None` if transactions are disabled.
    pub transactions: Option<TxnResults>,
    pub coordination: CoordinationResults,
}

impl Results {
    /// Returns the reasons why the run failed. The list is empty if the run passed.
    pub(crate) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        let mut fail = |failed: bool, why: String| failures.extend(failed.then_some(why));
        let (checks, nodes) = (&self.checks, &self.nodes);
        fail(checks.violated > 0, format!("{} histories are not linearizable", checks.violated));
        fail(self.unread > 0, format!("{} keys are unreadable", self.unread));
        fail(!nodes.ended.is_empty(), format!("{} processes exited unexpectedly", nodes.ended.len()));
        fail(!self.unexpected.is_empty(), format!("{} replies were unexpected", self.unexpected.len()));
        if let Err(instability) = &self.stable_after {
            fail(true, format!("the ring did not become stable: {instability}"));
        }
        fail(nodes.kills == 0, "no node was killed, so the run is inconclusive".into());
        let rate = self.stats.answered() as f64 / self.seconds.max(0.001);
        let little = rate < MIN_RATE || self.stats.percent() < MIN_PERCENT;
        fail(little, format!("too few operations succeeded for a conclusive run: {rate:.0} per second"));
        failures.extend(self.transactions.iter().flat_map(TxnResults::failures));
        failures.extend(self.coordination.failures());
        failures
    }

    /// Returns the full reports of violations, process exits and unexpected replies.
    pub(crate) fn details(&self) -> impl Iterator<Item = &String> {
        let workloads = self.transactions.iter().flat_map(TxnResults::details).chain(self.coordination.details());
        self.checks.violations.iter().chain(workloads).chain(&self.nodes.ended).chain(&self.unexpected)
    }
}

/// Returns the maximum, or 0 if `values` is empty.
fn longest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

/// Describes how long the replacement of dead voters took.
fn replaced(nodes: &Counts) -> String {
    let replaced = &nodes.dead_voters.replaced;
    format!(
        "{}, after a median of {:.0} s and at most {:.0} s; {} not replaced",
        replaced.len(),
        median(replaced),
        longest(replaced),
        nodes.dead_voters.open().count()
    )
}

fn milliseconds(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1e3)
}

/// Returns the median, or 0 if `values` is empty.
fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(0.0)
}

const fn replaced_by(replace: Replace) -> &'static str {
    match replace {
        Replace::ByPolicy => "the nodes' policies",
        Replace::ByHand => "admin operations",
    }
}

/// Renders the results as a plain-text table.
pub(crate) fn table(options: &Options, results: &Results) -> String {
    kill_rows(options, results) + &workload_rows(results)
}

/// Returns one row of the table.
pub(crate) fn line(name: &str, text: &str) -> String {
    format!("{name:<28} {text}\n")
}

fn kill_rows(options: &Options, results: &Results) -> String {
    let nodes = &results.nodes;
    let mut rows = String::new();
    let mut row = |name: &str, text: String| rows.push_str(&line(name, &text));
    row(
        "run",
        format!(
            "{:.0} s, {} nodes, groups of {}, median lifetime {:.0} s ({}), \
             dead members replaced by {} after {:.1} s",
            results.seconds,
            options.nodes,
            options.group_size,
            options.median_lifetime.as_secs_f64(),
            options.lifetimes.name(),
            replaced_by(options.replace),
            options.replace_dead_after.as_secs_f64()
        ),
    );
    row(
        "nodes killed",
        format!(
            "{} ({} leaders, {} not ready, median age {:.0} s); {} new nodes started",
            nodes.kills,
            nodes.leaders,
            nodes.unready_kills,
            median(&nodes.lived),
            nodes.arrivals
        ),
    );
    row(
        "kills postponed",
        if options.mercy {
            let waited = nodes.waited.as_secs_f64();
            format!("{}, by {waited:.0} s in total", nodes.postponed)
        } else {
            "none (--mercy false): groups can lose their majority and their data".into()
        },
    );
    rows
}

/// Returns the rows that do not depend on the lifetimes of the nodes.
pub(crate) fn workload_rows(results: &Results) -> String {
    let Results { stats, nodes, checks, .. } = results;
    let mut rows = String::new();
    let mut row = |name: &str, text: String| rows.push_str(&line(name, &text));
    let answered = stats.answered();
    row("dead voters replaced", replaced(nodes));
    row("groups without a majority", format!("in {} of {} polls", nodes.polls_without_majority, nodes.polls));
    row("operations answered", format!("{answered}, {:.0} per second", answered as f64 / results.seconds.max(0.001)));
    row(
        "availability",
        format!(
            "{:.3} % of {} operations within timeouts of {} to {} ms; \
             worst {} s interval {:.1} %; {} of {} intervals fully unavailable",
            stats.percent(),
            stats.requests(),
            TIMEOUT_MS.0,
            TIMEOUT_MS.1,
            stats.bucket.as_secs(),
            stats.worst(),
            stats.unavailable_buckets(),
            stats.buckets.len()
        ),
    );
    for (name, tally) in [("reads", &stats.reads), ("writes", &stats.writes)] {
        let at = |quantile| milliseconds(tally.latency_us.value_at_quantile(quantile));
        row(
            name,
            format!(
                "{} answered, {} rejected, {} unknown; p50 {}, p99 {}, p99.9 {}, max {}",
                tally.answered,
                tally.rejected,
                tally.unknown,
                at(0.5),
                at(0.99),
                at(0.999),
                milliseconds(tally.latency_us.max())
            ),
        );
    }
    row("reads served by followers", results.member_reads.to_string());
    let operations = results.admin_ops.iter().map(|((kind, outcome), count)| format!("{kind}: {count} {outcome}"));
    row("admin operations", operations.collect::<Vec<_>>().join("; "));
    row(
        "ring stable",
        match &results.stable_after {
            Ok(seconds) => format!("{seconds:.1} s after the churn"),
            Err(instability) => format!("no: {instability}"),
        },
    );
    row(
        "histories checked",
        format!(
            "{}, with {} operations ({} of unknown outcome); {} keys unreadable at the end",
            checks.keys, checks.operations, checks.unknown, results.unread
        ),
    );
    row("violations", checks.violated.to_string());
    for (name, text) in results.transactions.iter().flat_map(TxnResults::rows).chain(results.coordination.rows()) {
        row(name, text);
    }
    rows
}

/// Returns the full results as JSON.
pub(crate) fn json(options: &Options, results: &Results) -> Value {
    let Results { stats, nodes, checks, .. } = results;
    let tally = |tally: &timeline::Tally| {
        let at = |quantile| tally.latency_us.value_at_quantile(quantile);
        json!({
            "answered": tally.answered, "refused": tally.rejected, "unheard": tally.unknown,
            "p50_us": at(0.5), "p90_us": at(0.9), "p99_us": at(0.99), "p999_us": at(0.999),
            "max_us": tally.latency_us.max(),
        })
    };
    let bucket = |(index, bucket): (usize, &timeline::Bucket)| {
        json!({
            "second": stats.seconds(index), "asked": bucket.requests, "answered": bucket.answered,
            "p50_us": bucket.p50_us,
            "p99_us": bucket.p99_us, "max_us": bucket.max_us, "nodes": bucket.nodes, "groups": bucket.groups,
        })
    };
    let mark = |(second, mark): &(f64, Mark)| {
        let what = match mark {
            Mark::Kill => "kill",
            Mark::Start => "start",
            Mark::AdminOp => "order",
        };
        json!({ "second": second, "what": what })
    };
    let order =
        |((kind, outcome), count): (&(&str, &str), &u64)| json!({ "kind": kind, "outcome": outcome, "count": count });
    json!({
        "passed": results.failures().is_empty(),
        "failures": results.failures(),
        "options": {
            "seconds": results.seconds, "median_lifetime_seconds": options.median_lifetime.as_secs_f64(),
            "lifetimes": options.lifetimes.name(), "absence_seconds": options.absence.as_secs_f64(), "nodes": options.nodes,
            "group_size": options.group_size, "groups": options.groups, "clients": options.clients,
            "txn_clients": options.txn_clients, "keys": options.keys,
            "watchers": options.watchers, "lock_holders": options.lock_holders,
            "value_bytes": options.value_bytes, "seed": options.seed, "mercy": options.mercy,
            "replaced_by": replaced_by(options.replace),
            "replace_dead_after_seconds": options.replace_dead_after.as_secs_f64(),
            "shortest_timeout_ms": TIMEOUT_MS.0, "longest_timeout_ms": TIMEOUT_MS.1,
        },
        "availability_percent": stats.percent(),
        "availability_percent_of_worst_stretch": stats.worst(),
        "looks_at_the_ring": nodes.polls, "looks_with_a_group_without_majority": nodes.polls_without_majority,
        "dead_voters_replaced_after_seconds": nodes.dead_voters.replaced,
        "dead_voters_left_for_seconds": nodes.dead_voters.open().collect::<Vec<_>>(),
        "reads": tally(&stats.reads),
        "member_reads": results.member_reads,
        "writes": tally(&stats.writes),
        "kills": nodes.kills, "kills_of_leaders": nodes.leaders, "kills_before_ready": nodes.unready_kills,
            "arrivals": nodes.arrivals,
        "kills_postponed": nodes.postponed, "postponed_seconds": nodes.waited.as_secs_f64(),
            "lived_seconds": nodes.lived,
        "ended_by_themselves": nodes.ended,
        "orders": results.admin_ops.iter().map(order).collect::<Vec<_>>(),
        "at_rest_after_seconds": results.stable_after.as_ref().ok(),
        "histories": {
            "judged": checks.keys, "operations": checks.operations, "unknown": checks.unknown,
            "violations": checks.violated, "unread": results.unread,
        },
        "transactions": results.transactions.as_ref().map(TxnResults::json),
        "coordination": results.coordination.json(),
        "details": results.details().collect::<Vec<_>>(),
        "timeline": stats.buckets.iter().enumerate().map(bucket).collect::<Vec<_>>(),
        "marks": stats.marks.iter().map(mark).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeline::{Kind, Outcome, Timeline};
    use clap::Parser;
    use std::time::{Duration, Instant};

    fn results() -> Results {
        let timeline = Timeline::new(Duration::from_secs(1));
        (0..100).for_each(|_| timeline.record(Kind::Read, Instant::now(), Outcome::Success));
        timeline.mark(Mark::Kill);
        Results {
            stats: timeline.finish(),
            seconds: 1.0,
            nodes: Counts { kills: 1, lived: vec![3.0], ..Counts::default() },
            admin_ops: Tally::from([(("split", "done"), 2)]),
            checks: CheckResults::default(),
            unexpected: Vec::new(),
            stable_after: Ok(1.0),
            unread: 0,
            member_reads: 0,
            transactions: None,
            coordination: CoordinationResults::default(),
        }
    }

    #[test]
    fn each_kind_of_problem_fails_the_run() {
        assert_eq!(results().failures(), [""; 0]);
        let bad: [fn(&mut Results); 7] = [
            |found| found.checks.violated = 1,
            |found| found.unread = 1,
            |found| found.nodes.ended.push("node-1".into()),
            |found| found.unexpected.push("418".into()),
            |found| found.stable_after = Err("group 1 has no leader".into()),
            |found| found.nodes.kills = 0,
            |found| found.seconds = 1_000.0,
        ];
        for (number, spoil) in bad.into_iter().enumerate() {
            let mut found = results();
            spoil(&mut found);
            assert_eq!(found.failures().len(), 1, "{number}");
        }
    }

    #[test]
    fn idle_transaction_clients_fail_the_run() {
        let found = Results { transactions: Some(TxnResults::default()), ..results() };
        let options = Options::parse_from(["scatter-churn"]);
        assert_eq!(json(&options, &found)["passed"], false);
        assert!(table(&options, &found).contains("0 committed"));
    }

    #[test]
    fn table_and_json_agree() {
        let options = Options::parse_from(["scatter-churn"]);
        let found = results();
        let table = table(&options, &found);
        assert!(table.contains("100.000 % of 100 operations"), "{table}");
        assert!(table.contains("2 done"), "{table}");
        let json = json(&options, &found);
        assert_eq!(json["passed"], true);
        assert_eq!(json["reads"]["answered"], 100);
        assert_eq!(json["marks"][0]["what"], "kill");
    }
}
