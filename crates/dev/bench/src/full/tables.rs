//! What was measured of full stores, as Markdown.

use std::fmt::Write as _;

use super::contender::{Contender, Fill, Run, THREADS};
use super::{Choice, Compared};
use crate::report::spread;
use crate::scans::Failure;
use crate::workload::Op;
use crate::{groups, process};

/// Into how many stretches a long run is parted.
const STRETCHES: usize = 12;

impl Compared {
    fn name(&self) -> String {
        format!("{}, {}", self.op, if self.choice == Choice::Even { "evenly" } else { "Zipf" })
    }

    /// The median of the rounds' ratios to etcd.
    fn ratio(&self, figure: fn(&Run) -> f64) -> Result<f64, Failure> {
        let [own, peer] = &self.runs;
        Ok(spread(own.iter().zip(peer).map(|(own, peer)| figure(own) / figure(peer))).ok_or("no round")?.median)
    }
}

/// Microseconds for an operation, over all runs: compactions come in bursts.
fn micros(runs: &[Run], seconds: impl Fn(&Run) -> f64) -> f64 {
    let operations: u64 = runs.iter().map(|run| run.latency.operations).sum();
    runs.iter().map(seconds).sum::<f64>() * 1e6 / operations as f64
}

fn cpu(runs: &[Run]) -> f64 {
    micros(runs, |run| run.used.cpu_seconds)
}

/// The slowest second beside the mean.
fn slowest(seconds: &[u64]) -> f64 {
    let least = seconds.iter().min().map_or(f64::NAN, |least| *least as f64);
    least * seconds.len() as f64 / seconds.iter().sum::<u64>() as f64
}

/// The mean of each stretch of these seconds, and how long a stretch is.
fn stretches(seconds: &[u64]) -> String {
    let stretch = seconds.len().div_ceil(STRETCHES).max(1);
    let means = seconds.chunks(stretch).map(|seconds| (seconds.iter().sum::<u64>() / seconds.len() as u64).to_string());
    format!("in stretches of {stretch} s: {}", means.collect::<Vec<_>>().join(", "))
}

/// Bytes that went to the disk for each of users' data: in all, and those of the data store.
fn amplification(run: &Run, pair_bytes: f64) -> (f64, f64) {
    let bytes = run.latency.operations as f64 * pair_bytes;
    (run.used.written / bytes, run.used.stored / bytes)
}

pub(super) fn bars(compared: &[Compared], fresh: &[Run], steady: &Run, full: &Contender) -> Result<String, Failure> {
    let mut text = "\n| what | bar | measured | met |\n| --- | --- | --- | --- |\n".to_owned();
    let mut row = |what: &str, is_least: bool, bar: f64, found: f64| {
        let (sign, is_met) = if is_least { ('≥', found >= bar) } else { ('≤', found <= bar) };
        writeln!(
            text,
            "| {what} | {sign} {} | {found:.2} | {} |",
            (bar * 100.0).round() / 100.0,
            if is_met { "yes" } else { "**no**" }
        )
    };
    for case in compared {
        let (name, bar) = (case.name(), if case.op == Op::Put { 3.0 } else { 4.0 });
        row(&format!("{name}: ops/s, ratio to etcd"), true, bar, case.ratio(|run| run.latency.operations_per_second)?)?;
        row(&format!("{name}: p99, ratio to etcd"), false, 0.6, case.ratio(|run| run.latency.p99_us)?)?;
    }
    // Short runs may fall between compactions; this one has its share of them.
    let even = compared.iter().find(|case| (case.op, case.choice) == (Op::Put, Choice::Even)).ok_or("no PUTs")?;
    let to_etcd = |figure: fn(&Run) -> f64| {
        spread(even.runs[1].iter().map(|peer| figure(steady) / figure(peer))).ok_or("no round")
    };
    row(
        "steady overwriting: ops/s, ratio to etcd",
        true,
        3.0,
        to_etcd(|run| run.latency.operations_per_second)?.median,
    )?;
    row("steady overwriting: p99, ratio to etcd", false, 0.6, to_etcd(|run| run.latency.p99_us)?.median)?;
    row("steady overwriting: CPU, ratio to a fresh store", false, 1.3, cpu(std::slice::from_ref(steady)) / cpu(fresh))?;
    row(
        "steady overwriting: bytes to disk for each of users' data",
        false,
        5.0,
        amplification(steady, full.pair_bytes()).0,
    )?;
    row("steady overwriting: the slowest second, ratio to the mean", true, 1.0 / 3.0, slowest(&steady.seconds))?;
    row("the fill: the slowest second, ratio to the mean", true, 1.0 / 3.0, slowest(&full.filled.seconds))?;
    Ok(text)
}

pub(super) fn cases(compared: &[Compared], fresh: &[Run]) -> Result<String, Failure> {
    let mut text =
        "\n| case | system | ops/s (min – max) | slowest second | p50 ms | p99 ms | server CPU µs/op | failures |\n"
            .to_owned();
    text += "| --- | --- | --- | --- | --- | --- | --- | --- |\n";
    let both = compared
        .iter()
        .flat_map(|case| [(case.name(), "scatter", &case.runs[0][..]), (case.name(), "etcd", &case.runs[1])]);
    for (name, system, runs) in both.chain([("PUT, evenly".to_owned(), "scatter, fresh", fresh)]) {
        let of = |figure: fn(&Run) -> f64| spread(runs.iter().map(figure)).ok_or("no round");
        let rate = of(|run| run.latency.operations_per_second)?;
        let (p50, p99) = (of(|run| run.latency.p50_us)?.median / 1e3, of(|run| run.latency.p99_us)?.median / 1e3);
        let least = runs.iter().flat_map(|run| &run.seconds).min().map_or_else(String::new, u64::to_string);
        let failures: u64 = runs.iter().map(|run| run.failures).sum();
        writeln!(
            text,
            "| {name} | {system} | {:.0} ({:.0} – {:.0}) | {least} | {p50:.2} | {p99:.2} | {:.1} | {failures} |",
            rate.median,
            rate.min,
            rate.max,
            cpu(runs)
        )?;
    }
    Ok(text)
}

pub(super) fn steady(run: &Run, pair_bytes: f64) -> Result<String, Failure> {
    let (all, store) = amplification(run, pair_bytes);
    Ok(format!(
        "\nSteady overwriting, {} s: {:.0} PUT/s, p99 {:.2} ms, {:.1} µs of CPU each, {} failures; groups at the end: {}. PUT/s {}.\n\
         For each byte of users' data a node writes {all:.2}: {store:.2} for the data store, {:.2} for the log.\n",
        run.seconds.len(),
        run.latency.operations_per_second,
        run.latency.p99_us / 1e3,
        cpu(std::slice::from_ref(run)),
        run.failures,
        run.groups,
        stretches(&run.seconds),
        all - store,
    ))
}

/// The processor time of a PUT, by the threads that took it.
pub(super) fn threads(compared: &[Compared], fresh: &[Run], steady: &Run) -> Result<String, Failure> {
    let works = THREADS.map(|(_, work)| work).join(" | ");
    let mut text = format!("\n| µs of three nodes | {works} | HTTP and the rest |\n");
    writeln!(text, "| --- |{}", " ---: |".repeat(THREADS.len() + 1))?;
    let full = compared.iter().filter(|case| case.op == Op::Put).map(|case| (case.name(), &case.runs[0][..]));
    let others = [("PUT, steady", std::slice::from_ref(steady)), ("PUT, fresh store", fresh)];
    for (name, runs) in full.chain(others.map(|(name, runs)| (name.to_owned(), runs))) {
        let parts: [f64; THREADS.len()] = std::array::from_fn(|nth| micros(runs, |run| run.used.thread_seconds[nth]));
        let rest = cpu(runs) - parts.iter().sum::<f64>();
        writeln!(text, "| {name} | {} | {rest:.1} |", parts.map(|part| format!("{part:.1}")).join(" | "))?;
    }
    Ok(text)
}

/// How much the machine's speed has changed between two systems' times.
pub(super) fn drift(beside_peer: &[Run], beside_own: &[Run]) -> Result<String, Failure> {
    let rate = |runs: &[Run]| spread(runs.iter().map(|run| run.latency.operations_per_second)).ok_or("no round");
    Ok(format!(
        "- One system after the other: the fresh store made {:.0} PUT/s in etcd's time, {:.0} in Scatter's.\n",
        rate(beside_peer)?.median,
        rate(beside_own)?.median
    ))
}

/// How the rate of a fill went.
pub(super) fn filling(fill: &Fill) -> String {
    format!("\nScatter's fill, keys/s {}.\n", stretches(&fill.seconds))
}

/// The head of the table whose rows [`costs`] makes.
pub(super) const COSTS: &str = "\n| system | filled in s | slowest second, ratio to the mean | at rest after s | CPU µs/key | bytes written per byte | most resident MiB of a node | MiB on a node's disk at the end |\n\
    | --- | --- | --- | --- | --- | --- | --- | --- |\n";

pub(super) fn costs(contender: &Contender) -> Result<String, Failure> {
    let (Fill { took, seconds, settling, used }, keys) = (&contender.filled, contender.workload.keys as f64);
    let pids = contender.cluster.pids(false);
    let peaks = pids.iter().map(|pid| Ok(process::memory(*pid)?.peak)).collect::<Result<Vec<_>, Failure>>()?;
    Ok(format!(
        "| {} | {:.0} | {:.2} | {:.0} | {:.1} | {:.2} | {} | {} |\n",
        contender.cluster.system,
        took.as_secs_f64(),
        slowest(seconds),
        settling.as_secs_f64(),
        used.cpu_seconds * 1e6 / keys,
        used.written / keys / contender.pair_bytes(),
        peaks.iter().max().unwrap_or(&0) >> 20,
        (groups::disk_bytes(&contender.folder)? / pids.len() as u64) >> 20,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stretch_hides_the_slowest_second() {
        let mut seconds = [110; 24];
        (seconds[2], seconds[3]) = (11, 209);
        assert!((slowest(&seconds) - 0.1).abs() < 1e-9);
        assert_eq!(stretches(&seconds), format!("in stretches of 2 s: {}", ["110"; 12].join(", ")));
    }
}
