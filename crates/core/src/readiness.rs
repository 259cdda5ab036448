//! The readiness check behind a node's `/readyz`. The node and the simulator both call [`unready`].
//!
//! The check covers only groups of which the node is a member. It ignores a replica that was removed, or whose group
//! was merged into another, because such a replica never has a leader again. The node can hold such a replica for a
//! long time, for example until another group has replaced a dead member.

mod catching_up;
mod stalled_voters;
mod votes;

pub use catching_up::CatchUpTracker;
pub use stalled_voters::{StallTracker, StalledVoter};

use crate::node::{RebuildStatus, ReplicaStatus};
use crate::policy::Settings;
use crate::replica::{Replica, Role};
use crate::time::Instant;
use crate::types::Incarnation;

/// The maximum number of groups listed in a message.
const MAX_LISTED_GROUPS: usize = 5;

/// A replica's own view of whether it belongs to its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// The replica was created to join the group, but knows no configuration that includes it. The membership change
    /// that would add it may have been abandoned.
    Invited,
    /// The replica is a voter or a learner.
    Member,
    /// The replica was removed, or its group was merged away.
    Former,
}

impl Membership {
    pub(crate) fn of(replica: &Replica) -> Self {
        // A single peer's report of a removal or merge is trusted here, because peers report only decided changes.
        // Deleting the replica's data needs more than one such report.
        let is_reported_removed =
            replica.state.reported_merged || replica.state.dismissed || replica.state.removal.is_some();
        if is_reported_removed || matches!(replica.role, Role::Retired(_) | Role::Merged(_)) {
            return Self::Former;
        }
        let is_initial = replica.state.name.incarnation == Incarnation(1);
        let is_member = replica.state.configuration.as_ref().map_or(is_initial, |known| known.has(replica.state.name));
        if is_member { Self::Member } else { Self::Invited }
    }
}

/// Returns the reason why the node is not ready, if any. The node is not ready if none of its groups has a leader, or
/// if it is still catching up or waiting for its votes after its start. A single leaderless group does not make the
/// node unready, because the node can serve its other groups. `settings` are the [agreed](Settings::agreed) ones.
///
/// A running rebuild also makes the node unready, so that a rolling restart does not stop the nodes with good copies.
pub fn unready(
    catching_up: &mut CatchUpTracker,
    replicas: &[ReplicaStatus],
    settings: &Settings,
    now: Instant,
) -> Option<String> {
    let lag = catching_up.lag(replicas, now).or_else(|| catching_up.votes.missing(replicas, settings, now));
    let rebuilding = members(replicas).find(|status| status.rebuild == Some(RebuildStatus::Running));
    let lag = rebuilding.map(|it| format!("the node is rebuilding its replica of group {}", it.replica.group)).or(lag);
    if members(replicas).any(|status| status.leader.is_some()) { lag } else { leaderless(replicas).or(lag) }
}

/// Returns a message that lists the node's groups without a known leader, if there are any.
#[must_use]
pub fn leaderless(replicas: &[ReplicaStatus]) -> Option<String> {
    let mut groups = members(replicas).filter(|status| status.leader.is_none()).map(|status| status.replica.group);
    let named: Vec<String> = groups.by_ref().take(MAX_LISTED_GROUPS).map(|group| group.to_string()).collect();
    let more = match groups.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!named.is_empty()).then(|| format!("no leader is known for group {}{more}", named.join(", ")))
}

fn members(replicas: &[ReplicaStatus]) -> impl Iterator<Item = &ReplicaStatus> {
    replicas.iter().filter(|status| status.membership == Membership::Member)
}

#[cfg(test)]
mod tests;
