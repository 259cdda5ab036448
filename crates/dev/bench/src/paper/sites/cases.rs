//! Runs the independent cases of an experiment, and summarises their times. All times are in milliseconds. A value that
//! was not measured is NaN, which tables show as a dash and charts leave out.

use std::time::Duration;

use crate::error::BoxError;
use crate::interrupt;
use crate::paper::Context;
use crate::table::spread;

/// Runs `work` for each item in its own thread, which starts in the caller's network namespace. A server that `work`
/// starts ends with that thread.
pub(crate) fn at_once<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T, BoxError> + Sync,
) -> impl Iterator<Item = Result<T, BoxError>> {
    let results: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| "a thread panicked")?).collect()
    });
    results.into_iter()
}

/// Replaces each failed case with empty results. Fails instead in a smoke test, or if no case has succeeded.
pub(super) fn salvage<T: Default>(
    context: Context<'_>,
    cases: impl IntoIterator<Item = Result<T, BoxError>>,
) -> Result<Vec<T>, BoxError> {
    let cases = Vec::from_iter(cases);
    interrupt::check()?;
    let is_fatal = context.options.smoke || cases.iter().all(Result::is_err);
    let mut results = Vec::new();
    for case in cases {
        results.push(match case {
            Ok(result) => result,
            Err(error) if is_fatal => return Err(error),
            Err(error) => {
                context.record_failure(&error.to_string());
                T::default()
            }
        });
    }
    Ok(results)
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

pub(crate) fn median(times: &[f64]) -> f64 {
    spread(times.iter().copied()).map_or(f64::NAN, |spread| spread.median)
}

pub(super) fn mean(times: &[f64]) -> f64 {
    times.iter().sum::<f64>() / times.len() as f64
}

/// Returns the percentage by which `after` is lower than `before`.
pub(super) fn gain(before: f64, after: f64) -> f64 {
    100.0 * (1.0 - after / before)
}

/// Formats a value with about three digits.
pub(crate) fn number(value: f64) -> String {
    match value.abs() {
        size if !size.is_finite() => "–".to_owned(),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_show_gains_and_missing_values() {
        assert_eq!(number(gain(124.0, 68.0)), "45.2");
        assert_eq!(number(gain(10.0, 25.0)), "-150");
        assert_eq!(number(gain(mean(&[]), median(&[]))), "–");
    }
}
