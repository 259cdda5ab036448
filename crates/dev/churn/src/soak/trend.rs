//! Decides whether a sampled quantity levels off.
//!
//! The time after the warm-up is divided into thirds, whose medians ignore the spikes of faults. A quantity grows if
//! the last median exceeds the first by more than a tolerance, and the second by more than a quarter of the tolerance.

/// The time in which caches and other bounded structures fill.
pub(super) const WARM_UP_SECONDS: f64 = 900.0;
/// Shorter runs are not judged.
pub(super) const MIN_SECONDS: f64 = 2.0 * WARM_UP_SECONDS;
/// The minimum number of samples in each third of a judged run.
const MIN_SAMPLES: usize = 20;

/// The requirement for a quantity.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rule {
    /// The quantity may rise by `amount`, or by `percent` of its first median.
    Level { amount: f64, percent: f64 },
    /// Every median must be above zero.
    Positive,
    /// The quantity only helps to interpret the others.
    Any,
}

#[derive(Debug)]
pub(super) struct Trend {
    /// The median of each third, or NaN if it has no samples.
    pub medians: [f64; 3],
    /// An error fails the run.
    pub verdict: Result<&'static str, &'static str>,
}

/// Judges the pairs of time and value from a run of `seconds`. The medians of a short run include its warm-up.
pub(super) fn judge(samples: &[(f64, f64)], seconds: f64, rule: Rule) -> Trend {
    let is_short = seconds < MIN_SECONDS;
    let start = if is_short { 0.0 } else { WARM_UP_SECONDS };
    let mut thirds: [Vec<f64>; 3] = Default::default();
    for (time, value) in samples.iter().filter(|(time, _)| *time >= start) {
        thirds[((3.0 * (time - start) / (seconds - start)) as usize).min(2)].push(*value);
    }
    thirds.iter_mut().for_each(|third| third.sort_by(f64::total_cmp));
    let medians @ [first, second, last] = thirds.each_ref().map(|third| quartile(third, 2));
    let verdict = match rule {
        Rule::Any => Ok(""),
        _ if is_short => Ok("not judged"),
        _ if thirds.iter().any(|third| third.len() < MIN_SAMPLES) => Err("has too few samples"),
        Rule::Positive if medians.contains(&0.0) => Err("falls to zero"),
        Rule::Positive => Ok("stays positive"),
        Rule::Level { amount, percent } => {
            // The median of a sawtooth depends on the phase, so half the interquartile range is always tolerated.
            let ranges = thirds.iter().map(|third| quartile(third, 3) - quartile(third, 1));
            let tolerance = amount.max(first * percent / 100.0).max(ranges.fold(f64::MAX, f64::min) / 2.0);
            if last - first > tolerance && last - second > tolerance / 4.0 { Err("grows") } else { Ok("levels off") }
        }
    };
    Trend { medians, verdict }
}

fn quartile(sorted: &[f64], number: usize) -> f64 {
    sorted.get(sorted.len() * number / 4).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_sim::random::Random;

    const RULE: Rule = Rule::Level { amount: 1.0, percent: 4.0 };

    fn sample(seconds: u32, mut value: impl FnMut(f64) -> f64) -> Vec<(f64, f64)> {
        (0..seconds).step_by(5).map(f64::from).map(|time| (time, value(time))).collect()
    }

    fn hour(value: impl FnMut(f64) -> f64) -> Result<&'static str, &'static str> {
        judge(&sample(3600, value), 3600.0, RULE).verdict
    }

    #[test]
    fn leak_is_told_from_warm_up_sawtooth_and_spikes() {
        for period in 31..300 {
            for (leak_per_hour, expected) in [(0.0, Ok("levels off")), (15.0, Err("grows"))] {
                let mut random = Random::new(period);
                let verdict = hour(|time| {
                    let spike = if random.permille(100) { 500.0 } else { 0.0 };
                    let sawtooth = 10.0 * (time / period as f64).fract();
                    (time / 9.0).min(100.0) + sawtooth + spike + leak_per_hour * time / 3600.0
                });
                assert_eq!(verdict, expected, "period {period}");
            }
        }
    }

    #[test]
    fn large_sawtooth_levels_off() {
        for period in 31..400 {
            assert_eq!(hour(|time| 10.0 + 100.0 * (time / f64::from(period)).fract()), Ok("levels off"), "{period}");
        }
    }

    #[test]
    fn only_growth_that_continues_fails() {
        assert_eq!(hour(|time| 100.0 + time / 360.0), Err("grows"));
        assert_eq!(hour(|time| 20.0 + (time / 600.0).floor()), Err("grows"));
        assert_eq!(hour(|time| time.max(2700.0)), Err("grows"));
        assert_eq!(hour(|time| time.min(2000.0)), Ok("levels off"));
        assert_eq!(hour(|time| 4000.0 - time), Ok("levels off"));
    }

    #[test]
    fn short_run_is_reported_but_not_judged() {
        let trend = judge(&sample(900, |time| time), 900.0, RULE);
        assert_eq!((trend.medians, trend.verdict), ([150.0, 450.0, 750.0], Ok("not judged")));
    }

    #[test]
    fn silent_or_idle_survivor_fails() {
        assert_eq!(judge(&sample(2700, |_| 1.0), 3600.0, RULE).verdict, Err("has too few samples"));
        let idle = sample(3600, |time| (3000.0 - time).max(0.0));
        assert_eq!(judge(&idle, 3600.0, Rule::Positive).verdict, Err("falls to zero"));
    }
}
