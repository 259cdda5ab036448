//! Parses the sizes and counts of quotas.

use std::num::NonZeroU64;

/// The first letters of the units, in ascending order.
const SCALES: &str = "kmgtp";

/// Parses a number of bytes with an optional unit, such as `10 GB`, `10Gi`, `1.5GiB` or `500mb`. Units with an `i` are
/// powers of 1,024, and the others are powers of 1,000. The error describes the problem without repeating `text`.
pub fn parse_size(text: &str) -> Result<NonZeroU64, String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (number, unit) = (number.trim_end(), unit.to_ascii_lowercase());
    let scale = unit.chars().next().and_then(|letter| SCALES.find(letter));
    let factor = match (scale, unit.get(1..)) {
        _ if matches!(&*unit, "" | "b" | "byte" | "bytes") => 1,
        (Some(scale), Some("b")) => 1000_u128.pow(scale as u32 + 1),
        (Some(scale), Some("i" | "ib")) => 1024_u128.pow(scale as u32 + 1),
        (Some(_), Some("")) => {
            let letter = unit.to_ascii_uppercase();
            return Err(format!("has an ambiguous unit; write {letter}B for powers of 1000, or {letter}iB for 1024"));
        }
        _ => return Err("is not a size such as 500MB or 10GiB; the units are B, kB to PB, and KiB to PiB".to_owned()),
    };
    scaled(number, factor)
}

/// Parses a whole number.
pub(crate) fn parse_count(text: &str) -> Result<NonZeroU64, String> {
    scaled(text.trim(), 1)
}

fn scaled(number: &str, factor: u128) -> Result<NonZeroU64, String> {
    let number = number.replace('_', "");
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    // In many countries, 1.500 means 1500 and 1,5 means 1.5.
    if number.contains(',') || (fraction.len() == 3 && !whole.trim_start_matches('0').is_empty()) {
        return Err("is ambiguous; write it without thousands separators, such as 1500, or like 1.5GB".to_owned());
    }
    let digits = [whole, fraction].concat();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("is not a positive number".to_owned());
    }
    if factor == 1 && number.contains('.') {
        return Err("is not a whole number".to_owned());
    }
    let amount = || {
        let product = digits.parse::<u128>().ok()?.checked_mul(factor)?;
        i64::try_from(product / 10_u128.checked_pow(fraction.len() as u32)?).ok()
    };
    let amount = amount().ok_or("is too large")?.unsigned_abs();
    NonZeroU64::new(amount).ok_or_else(|| "must be at least 1; omit it for no limit".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_common_spellings() {
        for (text, bytes) in [
            ("10 GB", 10_000_000_000),
            ("10Gi", 10 << 30),
            (" 10\u{a0}GiB ", 10 << 30),
            ("500mb", 500_000_000),
            ("1.5kib", 1536),
            ("0.125 MB", 125_000),
            (".5TB", 500_000_000_000),
            ("1_000 bytes", 1000),
            ("7", 7),
        ] {
            assert_eq!(parse_size(text).map(NonZeroU64::get), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn rejects_ambiguous_and_invalid_sizes() {
        for (text, part) in [
            ("10G", "GB for powers of 1000, or GiB"),
            ("500m", "ambiguous"),
            ("1,5 GB", "ambiguous"),
            ("1.500 MB", "ambiguous"),
            ("1.5", "whole number"),
            ("10 Gbit", "the units are"),
            ("1e9", "the units are"),
            ("10 é", "the units are"),
            ("-1GB", "positive"),
            ("1 000", "positive"),
            ("GB", "positive"),
            ("", "positive"),
            ("0", "omit it"),
            ("9000000PB", "too large"),
        ] {
            assert!(parse_size(text).expect_err(text).contains(part), "{text}");
        }
    }
}
