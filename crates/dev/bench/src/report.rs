//! Results of `scatter-bench compare`, and their Markdown tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use scatter_figure::with_commas;
use serde::{Deserialize, Serialize};

use crate::busiest::{self, Busiest};
use crate::cluster::System;
use crate::gap::{Failover, LeaderFault};
use crate::host::Provenance;
use crate::measure::Latency;
use crate::table::{Spread, Table, cell, rate_cell, spread};
use crate::workload::Op;

/// The entry point of requests into a system.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Route {
    /// All connections go to the leader.
    Leader,
    /// Connections are spread evenly over all nodes.
    All,
    /// All connections go to the gateway.
    Gateway,
}

impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Leader => "leader",
            Self::All => "all nodes",
            Self::Gateway => "gateway",
        })
    }
}

/// The parameters that identify a measurement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Case {
    /// Number of connections, each running a closed loop.
    pub connections: usize,
    /// The measured operation.
    pub op: Op,
    /// The measured system.
    pub system: System,
    /// The entry point of the requests.
    pub route: Route,
}

impl Case {
    fn label(&self) -> String {
        match self.system {
            System::Floor => "floor".to_owned(),
            System::Etcd | System::Scatter | System::ScatterLease => format!("{}, {}", self.system, self.route),
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} at {:3}, {:20}", self.op, self.connections, self.label())
    }
}

/// Results of one run.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Run {
    /// Round number, starting at zero.
    pub round: usize,
    /// The measured case.
    pub case: Case,
    /// Latencies and rate.
    pub latency: Latency,
    /// The user and system CPU time of all servers on the request path, in microseconds per operation.
    pub server_cpu_us: f64,
    /// CPU time of the load generator, in microseconds per operation.
    pub generator_cpu_us: f64,
    /// The busiest thread of any node. Only Scatter has one, because etcd's goroutines move between threads.
    pub busiest: Option<Busiest>,
    /// Failed attempts by kind.
    pub errors: BTreeMap<String, u64>,
}

impl fmt::Display for Run {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}: {:>7} ops/s, p50 {} ms, p99 {} ms, {:.1} µs/op (generator {:.1})",
            self.case,
            with_commas(self.latency.operations_per_second),
            milliseconds(self.latency.p50_us),
            milliseconds(self.latency.p99_us),
            self.server_cpu_us,
            self.generator_cpu_us
        )?;
        if let Some(busiest) = &self.busiest {
            write!(out, ", busiest thread {busiest}")?;
        }
        if !self.errors.is_empty() {
            write!(out, ", failures {:?}", self.errors)?;
        }
        Ok(())
    }
}

/// Memory of one process, in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemoryUsage {
    /// The system that the process belongs to.
    pub system: System,
    /// Process name.
    pub process: String,
    /// Resident set size before any load.
    pub idle_bytes: u64,
    /// Peak resident set size over all runs.
    pub peak_bytes: u64,
}

/// The complete results of a comparison.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Command, commit and hardware.
    pub facts: Provenance,
    /// All load runs.
    pub runs: Vec<Run>,
    /// Memory of each process.
    pub memory: Vec<MemoryUsage>,
    /// Failover measurements.
    pub gaps: Vec<Failover>,
}

type Metric = fn(&Run) -> f64;

const RATE: Metric = |run| run.latency.operations_per_second;
const P50: Metric = |run| run.latency.p50_us;
const P99: Metric = |run| run.latency.p99_us;

fn best(runs: &[Run], round: usize, matches: impl Fn(&Case) -> bool) -> Option<&Run> {
    runs.iter()
        .filter(|run| run.round == round && matches(&run.case))
        .max_by(|left, right| left.latency.operations_per_second.total_cmp(&right.latency.operations_per_second))
}

fn rounds_of(runs: &[Run]) -> Vec<usize> {
    let mut rounds: Vec<usize> = runs.iter().map(|run| run.round).collect();
    rounds.sort_unstable();
    rounds.dedup();
    rounds
}

/// Renders the busiest thread in each round's fastest run that satisfies `matches`.
fn busiest_cell(runs: &[Run], matches: impl Fn(&Case) -> bool) -> String {
    busiest::cell(rounds_of(runs).into_iter().filter_map(|round| best(runs, round, &matches)?.busiest.as_ref()))
}

/// Divides Scatter's `metric` by etcd's in each round, and summarises these ratios. Each ratio compares the round's
/// fastest run that satisfies `matches` with etcd's fastest run of the same load.
///
/// The fastest run is used even if `metric` is a latency, so that rate and latency always come from the same route.
fn ratio(runs: &[Run], metric: Metric, matches: impl Fn(&Case) -> bool) -> Option<Spread> {
    spread(rounds_of(runs).into_iter().filter_map(|round| {
        let scatter = best(runs, round, &matches)?;
        let etcd = best(runs, round, |case| *case == Case { system: System::Etcd, route: case.route, ..scatter.case })?;
        Some(metric(scatter) / metric(etcd))
    }))
}

impl Report {
    /// Renders the main results. The JSON output has all percentiles and processes.
    pub fn markdown(&self) -> String {
        let tables = [
            ("Median and range of all rounds", main_table(&self.runs, &self.gaps)),
            ("Ratios to etcd", ratio_table(&self.runs)),
            ("Lease reads", lease_table(&self.runs)),
            ("Every case", case_table(&self.runs)),
            ("Every round", round_table(&self.runs)),
            ("Failover", gap_table(&self.gaps)),
            ("Resident memory", memory_table(&self.memory)),
        ];
        let tables = tables.into_iter().filter(|(_, table)| !table.is_empty());
        self.facts.markdown() + &tables.map(|(title, table)| format!("\n### {title}\n\n{table}")).collect::<String>()
    }
}

/// Renders runs in which Scatter was measured only through its gateway.
pub(crate) fn gateway_markdown(runs: &[Run]) -> String {
    let tables = [
        ("Gateway against etcd's best route", gateway_table(runs)),
        ("Every route", case_table(runs)),
        ("Every round", round_table(runs)),
    ];
    tables.map(|(title, table)| format!("\n### {title}\n\n{table}")).concat()
}

/// Renders the rate, p99 and CPU time of each system's fastest route.
fn gateway_table(runs: &[Run]) -> String {
    type Format = fn(Option<Spread>) -> String;
    let rows: [(&str, Metric, Format); 3] = [
        ("per second", RATE, rate_cell),
        ("p99, ms", |run| P99(run) / 1e3, cell),
        ("server CPU, µs", |run| run.server_cpu_us, rate_cell),
    ];
    let mut table = Table::new(&["", "Scatter", "etcd", "Ratio"]);
    for (connections, op) in loads(runs, System::Scatter) {
        let of =
            |system: System| move |case: &Case| (case.system, case.connections, case.op) == (system, connections, op);
        for (name, metric, format) in rows {
            let [scatter, etcd] = [System::Scatter, System::Etcd].map(|system| {
                let fastest = rounds_of(runs).into_iter().filter_map(|round| best(runs, round, of(system)));
                format(spread(fastest.map(metric)))
            });
            table.row([format!("{op} {name}"), scatter, etcd, cell(ratio(runs, metric, of(System::Scatter)))]);
        }
        let busiest = busiest_cell(runs, of(System::Scatter));
        table.row([format!("{op} busiest node thread, µs"), busiest, String::new(), String::new()]);
    }
    table.text()
}

/// Returns the pairs of connection count and operation with which `system` was measured.
fn loads(runs: &[Run], system: System) -> BTreeSet<(usize, Op)> {
    runs.iter().filter(|run| run.case.system == system).map(|run| (run.case.connections, run.case.op)).collect()
}

/// Renders the rates of each system's fastest route without a gateway, and the failover gaps.
fn main_table(runs: &[Run], gaps: &[Failover]) -> String {
    const SYSTEMS: [System; 2] = [System::Scatter, System::Etcd];
    let mut table = Table::new(&["", "Scatter", "etcd", "Ratio"]);
    for (connections, op) in loads(runs, System::Scatter) {
        let direct = |system: System| {
            move |case: &Case| {
                (case.system, case.connections, case.op) == (system, connections, op) && case.route != Route::Gateway
            }
        };
        let [scatter, etcd] = SYSTEMS.map(|system| {
            let fastest = rounds_of(runs).into_iter().filter_map(|round| best(runs, round, direct(system)));
            rate_cell(spread(fastest.map(RATE)))
        });
        let name = if op == Op::Put { "Writes" } else { "Linearizable reads" };
        let ratio = cell(ratio(runs, RATE, direct(System::Scatter)));
        table.row([format!("{name}/s, {connections} in flight"), scatter, etcd, ratio]);
        let busiest = busiest_cell(runs, direct(System::Scatter));
        table.row([format!("Busiest node thread, µs per {op}"), busiest, String::new(), String::new()]);
    }
    for loss in BTreeSet::from_iter(gaps.iter().map(|gap| gap.loss)) {
        let [scatter, etcd] = SYSTEMS.map(|system| {
            cell(spread(gaps.iter().filter(|gap| (gap.system, gap.loss) == (system, loss)).map(|gap| gap.seconds)))
        });
        let name = if loss == LeaderFault::Kill { "killed" } else { "frozen" };
        table.row([format!("Failover, {name} leader, s"), scatter, etcd, String::new()]);
    }
    table.text_unless_empty()
}

fn round_table(runs: &[Run]) -> String {
    let mut table =
        Table::new(&["round", "connections", "operation", "system", "ops/s", busiest::COLUMN, "generator CPU µs/op"]);
    for run @ Run { round, case, generator_cpu_us, .. } in runs {
        table.row([
            (round + 1).to_string(),
            case.connections.to_string(),
            case.op.to_string(),
            case.label(),
            with_commas(RATE(run)),
            busiest::cell(&run.busiest),
            format!("{generator_cpu_us:.1}"),
        ]);
    }
    table.text_unless_empty()
}

fn ratio_table(runs: &[Run]) -> String {
    let mut table = Table::new(&["connections", "operation", "metric", "direct", "through a gateway"]);
    for (connections, op) in loads(runs, System::Scatter) {
        let metrics: &[_] = if connections == 1 { &[("p50", P50)] } else { &[("ops/s", RATE), ("p99", P99)] };
        for &(name, metric) in metrics {
            let [direct, gateway] = [false, true].map(|via_gateway| {
                cell(ratio(runs, metric, |case| {
                    (case.system, case.connections, case.op) == (System::Scatter, connections, op)
                        && (case.route == Route::Gateway) == via_gateway
                }))
            });
            table.row([connections.to_string(), op.to_string(), name.to_owned(), direct, gateway]);
        }
    }
    table.text_unless_empty()
}

fn lease_table(runs: &[Run]) -> String {
    let mut table = Table::new(&["connections", "GET/s, ratio to etcd"]);
    for (connections, _) in loads(runs, System::ScatterLease) {
        let ratio = ratio(runs, RATE, |case| (case.system, case.connections) == (System::ScatterLease, connections));
        table.row([connections.to_string(), cell(ratio)]);
    }
    table.text_unless_empty()
}

fn case_table(runs: &[Run]) -> String {
    let mut cases: BTreeMap<Case, Vec<&Run>> = BTreeMap::new();
    for run in runs {
        cases.entry(run.case).or_default().push(run);
    }
    let mut table = Table::new(&[
        "connections",
        "operation",
        "system",
        "ops/s",
        "p50 ms",
        "p99 ms",
        "server CPU µs/op",
        busiest::COLUMN,
        "failed",
    ]);
    for (case, runs) in cases {
        let median = |metric: Metric| spread(runs.iter().copied().map(metric)).map_or(0.0, |values| values.median);
        table.row([
            case.connections.to_string(),
            case.op.to_string(),
            case.label(),
            rate_cell(spread(runs.iter().copied().map(RATE))),
            milliseconds(median(P50)),
            milliseconds(median(P99)),
            format!("{:.1}", median(|run| run.server_cpu_us)),
            busiest::cell(runs.iter().flat_map(|run| &run.busiest)),
            runs.iter().flat_map(|run| run.errors.values()).sum::<u64>().to_string(),
        ]);
    }
    table.text_unless_empty()
}

/// Renders the failover gaps as a Markdown table.
fn gap_table(trials: &[Failover]) -> String {
    let mut groups: BTreeMap<(System, LeaderFault), Vec<&Failover>> = BTreeMap::new();
    for trial in trials {
        groups.entry((trial.system, trial.loss)).or_default().push(trial);
    }
    let mut table = Table::new(&["system", "leader", "seconds without a write", "resumed"]);
    for ((system, loss), trials) in groups {
        let resumed = trials.iter().filter(|trial| trial.resumed).count();
        table.row([
            system.to_string(),
            match loss {
                LeaderFault::Kill => "killed (SIGKILL)".to_owned(),
                LeaderFault::Stop => "stopped (SIGSTOP)".to_owned(),
            },
            cell(spread(trials.iter().map(|trial| trial.seconds))),
            format!("{resumed} of {}", trials.len()),
        ]);
    }
    table.text_unless_empty()
}

/// Renders the highest memory usage of each kind of process.
fn memory_table(usages: &[MemoryUsage]) -> String {
    let mut highest: BTreeMap<_, [u64; 2]> = BTreeMap::new();
    for usage in usages.iter().filter(|usage| matches!(usage.system, System::Etcd | System::Scatter)) {
        let role = if usage.process == "gateway" { "gateway" } else { "node" };
        let [idle, peak] = highest.entry((usage.system, role)).or_default();
        (*idle, *peak) = (usage.idle_bytes.max(*idle), usage.peak_bytes.max(*peak));
    }
    let mut table = Table::new(&["largest process", "idle MiB", "peak MiB"]);
    for ((system, role), bytes) in highest {
        let [idle, peak] = bytes.map(|bytes| format!("{:.0}", bytes as f64 / f64::from(1 << 20)));
        table.row([format!("{system} {role}"), idle, peak]);
    }
    table.text_unless_empty()
}

pub(crate) fn milliseconds(micros: f64) -> String {
    let millis = micros / 1e3;
    if millis < 10.0 { format!("{millis:.2}") } else { format!("{millis:.1}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(round: usize, system: System, route: Route, op: Op, connections: usize, rate: f64) -> Run {
        let latency = Latency {
            operations: 1_000,
            operations_per_second: rate,
            p50_us: 1e6 / rate,
            p90_us: 2e6 / rate,
            p99_us: 3e6 / rate,
            p999_us: 4e6 / rate,
            max_us: 5e6 / rate,
        };
        let case = Case { connections, op, system, route };
        let busiest = (system == System::Scatter).then(|| Busiest { name: "consensus".into(), cpu_us: 1e5 / rate });
        let errors = BTreeMap::new();
        Run { round, case, latency, server_cpu_us: 2e5 / rate, generator_cpu_us: 4.0, busiest, errors }
    }

    #[test]
    fn ratios_compare_the_fastest_routes_within_a_round() {
        let mut runs = Vec::new();
        // The host's speed halves in each round, but Scatter stays five times as fast as etcd.
        for (round, speed) in [(0, 1.0), (1, 0.5), (2, 0.25)] {
            runs.push(run(round, System::Etcd, Route::Leader, Op::Put, 64, 10_000.0 * speed));
            runs.push(run(round, System::Etcd, Route::All, Op::Put, 64, 7_000.0 * speed));
            runs.push(run(round, System::Scatter, Route::Leader, Op::Put, 64, 50_000.0 * speed));
            runs.push(run(round, System::Scatter, Route::All, Op::Put, 64, 20_000.0 * speed));
            runs.push(run(round, System::Scatter, Route::Gateway, Op::Put, 64, 29_000.0 * speed));
        }
        let gap = |seconds| Failover { system: System::Etcd, loss: LeaderFault::Kill, seconds, resumed: true };
        let table = main_table(&runs, &[1.0, 6.0, 2.0].map(gap));
        assert!(table.contains("| 25,000 (12,500–50,000) | 5,000 (2,500–10,000) | 5.00 (5.00–5.00) |"), "{table}");
        assert!(table.contains("| Busiest node thread, µs per PUT | 4.0 (`consensus`) |"), "{table}");
        assert!(case_table(&runs).contains("| 8.0 | 4.0 (`consensus`) | 0 |"));
        assert!(table.contains("killed leader, s | – | 2.00 (1.00–6.00) |"), "{table}");
        let table = ratio_table(&runs);
        assert!(table.contains("| 64 | PUT | ops/s | 5.00 (5.00–5.00) | 2.90 (2.90–2.90) |"), "{table}");
        assert!(table.contains("| 64 | PUT | p99 | 0.20 (0.20–0.20) |"), "{table}");
    }

    #[test]
    fn the_gateway_is_compared_with_the_fastest_route_of_etcd() {
        let table = gateway_table(&[
            run(0, System::Etcd, Route::Leader, Op::Get, 64, 500.0),
            run(0, System::Etcd, Route::All, Op::Get, 64, 1_000.0),
            run(0, System::Scatter, Route::Gateway, Op::Get, 64, 2_000.0),
        ]);
        for row in [
            "| GET per second | 2,000 (2,000–2,000) | 1,000 (1,000–1,000) | 2.00 (2.00–2.00) |",
            "| GET p99, ms | 1.50 (1.50–1.50) | 3.00 (3.00–3.00) | 0.50 (0.50–0.50) |",
            "| GET server CPU, µs | 100 (100–100) | 200 (200–200) | 0.50 (0.50–0.50) |",
            "| GET busiest node thread, µs | 50.0 (`consensus`) |",
        ] {
            assert!(table.contains(row), "{table}");
        }
    }

    #[test]
    fn ratio_needs_both_systems() {
        let runs = [run(0, System::Scatter, Route::Leader, Op::Get, 64, 1.0)];
        assert!(ratio_table(&runs).contains("| ops/s | – | – |"));
        assert!(ratio_table(&[]).is_empty());
    }

    #[test]
    fn lease_reads_are_reported_separately() {
        let runs = [
            run(0, System::Etcd, Route::Leader, Op::Get, 64, 20_000.0),
            run(0, System::Etcd, Route::All, Op::Get, 64, 10_000.0),
            run(0, System::Scatter, Route::Leader, Op::Get, 64, 40_000.0),
            run(0, System::ScatterLease, Route::Leader, Op::Get, 64, 100_000.0),
            run(0, System::Floor, Route::Leader, Op::Get, 64, 200_000.0),
            run(0, System::Scatter, Route::Leader, Op::Put, 64, 1.0),
        ];
        assert!(ratio_table(&runs).contains("| GET | ops/s | 2.00 (2.00–2.00) |"));
        assert!(lease_table(&runs).ends_with("--- |\n| 64 | 5.00 (5.00–5.00) |\n"));
        assert!(lease_table(&runs[4..]).is_empty());
    }

    #[test]
    fn tables_have_as_many_cells_as_columns() {
        let mut odd = run(0, System::Etcd, Route::All, Op::Put, 64, 12_345.6);
        odd.errors.insert("deadline".into(), 3);
        let trial = |loss, seconds| Failover { system: System::Etcd, loss, seconds, resumed: true };
        let tables = [
            case_table(&[odd, run(0, System::Floor, Route::Leader, Op::Get, 1, 100.0)]),
            ratio_table(&[run(0, System::Scatter, Route::All, Op::Put, 64, 1.0)]),
            gap_table(&[trial(LeaderFault::Kill, 1.25), trial(LeaderFault::Kill, 0.75), trial(LeaderFault::Stop, 9.0)]),
            memory_table(&[MemoryUsage {
                system: System::Scatter,
                process: "node-1".into(),
                idle_bytes: 30 << 20,
                peak_bytes: 90 << 20,
            }]),
        ];
        for table in &tables {
            let widths: Vec<usize> = table.lines().map(|line| line.matches('|').count()).collect();
            assert!(widths.len() > 2 && widths.iter().all(|width| *width == widths[0]), "{table}");
        }
        assert!(tables[0].contains("| 64 | PUT | etcd, all nodes | 12,346 (12,346–12,346) | 0.08 |"));
        assert!(tables[0].contains("| 3 |\n"));
        assert!(tables[2].contains("| etcd | killed (SIGKILL) | 1.00 (0.75–1.25) | 2 of 2 |"));
        assert!(tables[3].contains("| scatter node | 30 | 90 |"));
    }

    #[test]
    fn latencies_have_three_digits() {
        assert_eq!(milliseconds(1_234.0), "1.23");
        assert_eq!(milliseconds(22_500.0), "22.5");
    }
}
