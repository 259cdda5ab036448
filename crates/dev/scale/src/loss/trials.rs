//! Draws the lifetimes of a group's members, and counts how often a majority dies within one repair.

use scatter_core::policy::loss::loss_probability;
use scatter_core::rng::Rng;
use std::time::Duration;

/// The group sizes. An even size tolerates no more failures than the odd size below it.
pub(super) const SIZES: [usize; 5] = [3, 5, 7, 9, 11];
pub(super) const MEDIAN_SECONDS: [f64; 2] = [100.0, 500.0];

/// The exponential trials should be within this factor of the formula, wherever they saw [`MIN_LOSSES`].
pub(super) const MAX_FACTOR: f64 = 2.0;
pub(super) const MIN_LOSSES: u32 = 100;

/// The shape of the paper's Pareto distribution. As in `scatter-churn`, it is shifted to start at zero.
const PARETO_SHAPE: f64 = 1.1;
const SEED: u64 = 1;

/// One value for each median lifetime and group size.
pub(super) type Grid<T> = [[T; SIZES.len()]; MEDIAN_SECONDS.len()];

/// The numbers of lost majorities, and the probabilities that the policies' formula gives.
pub(super) struct Results {
    pub(super) trials: u32,
    pub(super) exponential: Grid<u32>,
    pub(super) pareto: Grid<u32>,
    pub(super) formula: Grid<f64>,
}

impl Results {
    pub(super) fn chance(&self, losses: u32) -> f64 {
        f64::from(losses) / f64::from(self.trials)
    }

    /// Returns the largest factor between the exponential trials and the formula, among cases with enough losses.
    pub(super) fn worst_factor(&self) -> Option<f64> {
        let cases = self.exponential.as_flattened().iter().zip(self.formula.as_flattened());
        let cases = cases.filter(|(losses, _)| **losses >= MIN_LOSSES);
        let ratios = cases.map(|(losses, formula)| self.chance(*losses) / formula);
        ratios.map(|ratio| ratio.max(ratio.recip())).reduce(f64::max)
    }
}

/// Runs the trials, which take their repair times in turn from `repairs`, in seconds.
pub(super) fn run(repairs: &[f64], trials: u32) -> Results {
    let formula = |median, size| {
        let of =
            |repair: &f64| loss_probability(size, Duration::from_secs_f64(median), Duration::from_secs_f64(*repair));
        repairs.iter().map(of).sum::<f64>() / repairs.len() as f64
    };
    Results {
        trials,
        exponential: count_losses(repairs, trials, |survival| -survival.log2()),
        pareto: count_losses(repairs, trials, pareto),
        formula: MEDIAN_SECONDS.map(|median| SIZES.map(|size| formula(median, size))),
    }
}

/// Returns the lifetime, in medians, that the share `survival` of new nodes exceeds.
fn pareto(survival: f64) -> f64 {
    (survival.powf(-1.0 / PARETO_SHAPE) - 1.0) / ((1.0 / PARETO_SHAPE).exp2() - 1.0)
}

/// `draw` turns a uniform random number into a lifetime in medians. One trial serves all cases: each
/// group consists of the first members of the next larger one.
fn count_losses(repairs: &[f64], trials: u32, draw: fn(f64) -> f64) -> Grid<u32> {
    let (mut rng, mut losses) = (Rng::new(SEED), Grid::<u32>::default());
    for repair in repairs.iter().cycle().take(trials as usize) {
        let (mut members, mut dead) = (0, [0; MEDIAN_SECONDS.len()]);
        for (column, size) in SIZES.into_iter().enumerate() {
            while members < size {
                let lifetime = draw(rng.next() as f64 / u64::MAX as f64);
                for (dead, median) in dead.iter_mut().zip(MEDIAN_SECONDS) {
                    *dead += usize::from(lifetime * median < *repair);
                }
                members += 1;
            }
            for (row, dead) in losses.iter_mut().zip(dead) {
                row[column] += u32::from(2 * dead >= size);
            }
        }
    }
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exponential_trials_match_the_formula_for_mixed_repair_times() {
        let mut results = run(&[2.0, 40.0], 50_000);
        assert!(results.worst_factor().is_some_and(|factor| factor < 1.2), "{:?}", results.worst_factor());
        results.formula[0][1] *= 3.0;
        assert!(results.worst_factor() > Some(MAX_FACTOR));
        assert_eq!(run(&[2.0], 1000).worst_factor(), None);
    }

    #[test]
    fn pareto_lifetimes_have_the_median_and_a_heavy_tail() {
        assert!((pareto(0.5) - 1.0).abs() < 1e-9);
        assert!((pareto(0.1) - 8.1).abs() < 0.01);
    }
}
