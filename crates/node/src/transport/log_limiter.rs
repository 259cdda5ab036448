//! Suppresses repeated log messages. A rejected peer reconnects several times per second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a message is suppressed after it was logged.
const SUPPRESS_FOR: Duration = Duration::from_secs(60);
/// The maximum number of distinct messages per suppression period.
const MAX_MESSAGES: usize = 64;

/// The recently logged messages.
#[derive(Debug, Default)]
pub(super) struct LogLimiter {
    logged: HashMap<String, Instant>,
}

impl LogLimiter {
    /// Returns true if the message should be logged now. If so, records the message in order to suppress repeats.
    pub(super) fn should_log(&mut self, message: String, now: Instant) -> bool {
        self.logged.retain(|_, at| now.saturating_duration_since(*at) < SUPPRESS_FOR);
        let should_log = self.logged.len() < MAX_MESSAGES && !self.logged.contains_key(&message);
        if should_log {
            self.logged.insert(message, now);
        }
        should_log
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_suppressed_and_distinct_messages_are_bounded() {
        let (mut log_limiter, start) = (LogLimiter::default(), Instant::now());
        let mut logged = |message: &str, after: Duration| log_limiter.should_log(message.to_owned(), start + after);
        assert!(logged("a", Duration::ZERO));
        assert!(!logged("a", SUPPRESS_FOR / 2));
        assert!(logged("b", SUPPRESS_FOR / 2));
        assert!(logged("a", SUPPRESS_FOR));
        for other in 0..MAX_MESSAGES {
            logged(&other.to_string(), SUPPRESS_FOR);
        }
        assert!(!logged("one too many", SUPPRESS_FOR));
        assert!(logged("one too many", 2 * SUPPRESS_FOR));
    }
}
