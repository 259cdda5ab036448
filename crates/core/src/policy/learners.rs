//! Decides which learners a repair promotes first, and which learners a group removes.
//!
//! A configuration does not show whether a learner once voted. A group that demotes voters therefore treats every
//! learner as a copy worth keeping, until the group has its target number of live voters.

use super::roster::Roster;
use super::{Action, Condition, Damping, Health, NodeHint, Proposal, Reason, Situation};
use crate::planted::{Bug, OrBug};
use crate::rng::Rng;
use crate::types::NodeId;

/// The maximum number of dead learners that a group keeps.
pub(super) const MAX_DEAD_LEARNERS: usize = 16;

/// From this size on, a repair makes one copy at a time. Simultaneous copies share the leader's bandwidth, so the first
/// new voter would come later. A smaller copy takes less time than a further membership change.
pub(super) const SERIAL_COPY_BYTES: u64 = 16 << 20;

/// Ranks a node by the work that makes it a voter: a learner with data, a learner that is being copied, any other node.
pub(super) fn work_left(situation: &Situation<'_>, node: NodeId) -> (bool, bool) {
    let replication = situation.group.replication;
    (!replication.with_data.contains(&node), !replication.learners.contains(&node))
}

/// Returns those of the `picked` nodes that need no copy.
pub(super) fn with_data<'a>(situation: &Situation<'_>, picked: &[&'a NodeHint]) -> Vec<&'a NodeHint> {
    picked.iter().copied().filter(|hint| situation.group.replication.with_data.contains(&hint.node)).collect()
}

/// Returns those of the `picked` nodes that the next change adds. No learner with data waits for another's copy.
pub(super) fn next_batch<'a>(situation: &Situation<'_>, mut picked: Vec<&'a NodeHint>) -> Vec<&'a NodeHint> {
    let ready = with_data(situation, &picked);
    if !ready.is_empty() {
        return ready;
    }
    if situation.group.load.bytes >= SERIAL_COPY_BYTES {
        picked.sort_by_key(|hint| work_left(situation, hint.node));
        picked.truncate(1);
    }
    picked
}

/// Returns the dead learners, with the longest absence first.
pub(super) fn dead(situation: &Situation<'_>, roster: &Roster<'_>) -> Vec<NodeId> {
    let since = |node: &NodeId| match situation.hint(*node).map(|hint| hint.health) {
        None => Some((None, *node)),
        Some(Health::Dead { since }) => Some((Some(since), *node)),
        Some(Health::Alive | Health::Suspect) => None,
    };
    let mut dead: Vec<_> = roster.learners.iter().filter_map(since).collect();
    dead.sort_unstable();
    dead.into_iter().map(|(_, node)| node).collect()
}

fn keeps_learners(roster: &Roster<'_>) -> bool {
    roster.demotes && (!roster.is_complete()).or_bug(Bug::DemotedDiscarded, || false)
}

fn removal(remove: Vec<NodeId>) -> Option<Proposal> {
    let reason = Reason::LeftoverLearner { node: *remove.first()? };
    Some(Proposal { action: Action::ChangeMembers { add: Vec::new(), remove }, reason })
}

/// Proposes to remove the dead learners that a group with demotions no longer needs. The removal counts as a repair,
/// because the cool-down never ends under steady churn.
pub(super) fn remove_dead(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { settings, now, .. } = *situation;
    let dead = roster.demotes.then(|| dead(situation, roster))?;
    let kept = if keeps_learners(roster) { MAX_DEAD_LEARNERS } else { 0 };
    let surplus = &dead[..dead.len().saturating_sub(kept)];
    let is_due = |node: &NodeId| {
        memory.has_held(Condition::Lost(*node), dead.contains(node), settings.shrink_after, now, rng)
            || surplus.contains(node)
    };
    // After a failure, other repairs go first.
    removal(roster.learners.iter().copied().filter(is_due).collect()).filter(|_| memory.may_try(now))
}

/// Proposes to remove the learners that no repair uses.
pub(super) fn remove_unused(situation: &Situation<'_>, roster: &Roster<'_>) -> Option<Proposal> {
    let is_drained = |hint: &NodeHint| hint.health == Health::Alive && hint.draining && !hint.stopping;
    let is_unused = |node: &NodeId| !keeps_learners(roster) || situation.hint(*node).is_some_and(is_drained);
    removal(roster.learners.iter().copied().filter(is_unused).collect())
}
