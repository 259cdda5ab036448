//! Random distributions of node lifetimes and delays.

use scatter_sim::random::Random;
use std::time::Duration;

/// Shape parameter of the Weibull distribution of node lifetimes. With a shape below 1, the failure rate falls with
/// age, as in peer-to-peer systems. At 0.6, a tenth of the lifetimes are below 1/20 of the median, and a tenth exceed 7
/// times the median.
const WEIBULL_SHAPE: f64 = 0.6;
const PARETO_SHAPE: f64 = 1.1;
/// The longest lifetime, as a multiple of the median.
const MAX_MEDIANS: f64 = 1e6;

/// A distribution of node lifetimes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Lifetimes {
    /// Heavy-tailed, with shape 0.6.
    Weibull,
    /// A constant failure rate, which the paper calls Poisson churn.
    Exponential,
    /// Heavy-tailed, with shape 1.1, and shifted to start at zero (Lomax) so that short runs have deaths.
    Pareto,
}

impl Lifetimes {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Weibull => "Weibull, shape 0.6",
            Self::Exponential => "exponential",
            Self::Pareto => "Pareto",
        }
    }

    /// Draws a lifetime with the given median.
    pub(crate) fn draw(self, median: Duration, random: &mut Random) -> Duration {
        median.mul_f64((self.age(uniform(random)) / self.age(0.5)).min(MAX_MEDIANS))
    }

    /// Returns the age at which the fraction `surviving` of all nodes is still alive, at a scale of 1.
    fn age(self, surviving: f64) -> f64 {
        match self {
            Self::Weibull => (-surviving.ln()).powf(1.0 / WEIBULL_SHAPE),
            Self::Exponential => -surviving.ln(),
            Self::Pareto => surviving.powf(-1.0 / PARETO_SHAPE) - 1.0,
        }
    }
}

/// Draws an exponentially distributed delay, capped at ten times the mean.
pub(crate) fn wait(mean: Duration, random: &mut Random) -> Duration {
    mean.mul_f64((-uniform(random).ln()).min(10.0))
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
    fn lifetimes_have_the_requested_median_and_their_own_tails() {
        let (median, mut random) = (Duration::from_secs(45), Random::new(1));
        for (lifetimes, p10, p90) in
            [(Lifetimes::Weibull, 0.043, 7.4), (Lifetimes::Exponential, 0.152, 3.32), (Lifetimes::Pareto, 0.115, 8.1)]
        {
            let mut drawn: Vec<_> = (0..100_000).map(|_| lifetimes.draw(median, &mut random)).collect();
            drawn.sort();
            for (percent, expected) in [(10, p10), (50, 1.0), (90, p90)] {
                let found = drawn[percent * 1000].div_duration_f64(median);
                assert!((found / expected - 1.0).abs() < 0.06, "{lifetimes:?}, p{percent}: {found}");
            }
        }
    }

    #[test]
    fn delays_have_the_requested_mean() {
        let (mean, mut random) = (Duration::from_secs(3), Random::new(2));
        let sum: f64 = (0..20_000).map(|_| wait(mean, &mut random).as_secs_f64()).sum();
        assert!((sum / 20_000.0 - 3.0).abs() < 0.1, "{sum}");
    }
}
