//! Estimates the time until a group loses its majority. `scatter-churn` includes this file for its safe lifetimes.

/// A cluster is safe if a lost majority is expected at most once in this time.
pub(super) const YEAR_SECONDS: f64 = 365.0 * 86_400.0;

/// Demotions leave at least this many voters, even if `policy.min_size` is lower.
pub(super) const FEWEST_VOTERS: usize = 3;

/// A cluster whose nodes depart independently, at a constant rate.
#[derive(Clone, Copy)]
pub(super) struct Model {
    pub nodes: usize,
    pub departures_per_node_second: f64,
    /// The time from a departure until its groups act on it.
    pub wait_seconds: f64,
    /// The rest of a repair.
    pub copy_seconds: f64,
    /// The number of voters that demotions leave in a group, or `None` if dead voters keep their votes.
    pub demotes_to: Option<usize>,
}

impl Model {
    /// Returns the expected time until one of `sets` distinct sets of `size` voters loses its majority.
    pub(super) fn seconds_to_loss(self, size: usize, sets: usize) -> f64 {
        let (rate, nodes) = (self.departures_per_node_second, self.nodes.max(size));
        let fewest_voters = self.demotes_to.map_or(size, |fewest| fewest.min(size));
        let departs_within = |seconds: f64| -(-rate * seconds).exp_m1();
        let in_wait = departs_within(self.wait_seconds);
        let in_copy = departs_within(self.wait_seconds + self.copy_seconds) - in_wait;
        // While the group replaces `known` members, `sudden` others depart before it can act on the first of them.
        let losses = (0..size - fewest_voters / 2).map(|known| {
            let live = size - known;
            let sudden = live - live.max(fewest_voters) / 2;
            let fatal = known + sudden;
            let fatal_sets = (sets as f64 * choose(size, fatal)).min(choose(nodes, fatal));
            let burst_rate = sudden as f64 * rate * in_wait.powf(sudden as f64 - 1.0);
            fatal_sets * choose(fatal, known) * in_copy.powf(known as f64) * burst_rate
        });
        // Even without repairs, the departures take time.
        losses.sum::<f64>().recip().max(size.div_ceil(2) as f64 / (nodes as f64 * rate))
    }
}

fn choose(from: usize, count: usize) -> f64 {
    (0..count).map(|index| (from - index) as f64 / (index + 1) as f64).product()
}
