//! Wall-clock time in Unix seconds.

/// Returns the current Unix time in seconds.
pub(crate) fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Formats a Unix time in seconds as RFC 3339.
pub(crate) fn format_rfc3339(seconds: u64) -> String {
    /// The latest time that RFC 3339 can represent: the end of the year 9999.
    const LAST: u64 = 253_402_300_799;
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.min(LAST));
    humantime::format_rfc3339_seconds(time).to_string()
}
