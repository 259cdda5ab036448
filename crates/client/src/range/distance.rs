//! Decides whether a reader is near enough to pause writes.
//!
//! A pause lasts for one commit and for the reader's round trip to the leaders. If that round trip takes no longer than
//! a commit, the pause at most triples the latency of a write. Load only ever prolongs a request, so the shortest
//! measurements count.

use crate::shared::Shared;
use crate::watch::WatchSpec;
use scatter_protocol::cut::{CutAction, CutCommand};
use scatter_protocol::types::Version;
use scatter_protocol::watch::{Poll, Query};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A reader's round trip may exceed the duration of a commit by this much. It covers the zones of one region.
const NEAR: Duration = Duration::from_millis(10);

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
        if !self.is_near() && self.probes < MAX_PROBES {
            self.probes += 1;
            if let Some((round_trip, command)) = probe(shared, spec, deadline).await {
                let shortest = self.probed.get_or_insert((round_trip, command));
                *shortest = (shortest.0.min(round_trip), shortest.1.min(command));
                self.on_poll(round_trip);
            }
        }
        self.is_near()
    }

    fn is_near(&self) -> bool {
        let commit = self.probed.map_or(Duration::ZERO, |(round_trip, command)| command.saturating_sub(round_trip));
        self.poll <= commit + NEAR
    }
}

/// Returns the durations of a poll that the leader answers alone, and of a logged command that changes nothing.
async fn probe(shared: &Arc<Shared>, spec: &WatchSpec, deadline: Instant) -> Option<(Duration, Duration)> {
    let (scan, query) = (spec.scan().clone(), Query::Read { rows: false });
    let command = CutCommand { at: scan.edge(), action: CutAction::RaiseRevision { to: Version(0) } };
    let (poll, begun) = (Poll { scan, keys_only: true, query, confirm: false, wait_ms: 0 }, Instant::now());
    let polled = async { shared.poll_until(&poll, deadline).await.ok().map(|_| begun.elapsed()) };
    // A command that the group refuses has not been logged, and so shows no commit.
    let logged =
        async { shared.send_cut_command(&command, deadline).await.map_or(Duration::ZERO, |_| begun.elapsed()) };
    let (round_trip, command) = tokio::join!(polled, logged);
    Some((round_trip?, command))
}
