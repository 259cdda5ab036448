//! The runs of the experiment, and the times at which their nodes die.

use crate::lifetime::Lifetimes;
use scatter_sim::random::Random;
use std::collections::VecDeque;
use std::time::Duration;

/// The median lifetime in seconds that gets the most runs.
const MAIN_MEDIAN: u32 = 30;
/// The median lifetime in seconds for which the paper's values are quoted.
pub(super) const PAPER_MEDIAN: u32 = 100;

/// The conditions of one run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Case {
    /// True if nodes die without closing their connections.
    pub vanish: bool,
    /// The median lifetime in seconds.
    pub median: u32,
    pub seed: u64,
}

impl Case {
    pub(super) const fn lifetimes(self) -> Lifetimes {
        if self.seed.is_multiple_of(2) { Lifetimes::Pareto } else { Lifetimes::Exponential }
    }

    pub(super) fn name(self) -> String {
        format!("{}s-seed-{}{}", self.median, self.seed, if self.vanish { "-vanishing" } else { "" })
    }

    /// Returns for each initial node the times at which it and its successors die. A shorter run has a prefix of them.
    pub(super) fn deaths(self, nodes: usize, duration: Duration) -> Vec<VecDeque<Duration>> {
        let (mut random, median) = (Random::new(self.seed), Duration::from_secs(self.median.into()));
        let succession = |_| {
            let (mut random, mut at) = (random.fork(), Duration::ZERO);
            VecDeque::from_iter(std::iter::from_fn(|| {
                at += self.lifetimes().draw(median, &mut random);
                (at < duration).then_some(at)
            }))
        };
        (0..nodes).map(succession).collect()
    }
}

/// Returns the selected runs, or the whole plan if nothing is selected.
pub(super) fn select(medians: &[u32], seeds: &[u64], vanish: bool) -> Vec<Case> {
    if medians.is_empty() && seeds.is_empty() && !vanish {
        return [select(&[MAIN_MEDIAN, 15, PAPER_MEDIAN], &[], false), select(&[], &[], true)].concat();
    }
    let runs = |&median: &u32| {
        let planned = match (vanish, median) {
            (true, _) => 1,
            (false, MAIN_MEDIAN) => 10,
            (false, _) => 2,
        };
        let seeds = if seeds.is_empty() { (1..=planned).collect() } else { seeds.to_vec() };
        seeds.into_iter().map(move |seed| Case { vanish, median, seed })
    };
    let medians: &[u32] = if medians.is_empty() { &[MAIN_MEDIAN] } else { medians };
    medians.iter().flat_map(runs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_repeats_runs_of_the_plan() {
        let plan = select(&[], &[], false);
        assert_eq!(plan.len(), 15);
        assert_eq!(plan[..10].iter().filter(|case| case.lifetimes() == Lifetimes::Pareto).count(), 5);
        assert_eq!(select(&[], &[7], false), [plan[6]]);
        assert_eq!(select(&[15], &[], false), plan[10..12]);
        assert_eq!(select(&[], &[], true), [Case { vanish: true, ..plan[0] }]);
    }

    #[test]
    fn the_seed_determines_the_deaths() {
        let deaths = |seed, seconds| Case { vanish: false, median: 30, seed }.deaths(24, Duration::from_secs(seconds));
        let mut long = deaths(1, 7_500);
        let expected = 24.0 * 7_500.0 * std::f64::consts::LN_2 / 30.0;
        assert!((long.iter().flatten().count() as f64 / expected - 1.0).abs() < 0.05);
        long.iter_mut().for_each(|times| times.retain(|at| at.as_secs() < 75));
        assert_eq!(long, deaths(1, 75));
        assert_ne!(long, deaths(3, 75));
    }
}
