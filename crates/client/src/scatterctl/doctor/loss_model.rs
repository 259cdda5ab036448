//! Estimates the time until a group loses its majority. `scatter-churn` includes this file for its safe lifetimes.

/// A cluster is safe if a lost majority is expected at most once in this time.
pub(super) const YEAR_SECONDS: f64 = 365.0 * 86_400.0;

/// A cluster whose nodes depart independently, at a constant rate.
#[derive(Clone, Copy)]
pub(super) struct Model {
    pub nodes: usize,
    pub departures_per_node_second: f64,
    pub repair_seconds: f64,
}

impl Model {
    /// Returns the expected time until one of `sets` distinct sets of `size` voters loses its majority.
    pub(super) fn seconds_to_loss(self, size: usize, sets: usize) -> f64 {
        let (rate, nodes, fatal) = (self.departures_per_node_second, self.nodes.max(size), size.div_ceil(2));
        let fatal_sets = (sets as f64 * choose(size, fatal)).min(choose(nodes, fatal));
        // One node of a fatal set departs, and the others follow within the repair time.
        let follows = -(-rate * self.repair_seconds).exp_m1();
        let losses = fatal_sets * fatal as f64 * rate * follows.powf(fatal as f64 - 1.0);
        // Even without repairs, the departures take time.
        losses.recip().max(fatal as f64 / (nodes as f64 * rate))
    }
}

fn choose(from: usize, count: usize) -> f64 {
    (0..count).map(|index| (from - index) as f64 / (index + 1) as f64).product()
}
