//! Decides whether a reader is near enough to pause writes.
//!
//! A pause lasts for one commit and for the reader's round trip to the leaders. If that round trip takes no longer than
//! a commit, the pause at most triples the latency of a write. Load only ever prolongs a request, so the shortest
//! measurements count.

use crate::shared::{DESCRIBE_TIMEOUT, Shared};
use crate::watch::WatchSpec;
use scatter_protocol::cut::{CutAction, CutCommand};
use scatter_protocol::ring::Position;
use scatter_protocol::types::Version;
use scatter_wire::Boundary;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A reader's round trip may exceed the duration of a commit by this much. It covers the zones of one region.
const NEAR: Duration = Duration::from_millis(10);

/// A busy leader ends a pause after this long, so a mark that takes longer would pause writes in vain.
const LONGEST_MARK: Duration = Duration::from_millis(360);

/// The maximum number of logged commands with which one read measures a commit.
const MAX_PROBES: u32 = 3;

/// The measurements of one read.
#[derive(Debug)]
pub(super) struct Distance {
    /// The shortest poll of any group. A poll that waits for a quorum takes longer than the round trip.
    poll: Duration,
    /// The shortest round trip to the leader of the range's first group, and its shortest logged command.
    probed: Option<(Duration, Duration)>,
    probes: u32,
}

impl Default for Distance {
    fn default() -> Self {
        Self { poll: Duration::MAX, probed: None, probes: 0 }
    }
}

impl Distance {
    pub(super) fn on_poll(&mut self, took: Duration) {
        self.poll = self.poll.min(took);
    }

    /// Returns true if the reader may take a mark. If its polls were slow, first measures whether commits are too.
    pub(super) async fn allows_pause(&mut self, shared: &Arc<Shared>, spec: &WatchSpec, deadline: Instant) -> bool {
        while self.poll > NEAR && self.probes < MAX_PROBES {
            self.probes += 1;
            if let Some((round_trip, command)) = probe(shared, spec, deadline).await {
                let shortest = self.probed.get_or_insert((round_trip, command));
                *shortest = (shortest.0.min(round_trip), shortest.1.min(command));
                self.on_poll(round_trip);
            }
            // One slow commit must not make a distant reader near, so that verdict needs all probes.
            if !self.is_near() {
                break;
            }
        }
        self.is_near()
    }

    fn is_near(&self) -> bool {
        let commit = self.probed.map_or(Duration::ZERO, |(round_trip, command)| command.saturating_sub(round_trip));
        self.poll <= NEAR || (self.poll <= commit + NEAR && self.poll + commit < LONGEST_MARK)
    }
}

/// Returns the durations of a lookup at the leader, which waits for no queue, and of a logged command that changes
/// nothing.
async fn probe(shared: &Arc<Shared>, spec: &WatchSpec, deadline: Instant) -> Option<(Duration, Duration)> {
    let command = CutCommand { at: spec.scan().edge(), action: CutAction::RaiseRevision { to: Version(0) } };
    let leader = shared.cache.view().owner(&command.at)?.leader?;
    let (position, begun) = (Boundary::new(Position::first())?, Instant::now());
    let located = async {
        timeout_at(deadline, shared.locate(leader, &position, DESCRIBE_TIMEOUT)).await.ok()?.ok()?;
        Some(begun.elapsed())
    };
    // A command that the group refuses has not been logged, and so shows no commit.
    let logged =
        async { shared.send_cut_command(&command, deadline).await.map_or(Duration::ZERO, |_| begun.elapsed()) };
    let (round_trip, command) = tokio::join!(located, logged);
    Some((round_trip?, command))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_commit_does_not_make_a_near_reader_distant() {
        let is_near = |round_trip_ms: u64| {
            let [poll, command] = [round_trip_ms, 500].map(Duration::from_millis);
            Distance { poll, probed: Some((poll, command)), probes: 1 }.is_near()
        };
        assert_eq!([1, 10, 11].map(is_near), [true, true, false]);
    }
}
