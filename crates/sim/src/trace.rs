//! The trace of a run: a digest of all events and, optionally, their text.

use crate::history::Time;
use std::fmt::Write;

/// The events of a run, in order.
#[derive(Debug, Default)]
pub struct Trace {
    digest: u64,
    events: u64,
    text: Option<String>,
}

impl Trace {
    /// Creates a trace. The trace stores the text of its events only if `text` is true.
    #[must_use]
    pub fn new(text: bool) -> Self {
        Self { digest: 0xcbf2_9ce4_8422_2325, events: 0, text: text.then(String::new) }
    }

    /// Records an event. `numbers` go into the digest, and `line` is called only if the text is kept.
    pub fn note(&mut self, now: Time, numbers: [u64; 3], line: impl FnOnce() -> String) {
        self.events += 1;
        for number in [now, numbers[0], numbers[1], numbers[2]] {
            self.digest = (self.digest.rotate_left(7) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
        if let Some(text) = &mut self.text {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{:>12.6} {}", now as f64 / 1e6, line());
        }
    }

    /// Returns a hash of all events so far.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the number of recorded events.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns the text of the events, or an empty string if this trace does not store text.
    #[must_use]
    pub fn text(&self) -> &str {
        self.text.as_deref().unwrap_or("")
    }

    /// Returns true if the text is kept.
    #[must_use]
    pub fn keeps_text(&self) -> bool {
        self.text.is_some()
    }
}
