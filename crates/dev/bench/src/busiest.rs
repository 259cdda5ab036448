//! Finds the thread that would limit a cluster's rate on hosts with many cores.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use crate::process::{self, Thread};
use crate::table::spread;

/// The heading of a column of [`cell`]s.
pub(crate) const COLUMN: &str = "busiest thread, µs/op";

/// The start of the names of a node's Tokio workers.
const WORKER_PREFIX: &str = "tokio-";

/// The thread that used the most CPU time on any node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Busiest {
    /// The thread's name.
    pub name: String,
    /// The thread's CPU time, in microseconds per operation of the whole cluster.
    pub cpu_us: f64,
}

impl fmt::Display for Busiest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:.1} (`{}`)", self.cpu_us, self.name)
    }
}

/// The threads of each node, with their CPU times.
pub(crate) struct ThreadTimes(Vec<Vec<Thread>>);

impl ThreadTimes {
    pub(crate) fn read(nodes: &[u32]) -> io::Result<Self> {
        nodes.iter().map(|pid| process::threads(*pid)).collect::<io::Result<_>>().map(Self)
    }

    /// Subtracts the times of an earlier reading.
    pub(crate) fn since(mut self, earlier: &Self) -> Self {
        let before = BTreeMap::from_iter(earlier.0.iter().flatten().map(|thread| (thread.id, thread.time)));
        for thread in self.0.iter_mut().flatten() {
            thread.time = thread.time.saturating_sub(before.get(&thread.id).copied().unwrap_or_default());
        }
        self
    }

    pub(crate) fn busiest(&self, operations: u64) -> Option<Busiest> {
        let thread = self.0.iter().flatten().max_by_key(|thread| thread.time)?;
        Some(Busiest { name: thread.name.clone(), cpu_us: micros_each(thread.time, operations) })
    }

    /// Returns the total time of a node's Tokio workers, for the node where it is highest.
    pub(crate) fn workers(&self) -> Duration {
        let total = |node: &Vec<Thread>| {
            node.iter().filter(|thread| thread.name.starts_with(WORKER_PREFIX)).map(|thread| thread.time).sum()
        };
        self.0.iter().map(total).max().unwrap_or_default()
    }
}

/// Returns the microseconds of `time` per operation.
pub(crate) fn micros_each(time: Duration, operations: u64) -> f64 {
    time.as_secs_f64() * 1e6 / operations.max(1) as f64
}

/// Formats the median time and the most frequent name of several runs, or a dash if there are none.
pub(crate) fn cell<'a>(runs: impl IntoIterator<Item = &'a Busiest>) -> String {
    let runs = Vec::from_iter(runs);
    let usual = runs.iter().max_by_key(|run| runs.iter().filter(|other| other.name == run.name).count());
    match usual.zip(spread(runs.iter().map(|run| run.cpu_us))) {
        Some((usual, times)) => Busiest { name: usual.name.clone(), cpu_us: times.median }.to_string(),
        None => "–".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_between_two_readings_counts() {
        let thread = |id, name: &str, millis| Thread { id, name: name.to_owned(), time: Duration::from_millis(millis) };
        let before = ThreadTimes(vec![vec![thread(1, "apply", 900)], vec![thread(4, "consensus", 100)]]);
        let used = ThreadTimes(vec![
            vec![thread(1, "apply", 920), thread(2, "tokio-rt-worker", 30), thread(3, "tokio-rt-worker", 40)],
            vec![thread(4, "consensus", 150), thread(5, "tokio-rt-worker", 45)],
        ])
        .since(&before);
        assert_eq!(cell(&used.busiest(10_000)), "5.0 (`consensus`)");
        assert_eq!(used.workers(), Duration::from_millis(70));
        assert_eq!(cell(&ThreadTimes(Vec::new()).busiest(1)), "–");
    }

    #[test]
    fn a_cell_has_the_median_time_and_the_usual_name() {
        let runs = [("apply", 9.0), ("apply", 1.0), ("consensus", 2.0)];
        assert_eq!(cell(&runs.map(|(name, cpu_us)| Busiest { name: name.to_owned(), cpu_us })), "2.0 (`apply`)");
    }
}
