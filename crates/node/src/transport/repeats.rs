//! Suppresses repeated log messages. A rejected peer reconnects several times per second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a message is suppressed after it was logged.
const QUIET: Duration = Duration::from_secs(60);
/// The maximum number of distinct messages per suppression period.
const MOST: usize = 64;

/// The recently logged messages.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    said: HashMap<String, Instant>,
}

impl Repeats {
    /// Returns true if the message should be logged now, and records it.
    pub(super) fn is_news(&mut self, what: String, now: Instant) -> bool {
        self.said.retain(|_, at| now.saturating_duration_since(*at) < QUIET);
        let is_news = self.said.len() < MOST && !self.said.contains_key(&what);
        if is_news {
            self.said.insert(what, now);
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_suppressed_and_distinct_messages_are_bounded() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let mut said = |what: &str, after: Duration| repeats.is_news(what.to_owned(), start + after);
        assert!(said("a", Duration::ZERO));
        assert!(!said("a", QUIET / 2));
        assert!(said("b", QUIET / 2));
        assert!(said("a", QUIET));
        for other in 0..MOST {
            said(&other.to_string(), QUIET);
        }
        assert!(!said("one too many", QUIET));
        assert!(said("one too many", 2 * QUIET));
    }
}
