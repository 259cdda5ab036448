//! Static bearer tokens, and their entries in the auth file (`YYYY-MM-DD sha256:HASH`).

use crate::time;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::time::UNIX_EPOCH;

/// The default lifetime of a token in days.
pub const DEFAULT_LIFETIME_DAYS: u64 = 90;

/// The minimum token length: 32 bytes in base64. Tokens this long cannot be brute-forced, so a fast hash is enough.
pub(crate) const MIN_LENGTH: usize = 43;

const DAY: u64 = 86_400;

/// A SHA-256 hash.
pub(crate) type Hash = [u8; 32];

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    let mut hash = [0; 32];
    hash.copy_from_slice(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes).as_ref());
    hash
}

pub(crate) fn hexadecimal(hash: &Hash) -> String {
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Generates a token that is valid for `days` days. Returns the token and its entry for the auth file.
#[must_use]
pub fn generate(days: u64) -> (String, String) {
    // The prefix lets secret scanners recognize the token.
    let token = format!("scatter_{}", URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()));
    let line = line(&token, time::now().saturating_add(days.saturating_mul(DAY)));
    (token, line)
}

/// Returns the auth file entry for a token that is valid through the UTC day containing the Unix time `last`.
#[must_use]
pub fn line(token: &str, last: u64) -> String {
    format!("{} sha256:{}", &time::format_rfc3339(last)[..10], hexadecimal(&hash(token.as_bytes())))
}

/// Parses an auth file entry. Returns the token's hash and its expiry in Unix seconds.
pub(crate) fn parse_line(line: &str) -> Option<(Hash, u64)> {
    let (day, digits) = line.split_once(" sha256:")?;
    let begins = humantime::parse_rfc3339(&format!("{day}T00:00:00Z")).ok()?.duration_since(UNIX_EPOCH).ok()?;
    if digits.len() != 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let mut hash = [0; 32];
    for (byte, at) in hash.iter_mut().zip((0..).step_by(2)) {
        *byte = u8::from_str_radix(&digits[at..at + 2], 16).ok()?;
    }
    Some((hash, begins.as_secs() + DAY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_holds_the_hash_and_the_last_day() {
        let written = line("test", 3 * DAY + 5);
        assert_eq!(written, "1970-01-04 sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08");
        assert_eq!(parse_line(&written), Some((hash(b"test"), 4 * DAY)));
        for bad in [&written[1..], &written[..written.len() - 1], &written.replace("01-04", "02-30"), &generate(1).0] {
            assert_eq!(parse_line(bad), None, "{bad}");
        }
    }
}
