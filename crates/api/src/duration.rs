//! Parses durations such as `500ms`, `30s`, `2m`, `1h` and `1d`.

use std::time::Duration;

/// The error for an invalid duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum DurationError {
    #[error("is not a whole number with one of the units ms, s, m, h, d, such as 500ms or 30s")]
    Malformed,
    #[error("must be more than zero")]
    Zero,
    #[error("is longer than the {0} days that are allowed")]
    TooLong(u64),
}

/// The maximum duration: 100 years.
const MAX_DAYS: u64 = 36_500;

const DAY_MS: u64 = 86_400_000;

/// The maximum duration in milliseconds.
pub(crate) const MAX_MILLIS: u64 = MAX_DAYS * DAY_MS;

/// Parses a duration of at least one millisecond.
pub(crate) fn parse(text: &str) -> Result<Duration, DurationError> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => DAY_MS,
        _ => return Err(DurationError::Malformed),
    };
    if number.is_empty() {
        return Err(DurationError::Malformed);
    }
    // `number` contains only digits, so a parse error means overflow.
    let ms = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_ms));
    match ms {
        Some(0) => Err(DurationError::Zero),
        Some(ms) if ms <= MAX_MILLIS => Ok(Duration::from_millis(ms)),
        _ => Err(DurationError::TooLong(MAX_DAYS)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_unit() {
        for (text, ms) in
            [("1ms", 1), ("500ms", 500), ("30s", 30_000), ("2m", 120_000), ("1h", 3_600_000), ("1d", DAY_MS)]
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_durations() {
        for text in ["", "5", "s", "-1s", "1.5s", "1 s", "1S", "1w", "s1", "1s1", "+1s", "١s", "1é"] {
            assert_eq!(parse(text), Err(DurationError::Malformed), "{text}");
        }
        assert_eq!(parse("0s"), Err(DurationError::Zero));
        for text in ["36501d", "99999999999999999999s", "18446744073709551615d"] {
            assert_eq!(parse(text), Err(DurationError::TooLong(MAX_DAYS)), "{text}");
        }
    }
}
