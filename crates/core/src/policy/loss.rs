//! Estimates the probability that a group loses its majority.

use std::time::Duration;

/// Returns the probability that a group of `size` voters loses its majority within `repair_time`.
///
/// The model assumes independent, exponentially distributed lifetimes. A node of any age then fails within time `t`
/// with probability `p = 1 - 2^(-t / median)`, and the result is a binomial tail. `repair_time` runs from the first
/// failure to the end of its repair.
///
/// Real failures are correlated (a rack, a bad release), and young nodes fail sooner. The result is therefore only a
/// lower bound, but it is useful for comparing group sizes and repair times. The Scatter paper (Glendenning et al.,
/// SOSP 2011) chooses its group size by such a probability.
#[must_use]
pub fn loss_probability(size: usize, median_lifetime: Duration, repair_time: Duration) -> f64 {
    if size == 0 {
        return 1.0;
    }
    if median_lifetime.is_zero() {
        return if repair_time.is_zero() { 0.0 } else { 1.0 };
    }
    let halvings = repair_time.as_secs_f64() / median_lifetime.as_secs_f64();
    let dies = -(-halvings * std::f64::consts::LN_2).exp_m1();
    let majority = crate::paxos::quorum::majority_of(size);
    let fatal = size - majority + 1;
    (fatal..=size).map(|dead| binomial(size, dead, dies)).sum::<f64>().clamp(0.0, 1.0)
}

/// Returns the probability of exactly `hits` successes in `trials` attempts.
fn binomial(trials: usize, hits: usize, probability: f64) -> f64 {
    let choices: f64 = (0..hits).map(|i| (trials - i) as f64 / (hits - i) as f64).product();
    let power = |base: f64, exponent: usize| base.powi(i32::try_from(exponent).unwrap_or(i32::MAX));
    choices * power(probability, hits) * power(1.0 - probability, trials - hits)
}

/// Returns the assumed time in which a new replica receives `bytes`.
#[must_use]
pub fn copy_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1000) / super::resilience::CATCH_UP_BYTES_PER_SECOND)
}

/// A loss probability with its inputs, for display in a proposal's reason.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Loss {
    /// The number of voters.
    pub size: usize,
    /// The median lifetime of a node.
    pub median_lifetime: Duration,
    /// The time from a failure to the end of its repair.
    pub repair_time: Duration,
    /// The probability of losing the majority within `repair_time`.
    pub probability: f64,
}

impl Loss {
    /// Computes the probability from its inputs.
    #[must_use]
    pub fn new(size: usize, median_lifetime: Duration, repair_time: Duration) -> Self {
        let probability = loss_probability(size, median_lifetime, repair_time);
        Self { size, median_lifetime, repair_time, probability }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn probability_is_binomial_tail() {
        // If a repair takes the median lifetime, each node fails with probability 1/2.
        assert!((loss_probability(1, HOUR, HOUR) - 0.5).abs() < 1e-12);
        assert!((loss_probability(3, HOUR, HOUR) - 0.5).abs() < 1e-12);
        // Two voters tolerate no failure: 1 - 1/4.
        assert!((loss_probability(2, HOUR, HOUR) - 0.75).abs() < 1e-12);
        // Four voters tolerate one failure: 1 - (1 + 4) / 16.
        assert!((loss_probability(4, HOUR, HOUR) - 11.0 / 16.0).abs() < 1e-12);
    }

    #[test]
    fn more_members_and_faster_repairs_help() {
        let day = HOUR * 24;
        let of = |size, repair| loss_probability(size, day, repair);
        assert!(of(5, HOUR / 12) < of(3, HOUR / 12) && of(3, HOUR / 12) < of(1, HOUR / 12));
        assert!(of(3, HOUR / 60) < of(3, HOUR / 12));
        assert!(of(4, HOUR / 12) > of(3, HOUR / 12), "a fourth voter adds risk but no fault tolerance");
        // A 5-minute repair at a median lifetime of one day gives p = 0.0024, and the result is 3p^2 - 2p^3.
        assert!((of(3, HOUR / 12) - 1.73e-5).abs() < 0.02e-5, "{}", of(3, HOUR / 12));
    }

    #[test]
    fn extreme_inputs_give_zero_or_one() {
        assert_eq!(loss_probability(3, HOUR, Duration::ZERO), 0.0);
        assert_eq!(loss_probability(3, Duration::ZERO, HOUR), 1.0);
        assert_eq!(loss_probability(0, HOUR, HOUR), 1.0);
        assert!(loss_probability(64, HOUR, HOUR * 1000) > 0.999);
    }
}
