//! The load policy: splits, merges and repartitions groups by fixed thresholds.
//!
//! | condition | action | why it does not flap |
//! | --- | --- | --- |
//! | a group exceeds a split threshold | split at the median of that measure | the halves together exceed twice the merge threshold |
//! | sessions use a quarter of their limit | split in the middle of the range | each half has too many sessions to merge |
//! | a group and its successor together are below both merge thresholds | merge | the result is below half of the split threshold |
//! | a neighbour with the same members is above half of a split threshold and four times as loaded | move the boundary | both groups then have the same load |
//!
//! The request rate splits a group only if another node can take one of the halves. Otherwise the same nodes would do
//! the same work in smaller batches.
//!
//! `spread.rs` evens out replicas, bytes and leaders.

use super::agreement::kept_voters;
use super::damping::{Condition, Damping};
use super::facts::{GroupLoad, Measure, Neighbour, Side};
use super::nodes::{BUSY_PERMILLE, NodeHint};
use super::placement::{may_align, may_host, weakens};
use super::roster::{Roster, Voter};
use super::spread::{WARM_PERMILLE, blocked_relief, migrate, spread_leaders};
use super::{Action, Proposal, Reason, Situation, leader_zone};
use crate::planted::{Bug, OrBug};
use crate::ring::{HASH_BYTES, KeyRange, Position};
use crate::rng::Rng;

/// This group takes over part of a neighbour's range only if the neighbour has at least this many times its load.
const UNEQUAL_RATIO: u64 = 4;

/// A group may be merged despite load on its leader's node if it causes less than this share of that node's work. The
/// share is in thousandths. The balancer never splits off a subrange this small, so such a merge does not undo one of
/// the balancer's splits.
const MINOR_WORK_PERMILLE: u64 = 25;

/// The use of the limits on sessions above which a group splits. One user is refused at twice this value.
const SPLIT_SESSION_PERMILLE: u64 = 250;

/// Sessions split no group below this part of the ring. They are held in memory, so their number must stay bounded.
const MAX_SESSION_GROUPS: u64 = 16;

/// A group with more idempotency records than this splits at the threshold for its request rate, even if no node can
/// take a half. At a higher rate, it could reach [`crate::group::Limits::max_retained_idempotency_records`].
const SPLIT_IDEMPOTENCY_RECORDS: u64 = 1 << 19;

/// Returns the load policy's proposals, most urgent first.
pub(super) fn propose(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Vec<Proposal> {
    let switches = situation.settings.switches;
    let mut proposals = Vec::new();
    if switches.split {
        proposals.extend(split(situation, roster, memory, rng));
    }
    let may_draw = memory.take_draw(situation.settings, situation.now);
    if switches.leaders {
        proposals.extend(spread_leaders(situation, roster, memory, may_draw, rng));
    }
    if switches.migrate {
        proposals
            .extend(migrate(situation, roster, memory, may_draw, rng).or_else(|| blocked_relief(situation, roster)));
        proposals.extend(leader_zone::add_voter(situation, roster, memory, rng));
    }
    if switches.repartition {
        proposals.extend(repartition(situation, roster, memory, rng));
    }
    // Do not merge if each node hosts only one group. The nodes freed by a merge would join the merged group, which
    // would then split again.
    if switches.merge && !situation.settings.one_group_per_node() {
        proposals.extend(merge(situation, roster, memory, rng));
    }
    proposals
}

/// Computes a group's size and request rate in thousandths of their split thresholds. Returns the higher value and its
/// measure.
fn permille(situation: &Situation<'_>, load: GroupLoad) -> (u64, Measure) {
    let part = |value: u64, whole: u64| value.saturating_mul(1000) / whole.max(1);
    let bytes = part(load.bytes, situation.settings.split_bytes);
    let operations = part(load.operations_per_second, situation.settings.split_operations_per_second);
    if operations > bytes { (operations, Measure::Operations) } else { (bytes, Measure::Bytes) }
}

/// Returns the position that halves the sessions of a range, unless the range is too narrow. Sessions are spread evenly
/// over the partition hashes.
pub(super) fn session_boundary(range: &KeyRange) -> Option<Position> {
    let hash = |at: &Position| {
        u64::from_be_bytes(std::array::from_fn::<_, HASH_BYTES, _>(|index| at.0.get(index).copied().unwrap_or(0)))
    };
    let (start, end) = (hash(&range.start), hash(&range.end));
    let half = if start == end && range.start >= range.end { 1 << 63 } else { end.wrapping_sub(start) / 2 };
    (half >= u64::MAX / MAX_SESSION_GROUPS).then(|| Position(start.wrapping_add(half).to_be_bytes().to_vec().into()))
}

/// Returns true if the group should split because of its sessions.
pub(super) fn is_filling(situation: &Situation<'_>) -> bool {
    let group = situation.group;
    group.session_permille > SPLIT_SESSION_PERMILLE && session_boundary(&group.descriptor.range).is_some()
}

/// Returns true if another node can take a half of the group: a spare node its replica, or a voter the leadership of a
/// busy node. A node that is still receiving a replica cannot, because its load does not include that replica yet.
fn has_taker(situation: &Situation<'_>, roster: &Roster<'_>) -> bool {
    let Situation { own, nodes, .. } = *situation;
    let has_room = |to: &NodeHint| to.takes_work() && to.incoming == 0 && to.load_permille <= WARM_PERMILLE;
    let mut able = roster.voters.iter().filter(|voter| voter.may_lead()).filter_map(|voter| voter.hint);
    own.load_permille >= BUSY_PERMILLE && able.any(has_room)
        || nodes.hints().iter().any(|to| has_room(to) && may_host(situation, roster, to))
}

/// Returns the measure by which the group would split. The request rate counts only if such a split helps.
fn split_measure(situation: &Situation<'_>, roster: &Roster<'_>) -> Measure {
    let Situation { group, settings, .. } = *situation;
    let is_hot = group.load.operations_per_second > settings.split_operations_per_second;
    let helps = || {
        settings.one_group_per_node()
            || group.idempotency_records > SPLIT_IDEMPOTENCY_RECORDS
            || has_taker(situation, roster)
    };
    if is_hot && helps() { permille(situation, group.load).1 } else { Measure::Bytes }
}

pub(super) fn split(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { group, settings, now, .. } = *situation;
    let is_filling = is_filling(situation);
    let by = if is_filling { Measure::Sessions } else { split_measure(situation, roster) };
    let (value, threshold) = match by {
        Measure::Operations => (group.load.operations_per_second, settings.split_operations_per_second),
        Measure::Bytes => (group.load.bytes, settings.split_bytes),
        Measure::Sessions => (group.session_permille, SPLIT_SESSION_PERMILLE),
    };
    // If each node hosts only one group, the split divides the members, so there must be enough members for two groups.
    // If nodes can host several groups, every member hosts both halves and needs capacity for one more replica.
    let has_capacity = if settings.one_group_per_node() {
        roster.is_managed && roster.size() >= 2 * settings.min_size
    } else {
        roster.voters.iter().filter_map(|voter| voter.hint).all(|hint| hint.replicas < settings.max_replicas_per_node)
    };
    let hot = value > threshold && has_capacity && group.load.keys > 1;
    // A group can fill with sessions in less than the damping time, and then refuses new ones.
    let is_due = is_filling && has_capacity || memory.has_held(Condition::Hot, hot, settings.damping, now, rng);
    if !is_due {
        return None;
    }
    Some(Proposal { action: Action::Split { by }, reason: Reason::Hot { by, value, threshold } })
}

/// Returns true if the range of `source` keeps its fault tolerance on this group's nodes. This group must have its
/// target size or as many voters as `source`, and must not depend more on one zone or host.
fn keeps_tolerance(situation: &Situation<'_>, roster: &Roster<'_>, source: &Neighbour<'_>) -> bool {
    let theirs: Vec<_> = source.voters().filter_map(|node| situation.hint(node)).collect();
    // The merge would discard the demoted members of `source`.
    let counts_learners = roster.demotes.or_bug(Bug::MergeDiscardsDemoted, || false);
    let size = if counts_learners { source.members.len() } else { source.voters().count() };
    let wanted = theirs.iter().map(|hint| kept_voters(hint, size)).fold(size.min(roster.target), usize::max);
    roster.size() >= wanted && !weakens(situation.settings, &theirs, &roster.staying(&[]))
}

/// Proposes a merge with the successor if the two groups together are below the merge thresholds. The merged group
/// keeps this group's members.
fn merge(situation: &Situation<'_>, roster: &Roster<'_>, memory: &mut Damping, rng: &mut Rng) -> Option<Proposal> {
    let Situation { group, nodes, settings, now, .. } = *situation;
    let successor = group.neighbour(Side::Successor);
    let (mine, theirs) = (group.load, successor.and_then(|successor| successor.load));
    let bytes = theirs.map(|theirs| mine.bytes.saturating_add(theirs.bytes));
    let operations = theirs.map(|theirs| mine.operations_per_second.saturating_add(theirs.operations_per_second));
    // A merge first moves the successor's replicas to this group's nodes, so all of these nodes must be healthy.
    let alive = roster.voters.iter().all(|voter| voter.is_alive() && !voter.is_degraded());
    // Check the nodes' measured load too, because the balancer would split the merged group again on busy nodes. Even a
    // low request rate can cause high load, for example with large values.
    let members = roster.voters.iter().map(Voter::node).chain(successor.iter().flat_map(|known| known.voters()));
    let is_light = members.filter_map(|node| situation.hint(node)).all(|hint| {
        let is_minor = operations.is_some_and(|operations| operations.saturating_mul(10) <= hint.operations_per_second);
        hint.load_permille < BUSY_PERMILLE / 2
            || is_minor && group.work_permille < MINOR_WORK_PERMILLE
            || operations == Some(0)
    });
    let cold = alive
        && roster.knows_locations()
        && is_light
        && group.session_permille < SPLIT_SESSION_PERMILLE / 4
        && bytes.is_some_and(|bytes| bytes < settings.merge_bytes)
        && operations.is_some_and(|operations| operations < settings.merge_operations_per_second)
        && successor.is_some_and(|successor| {
            successor.has_live_majority(nodes)
                && keeps_tolerance(situation, roster, successor)
                && may_align(situation, roster, successor)
        });
    if !memory.has_held(Condition::Cold, cold, settings.merge_damping, now, rng) {
        return None;
    }
    let reason = Reason::Cold { bytes: bytes?, operations_per_second: operations? };
    Some(Proposal { action: Action::Merge { successor: successor?.group }, reason })
}

/// Proposes to take over part of a busier neighbour's range. The less busy group proposes, because the group that gains
/// a range coordinates the transfer. Both groups must be on the same nodes, so that no data is copied. Between
/// different nodes, a repartition would cost as much as moving replicas.
fn repartition(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { group, settings, now, .. } = *situation;
    let (own, _) = permille(situation, group.load);
    [Side::Successor, Side::Predecessor].into_iter().find_map(|side| {
        let neighbour = group.neighbour(side);
        let same_nodes = neighbour.is_some_and(|neighbour| {
            neighbour.members.len() == roster.size() && neighbour.members.iter().all(|member| roster.has(member.node))
        });
        let mut load = neighbour.and_then(|neighbour| neighbour.load).unwrap_or_default();
        if !neighbour.is_some_and(|neighbour| neighbour.led_here) {
            // Compare by data size only. Choosing a boundary by request rate needs a sample of the neighbour's
            // requests, which only the node that leads the neighbour has.
            load.operations_per_second = 0;
        }
        let (theirs, by) = permille(situation, load);
        // Help only a neighbour at 50 to 100 % of the split threshold. Above the threshold, the neighbour splits by
        // itself.
        let alive = roster.voters.iter().all(Voter::is_alive);
        let unequal =
            same_nodes && alive && (500..=1000).contains(&theirs) && own.saturating_mul(UNEQUAL_RATIO) <= theirs;
        if !memory.has_held(Condition::Unequal(side), unequal && load.keys > 1, settings.damping, now, rng) {
            return None;
        }
        let take_permille = u16::try_from((theirs - own) * 500 / theirs).unwrap_or(500);
        let reason = Reason::Unequal { side, own_permille: own, neighbour_permille: theirs };
        Some(Proposal { action: Action::Repartition { toward: side, by, take_permille }, reason })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_halve_only_wide_ranges() {
        let middle = |start: &[u8], end: &[u8]| {
            let range = KeyRange { start: Position(start.to_vec().into()), end: Position(end.to_vec().into()) };
            session_boundary(&range).map(|at| at.0[0])
        };
        assert_eq!([middle(&[], &[]), middle(&[224], &[]), middle(&[192], &[128])], [128, 240, 32].map(Some));
        assert_eq!([middle(&[240], &[]), middle(&[1; 9], &[1; 10])], [None; 2]);
        assert_eq!(middle(&[1; 10], &[1; 9]), Some(129));
    }
}
