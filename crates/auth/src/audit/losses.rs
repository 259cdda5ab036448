//! Counts and logs the audit lines that are lost.

use crate::time;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The audit lines that a program has lost since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditLosses {
    /// The number of lines that were never written.
    pub dropped: u64,
    /// The Unix time in seconds at which the latest of them was dropped.
    pub dropped_at: u64,
    /// The reason why it was dropped.
    pub cause: String,
    /// The number of old lines that were removed to make room.
    pub rotated_out: u64,
}

#[derive(Default)]
pub(super) struct Losses(Mutex<State>);

#[derive(Default)]
struct State {
    losses: AuditLosses,
    /// The number of dropped lines that the log has reported.
    logged: u64,
    /// True if the log has reported dropped lines in this minute.
    is_muted: bool,
}

impl Losses {
    pub(super) fn read(&self) -> AuditLosses {
        self.0.lock().losses.clone()
    }

    /// Logs the first loss at once. Further ones wait for [`Self::log_pending`].
    pub(super) fn count_dropped(&self, lines: u64, cause: fmt::Arguments<'_>) {
        let mut state = self.0.lock();
        state.losses.dropped += lines;
        (state.losses.dropped_at, state.losses.cause) = (time::now(), cause.to_string());
        if !state.is_muted {
            state.log();
        }
    }

    pub(super) fn count_rotated_out(&self, lines: u64, busiest_team: &str) {
        self.0.lock().losses.rotated_out += lines;
        tracing::warn!(lines, busiest_team, "the audit files are full, so the busiest teams lost their oldest records");
    }

    pub(super) fn log_pending(&self) {
        self.0.lock().log();
    }
}

impl State {
    fn log(&mut self) {
        let lines = self.losses.dropped - self.logged;
        (self.logged, self.is_muted) = (self.losses.dropped, lines > 0);
        if lines > 0 {
            tracing::warn!(lines, "audit records are lost: {}", self.losses.cause);
        }
    }
}
