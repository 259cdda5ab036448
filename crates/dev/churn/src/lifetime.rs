//! Random distributions of node lifetimes and delays.

use scatter_sim::random::Random;
use std::time::Duration;

/// Shape parameter of the Weibull distribution of node lifetimes. With a shape below 1, the failure rate falls with
/// age, as in peer-to-peer systems. At 0.6, a tenth of the lifetimes are below 1/20 of the median, and a tenth exceed 7
/// times the median.
const SHAPE: f64 = 0.6;

/// Draws a Weibull-distributed lifetime with the given median.
pub(crate) fn draw(median: Duration, random: &mut Random) -> Duration {
    median.mul_f64(quantile(uniform(random)))
}

/// Draws an exponentially distributed delay, capped at ten times the mean.
pub(crate) fn wait(mean: Duration, random: &mut Random) -> Duration {
    mean.mul_f64((-uniform(random).ln()).min(10.0))
}

/// Returns the age at which the fraction `surviving` of all nodes is still alive, as a multiple of the median lifetime.
fn quantile(surviving: f64) -> f64 {
    (-surviving.ln() / std::f64::consts::LN_2).powf(1.0 / SHAPE)
}

/// Draws a uniform number in (0, 1].
fn uniform(random: &mut Random) -> f64 {
    // An `f64` has 53 bits of precision.
    ((random.next() >> 11) + 1) as f64 / (1_u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_lifetimes_are_below_the_median_and_the_tail_is_heavy() {
        let (median, mut random) = (Duration::from_secs(45), Random::new(1));
        let mut drawn: Vec<f64> = (0..20_001).map(|_| draw(median, &mut random).as_secs_f64() / 45.0).collect();
        drawn.sort_by(f64::total_cmp);
        let at = |part: f64| drawn[(part * 20_000.0) as usize];
        assert!((at(0.5) - 1.0).abs() < 0.05, "{}", at(0.5));
        assert!((0.03..0.06).contains(&at(0.1)), "10th percentile: {}", at(0.1));
        // For an exponential distribution, the 90th percentile would be only 3.3 times the median.
        assert!((6.5..8.5).contains(&at(0.9)), "90th percentile: {}", at(0.9));
    }

    #[test]
    fn delays_have_the_requested_mean() {
        let (mean, mut random) = (Duration::from_secs(3), Random::new(2));
        let sum: f64 = (0..20_000).map(|_| wait(mean, &mut random).as_secs_f64()).sum();
        assert!((sum / 20_000.0 - 3.0).abs() < 0.1, "{sum}");
    }
}
