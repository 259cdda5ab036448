//! Summary statistics of counts, such as hops per lookup or replicas per node.

/// Mean, p99 and maximum of a set of counts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Distribution {
    pub(crate) mean: f64,
    pub(crate) p99: usize,
    pub(crate) max: usize,
}

impl Distribution {
    pub(crate) fn of(mut counts: Vec<usize>) -> Self {
        counts.sort_unstable();
        let at = |permille: usize| counts[(counts.len() - 1) * permille / 1000];
        let mean = counts.iter().sum::<usize>() as f64 / counts.len() as f64;
        Self { mean, p99: at(990), max: at(1000) }
    }
}
