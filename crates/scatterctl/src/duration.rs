//! Parses durations such as `500ms` or `2h30m`.

use std::time::Duration;

/// The maximum value of a duration argument: about 49 days. A time to live has its own, higher limit.
const MAX_DURATION_MS: u64 = u32::MAX as u64;

/// The maximum time to live that the data API accepts: 100 years.
pub(crate) const MAX_TTL_MS: u64 = 36_500 * 86_400_000;

/// Parses a duration such as `500ms`, `5s`, `2m`, `1h`, `1d`, `1w` or `2h30m`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let ms = milliseconds(text)?.filter(|ms| (1..=MAX_DURATION_MS).contains(ms));
    ms.map(Duration::from_millis).ok_or_else(|| "a duration must be between 1ms and 49 days".to_owned())
}

/// Parses a time to live, which has the syntax of [`duration`] and a higher limit.
pub(crate) fn time_to_live(text: &str) -> Result<Duration, String> {
    let ms = milliseconds(text)?.filter(|ms| (1..=MAX_TTL_MS).contains(ms));
    ms.map(Duration::from_millis).ok_or_else(|| "a time to live must be between 1ms and 36500d".to_owned())
}

/// Spells a duration out, such as `2 hours 30 minutes`.
pub(crate) fn in_words(duration: Duration) -> String {
    let (mut rest, mut words) = (duration.as_millis(), Vec::new());
    for (unit, ms) in
        [("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1000), ("millisecond", 1)]
    {
        match rest / ms {
            0 => {}
            1 => words.push(format!("1 {unit}")),
            count => words.push(format!("{count} {unit}s")),
        }
        rest %= ms;
    }
    words.join(" ")
}

/// Parses a duration into milliseconds. Returns `Ok(None)` on overflow.
fn milliseconds(text: &str) -> Result<Option<u64>, String> {
    let wrong =
        || "expected integers with the units ms, s, m, h, d or w, largest unit first: 500ms, 30s, 2h30m, 1d".to_owned();
    let (mut rest, mut sum, mut last) = (text, Some(0_u64), u64::MAX);
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (number, behind) = rest.split_at(digits);
        let letters = behind.bytes().take_while(|byte| !byte.is_ascii_digit()).count();
        let unit_ms = match &behind[..letters] {
            "ms" => 1,
            "s" => 1000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "w" => 604_800_000,
            _ => return Err(wrong()),
        };
        if digits == 0 || unit_ms >= last {
            return Err(wrong());
        }
        // `number` contains only digits, so a parse error means overflow.
        let part = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_ms));
        sum = sum.zip(part).and_then(|(sum, part)| sum.checked_add(part));
        (rest, last) = (&behind[letters..], unit_ms);
    }
    if text.is_empty() { Err(wrong()) } else { Ok(sum) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_requires_number_and_unit() {
        for (text, ms) in [("1ms", 1), ("500ms", 500), ("5s", 5000), ("2m", 120_000), ("1h", 3_600_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)));
        }
        for text in ["", "5", "s", "-1s", "1.5s", "0s", "5 s", "99999999999999999999s", "1000000h", "50d"] {
            duration(text).expect_err(text);
        }
    }

    #[test]
    fn ttl_accepts_up_to_100_years() {
        for (text, ms) in [
            ("1d", 86_400_000),
            ("2h30m", 9_000_000),
            ("1w2d", 9 * 86_400_000),
            ("1m1ms", 60_001),
            ("36500d", MAX_TTL_MS),
        ] {
            assert_eq!(time_to_live(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "0d", "36501d", "1d1", "1s1s", "30m2h", "1y", "d", "1é", "99999999999999999999d1s"] {
            time_to_live(text).expect_err(text);
        }
    }
}
