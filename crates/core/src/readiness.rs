//! The rule behind a node's `/readyz`. The node and the simulator both call [`unready`].
//!
//! Only groups of which the node is a member count. A replica that was removed, or whose group was merged away, never
//! hears a leader again, and may have to stay until a dead member of another group has been replaced.

mod catching_up;

pub use catching_up::CatchingUp;

use crate::node::ReplicaStatus;
use crate::replica::{Replica, Role};
use crate::time::Instant;
use crate::types::Incarnation;

/// The most groups that a message names.
const MAX_NAMED: usize = 5;

/// Whether a replica belongs to its group, as far as it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// It was invited, but knows no configuration that includes it. The change may have been abandoned.
    Invited,
    /// It is a voter or a learner.
    Member,
    /// It was removed, or its group was merged away.
    Former,
}

impl Membership {
    pub(crate) fn of(replica: &Replica) -> Self {
        // One peer's report is too little to delete data, but it is true: peers report only decided changes.
        let was_told = replica.state.told_merged || replica.state.dismissed || replica.state.removal.is_some();
        if was_told || matches!(replica.role, Role::Retired(_) | Role::Merged(_)) {
            return Self::Former;
        }
        let is_initial = replica.state.name.incarnation == Incarnation(1);
        let is_member = replica.state.configuration.as_ref().map_or(is_initial, |known| known.has(replica.state.name));
        if is_member { Self::Member } else { Self::Invited }
    }
}

/// Returns why a node of a cluster is not ready: none of its groups has a leader, or it has yet to catch up after its
/// start. A single group without a leader is no reason to send the requests for the others elsewhere.
pub fn unready(catching_up: &mut CatchingUp, replicas: &[ReplicaStatus], now: Instant) -> Option<String> {
    let lag = catching_up.look(replicas, now);
    if members(replicas).any(|status| status.leader.is_some()) { lag } else { leaderless(replicas).or(lag) }
}

/// Names the node's groups that have no known leader, if there are any.
#[must_use]
pub fn leaderless(replicas: &[ReplicaStatus]) -> Option<String> {
    let mut groups = members(replicas).filter(|status| status.leader.is_none()).map(|status| status.replica.group);
    let named: Vec<String> = groups.by_ref().take(MAX_NAMED).map(|group| group.to_string()).collect();
    let more = match groups.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!named.is_empty()).then(|| format!("no leader is known of group {}{more}", named.join(", ")))
}

fn members(replicas: &[ReplicaStatus]) -> impl Iterator<Item = &ReplicaStatus> {
    replicas.iter().filter(|status| status.membership == Membership::Member)
}

#[cfg(test)]
mod tests;
