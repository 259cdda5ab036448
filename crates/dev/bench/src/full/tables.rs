//! Renders the results of `scatter-bench full` as Markdown.

use scatter_figure::with_commas;

use super::contender::{Comparison, Contender, Distribution, Fill, Run};
use crate::error::BoxError;
use crate::process;
use crate::table::{Table, spread};
use crate::workload::Op;

fn median(values: impl IntoIterator<Item = f64>) -> Result<f64, BoxError> {
    Ok(spread(values).ok_or("no round was measured")?.median)
}

fn rate(run: &Run) -> f64 {
    run.latency.operations_per_second
}

fn p99_ms(run: &Run) -> f64 {
    run.latency.p99_us / 1e3
}

/// Returns CPU microseconds per operation. This is the mean over all runs, because compactions come in bursts.
fn cpu(runs: &[Run]) -> f64 {
    let operations: u64 = runs.iter().map(|run| run.latency.operations).sum();
    runs.iter().map(|run| run.used.cpu_seconds).sum::<f64>() * 1e6 / operations as f64
}

/// Returns the operation count of the slowest second, divided by the mean count per second.
fn slowest(seconds: &[u64]) -> f64 {
    let min = seconds.iter().min().map_or(f64::NAN, |min| *min as f64);
    min * seconds.len() as f64 / seconds.iter().sum::<u64>() as f64
}

pub(super) fn cases(compared: &[Comparison]) -> Result<String, BoxError> {
    let mut table = Table::new(&["case", "ops/s", "etcd ops/s", "ratio", "p99 ms", "etcd p99 ms", "failed"]);
    for Comparison { op, distribution, runs: [scatter, etcd] } in compared {
        table.row([
            format!("{op}, {}", if *distribution == Distribution::Uniform { "uniform" } else { "Zipf" }),
            with_commas(median(scatter.iter().map(rate))?),
            with_commas(median(etcd.iter().map(rate))?),
            format!("{:.2}", median(scatter.iter().zip(etcd).map(|(scatter, etcd)| rate(scatter) / rate(etcd)))?),
            format!("{:.2}", median(scatter.iter().map(p99_ms))?),
            format!("{:.2}", median(etcd.iter().map(p99_ms))?),
            scatter.iter().chain(etcd).map(|run| run.failures).sum::<u64>().to_string(),
        ]);
    }
    Ok(format!("\n### Rates and latencies\n\n{}", table.text()))
}

/// Describes the results of the sustained write load. That load runs long enough for the results to include the cost of
/// the compactions that it causes.
pub(super) fn steady(compared: &[Comparison], fresh: &[Run], run: &Run, pair_bytes: f64) -> Result<String, BoxError> {
    let puts = compared
        .iter()
        .find(|case| (case.op, case.distribution) == (Op::Put, Distribution::Uniform))
        .ok_or("no PUT was measured")?;
    let user_bytes = run.latency.operations as f64 * pair_bytes;
    Ok(format!(
        "\nSustained writes for {} s, with {} failed requests and {} groups at the end:\n\n\
         - {} PUT/s ({:.2} times etcd) with a p99 of {:.2} ms. The slowest second had {:.2} times the mean rate.\n\
         - A PUT costs {:.1} µs of CPU, against {:.1} µs in the fresh cluster.\n\
         - Write amplification is {:.2}, of which {:.2} is in RocksDB.\n",
        run.seconds.len(),
        run.failures,
        run.groups,
        with_commas(rate(run)),
        median(puts.runs[1].iter().map(|etcd| rate(run) / rate(etcd)))?,
        p99_ms(run),
        slowest(&run.seconds),
        cpu(std::slice::from_ref(run)),
        cpu(fresh),
        run.used.written / user_bytes,
        run.used.stored / user_bytes,
    ))
}

/// Describes how the host's speed changed between the measurements of the two systems. The arguments are the runs of
/// the nearly empty baseline cluster during each system's measurement.
pub(super) fn drift(beside_etcd: &[Run], beside_scatter: &[Run]) -> Result<String, BoxError> {
    Ok(format!(
        "- Host drift: the fresh cluster reached {} PUT/s during etcd's runs and {} during Scatter's.\n",
        with_commas(median(beside_etcd.iter().map(rate))?),
        with_commas(median(beside_scatter.iter().map(rate))?)
    ))
}

/// Returns a system's row for [`costs_table`]. The system must still be running.
pub(super) fn costs(contender: &Contender) -> Result<[String; 6], BoxError> {
    let Fill { took, seconds, used } = &contender.filled;
    let pids = contender.cluster.pids(false);
    let peaks = pids.iter().map(|pid| Ok(process::memory(*pid)?.peak)).collect::<Result<Vec<_>, BoxError>>()?;
    Ok([
        contender.cluster.system.to_string(),
        format!("{:.0}", took.as_secs_f64()),
        format!("{:.2}", slowest(seconds)),
        format!("{:.2}", used.written / contender.workload.keys as f64 / contender.pair_bytes()),
        (peaks.iter().max().unwrap_or(&0) >> 20).to_string(),
        ((process::disk_bytes(&contender.dir)? / pids.len() as u64) >> 20).to_string(),
    ])
}

pub(super) fn costs_table(rows: [[String; 6]; 2]) -> String {
    let mut table = Table::new(&[
        "system",
        "fill, s",
        "fill, slowest second/mean",
        "fill, write amplification",
        "peak memory, MiB/node",
        "final disk, MiB/node",
    ]);
    rows.into_iter().for_each(|row| table.row(row));
    format!("\n### Fill, memory and disk\n\n{}", table.text())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowest_second_is_relative_to_the_mean() {
        let mut seconds = [110; 24];
        (seconds[2], seconds[3]) = (11, 209);
        assert!((slowest(&seconds) - 0.1).abs() < 1e-9);
    }
}
