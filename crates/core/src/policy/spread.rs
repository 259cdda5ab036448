//! Evens out replicas, bytes and leaders over the nodes.
//!
//! | condition on this node | action | why it does not flap |
//! | --- | --- | --- |
//! | the disk is 70 % full and much fuller than another | move a replica | the other stays emptier, or below 70 % |
//! | clearly more bytes than another node | move a replica | at most half of the difference is moved |
//! | clearly more replicas than another node | move a replica | the difference was at least 2 and falls by 2 |
//! | outside the leader zone | transfer leadership into it | see `leader_zone.rs` |
//! | 2 more leaders than another member's node | transfer leadership | the difference falls by 2 |
//!
//! The rules are listed by priority. The policy that balances the nodes' measured load ranks above all of them. No move
//! may create an imbalance that a higher rule would undo. [`super::proximity`] ranks between the first two rules.

use super::budget::BYTES_PER_OPERATION;
use super::damping::{Condition, Damping};
use super::facts::GroupLoad;
use super::nodes::{BUSY_PERMILLE, NodeHint, random_below};
use super::placement::{Obstacle, Placement, pick};
use super::proximity::would_undo;
use super::resilience::CATCH_UP_BYTES_PER_SECOND;
use super::roster::{Roster, Voter};
use super::surplus::{is_fuller, is_heavier};
use super::{Action, Proposal, Reason, Settings, Situation, latency, leader_zone};
use crate::group::state::MAX_MEMBERS;
use crate::rng::Rng;
use scatter_protocol::placement::FILLING_PERMILLE;

/// The highest utilization, in thousandths, to which the rules in this module may raise a node by moving load to it.
/// The value leaves a margin below [`BUSY_PERMILLE`].
pub(super) const WARM_PERMILLE: u32 = 600;

/// The time between two decisions about a group, with default settings.
const DRAW_INTERVAL_SECONDS: u64 = 5;

/// The number of its small groups that a node with any surplus offers for a move in each round of draws.
const MIN_OFFERS: usize = 2;

/// The number of groups that try to leave a full disk in the time of one copy.
const FULL_DISK_OFFERS: usize = 4;

/// A difference of this many leaderships is no fluctuation, so it waits for only a third of the damping time.
const LOPSIDED_LEADERS: u32 = 64;

/// Returns true if a group's load can move between two nodes without causing the balancer to move it back.
fn keeps_load_even(situation: &Situation<'_>, from: &NodeHint, to: &NodeHint) -> bool {
    let GroupLoad { operations_per_second: operations, .. } = situation.group.load;
    let share =
        u64::from(from.load_permille).saturating_mul(operations) / from.operations_per_second.max(operations).max(1);
    let share = u32::try_from(share).unwrap_or(u32::MAX);
    let (from_after, to_after) = (from.load_permille.saturating_sub(share), to.load_permille.saturating_add(share));
    let gap = situation.settings.load_gap_permille;
    let is_calm = to.load_permille <= from.load_permille.saturating_add(gap / 2);
    is_calm && (share == 0 || to_after <= WARM_PERMILLE && to_after < from_after.saturating_add(gap))
}

/// A node's data size and disk space use, before or after a move.
#[derive(Clone, Copy, Debug)]
struct Data {
    bytes: u64,
    disk_permille: Option<u32>,
}

impl Data {
    /// Returns a node's data size and disk space use after adding `change` bytes, which may be negative.
    fn of(hint: &NodeHint, change: i64) -> Self {
        let disk_permille = hint.usage.map(|usage| {
            let free_permille = 1000.0 - f64::from(usage.disk_space_permille.min(1000));
            // A full node reports no free space, so the size of its disk is unknown.
            let added = match hint.free_disk_bytes {
                0 => 0.0,
                free => change as f64 * free_permille / free as f64,
            };
            (f64::from(usage.disk_space_permille) + added) as u32
        });
        Self { bytes: hint.bytes.saturating_add_signed(change), disk_permille }
    }

    fn is_filling(self, other: Self, settings: &Settings) -> bool {
        let permilles = self.disk_permille.zip(other.disk_permille);
        permilles.is_some_and(|(own, other)| {
            own >= FILLING_PERMILLE && own.saturating_sub(other) >= settings.load_gap_permille
        })
    }

    fn is_heavier(self, other: Self, settings: &Settings) -> bool {
        is_heavier(self.bytes, other.bytes, settings)
    }
}

/// Returns true if moving a replica of `bytes` bytes would leave the disk of `to` too full. The disk space rule would
/// then move the replica back to `from`.
pub(super) fn would_fill(settings: &Settings, from: &NodeHint, to: &NodeHint, bytes: u64) -> bool {
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    Data::of(to, bytes).is_filling(Data::of(from, -bytes), settings)
}

/// Returns true if `to` can take a replica of the group without having to shed load or data afterwards.
pub(super) fn has_headroom(situation: &Situation<'_>, to: &NodeHint) -> bool {
    let Situation { group, own, nodes, settings, .. } = *situation;
    let share = u64::from(own.load_permille).saturating_mul(group.work_permille) / 1000;
    let data = Data::of(to, i64::try_from(group.load.bytes).unwrap_or(i64::MAX));
    let emptiest = Data { bytes: 0, disk_permille: nodes.least_disk_space_permille() };
    u64::from(to.load_permille) + share <= u64::from(WARM_PERMILLE) && !data.is_filling(emptiest, settings)
}

/// Returns false if the group is so small that its move would not even out the data.
fn is_worth_moving(situation: &Situation<'_>, from: &NodeHint) -> bool {
    situation.group.load.bytes.saturating_mul(4 * u64::from(from.replicas)) >= from.bytes.max(1)
}

/// Returns the reason to move the group's replica between two nodes, if any rule applies.
fn reason_to_move(situation: &Situation<'_>, others: &[&NodeHint], from: &NodeHint, to: &NodeHint) -> Option<Reason> {
    let settings = situation.settings;
    let bytes = i64::try_from(situation.group.load.bytes).unwrap_or(i64::MAX);
    let (source, target) = (Data::of(from, 0), Data::of(to, 0));
    let (source_after, target_after) = (Data::of(from, -bytes), Data::of(to, bytes));
    let matters = is_worth_moving(situation, from);
    let (from_bytes, to_bytes) = (from.bytes, to.bytes);
    let by_count =
        Reason::Fuller { from: from.node, from_replicas: from.replicas, to: to.node, to_replicas: to.replicas };
    let has_room = target_after.disk_permille <= source_after.disk_permille.max(Some(FILLING_PERMILLE - 1));
    if from.replicas > settings.max_replicas_per_node {
        Some(by_count)
    } else if matters && source.is_filling(target, settings) && has_room {
        let (from_permille, to_permille) = (source.disk_permille?, target.disk_permille?);
        let reason = Reason::DiskFilling { from: from.node, from_permille, to: to.node, to_permille };
        (to.load_permille < BUSY_PERMILLE || from.free_disk_bytes == 0).then_some(reason)
    } else if !keeps_load_even(situation, from, to)
        || would_fill(settings, from, to, situation.group.load.bytes)
        || would_undo(settings, situation.nodes, others, from, to)
    {
        None
    } else if is_fuller(from.replicas, to.replicas) && !target_after.is_heavier(source_after, settings) {
        Some(by_count)
    } else if matters && source.is_heavier(target, settings) && target_after.bytes <= source_after.bytes {
        Some(Reason::Heavier { from: from.node, from_bytes, to: to.node, to_bytes })
    } else {
        None
    }
}

/// Proposes to move replicas off nodes with a surplus.
///
/// Each node moves its own large replicas away, because no other node knows which copies are already under way. Small
/// replicas move faster than gossip reports it, so random draws limit their number (see [`move_drawn`]).
pub(super) fn migrate<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'a>,
    memory: &mut Damping,
    may_draw: bool,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { own, nodes, settings, now, .. } = *situation;
    let emptiest = Data { bytes: nodes.fewest_bytes()?, disk_permille: nodes.least_disk_space_permille() };
    let has_much_data = |hint: &NodeHint| {
        let data = Data::of(hint, 0);
        data.is_heavier(emptiest, settings) || data.is_filling(emptiest, settings)
    };
    let has_surplus = |hint: &NodeHint| {
        let is_uneven =
            nodes.fewest_replicas().is_some_and(|fewest| is_fuller(hint.replicas, fewest)) || has_much_data(hint);
        // If each node should host only one group, there is nothing to even out. A replica then moves only if its node
        // hosts a second group. That happens when a group with too few members added the node for lack of idle nodes.
        hint.replicas > settings.max_replicas_per_node || is_uneven && !settings.one_group_per_node()
    };
    // Only a leader can move a replica, so a node that leads no group relies on the leaders of its groups to move its
    // replicas away. With the proximity policy all nodes do, because often only a distant follower may move.
    let followers = roster.voters.iter().filter(|voter| voter.node() != own.node && voter.is_alive());
    let needs_help = |hint: &&NodeHint| (hint.leaders == 0 || settings.switches.proximity) && has_surplus(hint);
    let dependent = followers.filter_map(|voter| voter.hint).filter(needs_help);
    let is_small = situation.group.load.bytes < BYTES_PER_OPERATION && !settings.one_group_per_node();
    let is_crowded =
        |hint: &&NodeHint| is_small && has_surplus(hint) && nodes.shares(settings).extra_replicas(hint) > 1;
    let crowded: Vec<&NodeHint> = roster.staying(&[]).into_iter().filter(is_crowded).collect();
    let full = full_voter(situation, roster);
    let holds = full.is_some() || has_surplus(own) || dependent.clone().next().is_some() || !crowded.is_empty();
    if !memory.has_held(Condition::Uneven, holds, settings.damping, now, rng) || is_small && !may_draw {
        return None;
    }
    // About one of a follower's leaders should act per copy, because its replica count falls only when the copy ends.
    // The draw follows the damping, because a lost draw must not restart the timer.
    let draws_per_copy = 1 + situation.group.load.bytes / (CATCH_UP_BYTES_PER_SECOND * DRAW_INTERVAL_SECONDS);
    let odds = |hint: &NodeHint| usize::try_from(draws_per_copy.saturating_mul(hint.replicas.into())).unwrap_or(1);
    // A full node accepts no writes, so no other move may take the destination or start the group's cool-down.
    if let Some((from, relief)) = full.and_then(|from| Some((from, move_off(situation, roster, from, rng)?))) {
        return (from.node == own.node || random_below(rng, odds(from)) < FULL_DISK_OFFERS).then_some(relief);
    }
    if let Some(proposal) = move_drawn(situation, roster, &crowded, rng) {
        return Some(proposal);
    }
    let is_drawn = |hint: &&NodeHint| random_below(rng, odds(hint)) == 0;
    let helped = dependent.filter(is_drawn).max_by_key(|hint| hint.replicas);
    // The offers even out what the mean replica count does not show. If only counts differ, they are drawn among all
    // replicas, so that they add little to the moves above. Otherwise a group with many of the bytes has better odds.
    let by_bytes = u64::from(own.leaders).min(own.bytes / situation.group.load.bytes.max(1));
    let among = if has_much_data(own) { by_bytes } else { own.replicas.into() };
    let is_urgent = own.replicas > settings.max_replicas_per_node || Data::of(own, 0).is_filling(emptiest, settings);
    let offers = has_surplus(own) && (!is_small || is_urgent || random_below(rng, among as usize) < MIN_OFFERS);
    helped.into_iter().chain(offers.then_some(own)).find_map(|from| move_off(situation, roster, from, rng))
}

/// Returns a voter whose disk is full, while another node's disk is much emptier.
fn full_voter<'a>(situation: &Situation<'a>, roster: &Roster<'a>) -> Option<&'a NodeHint> {
    let emptiest = Data { bytes: 0, disk_permille: situation.nodes.least_disk_space_permille() };
    let mut alive = roster.voters.iter().filter(|voter| voter.is_alive()).filter_map(|voter| voter.hint);
    alive.find(|hint| hint.free_disk_bytes == 0 && Data::of(hint, 0).is_filling(emptiest, situation.settings))
}

/// Reports why no node can take the replica of a voter with a full disk.
pub(super) fn blocked_relief<'a>(situation: &Situation<'a>, roster: &Roster<'a>) -> Option<Proposal> {
    let Situation { group, nodes, settings, .. } = *situation;
    let from = full_voter(situation, roster).filter(|from| is_worth_moving(situation, from))?;
    let place = Placement { replaces: Some(from), ..Placement::beside(roster.staying(&[from.node])) };
    let request = place.request(settings, nodes, group.load.bytes);
    let spare = || nodes.hints().iter().filter(|to| to.usable() && !roster.has(to.node));
    let takes =
        |to: &NodeHint| request.admits(&to.candidate()) && reason_to_move(situation, &place.others, from, to).is_some();
    if spare().any(takes) {
        return None;
    }
    let obstacle = match request.place(spare().map(NodeHint::candidate)) {
        // The copy would leave that disk about as full.
        Ok(best) => Obstacle::NoRoom(best.first()?.node),
        Err(obstacle) => obstacle,
    };
    Some(Proposal { action: Action::Nothing, reason: Reason::NoCandidate { wanted: 1, obstacle } })
}

/// Decides by a random draw which of the `crowded` voters to replace, in one change.
///
/// All groups of a node draw, and together move about half of its extra replicas. The counts thus approach the even
/// share, and rarely cross it. One draw decides for all voters, so that a group rarely has to change twice. No draws
/// take place during repairs and drains, which need the same nodes' slots for incoming replicas.
fn move_drawn<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'a>,
    crowded: &[&'a NodeHint],
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { nodes, settings, now, .. } = *situation;
    if crowded.is_empty() || !roster.voters.iter().all(Voter::is_alive) || nodes.has_pending_repairs() {
        return None;
    }
    let draw = random_fraction(rng);
    let (mut add, mut remove, mut reason) = (Vec::new(), Vec::new(), None);
    // An older report may not show the moves of the previous draw.
    for from in crowded.iter().filter(|from| now.since(from.reported_at).as_secs() < DRAW_INTERVAL_SECONDS) {
        let is_drawn = |extra: u64| draw * f64::from(from.replicas) < (extra / 2) as f64;
        let is_full = situation.group.descriptor.configuration.members.len() + add.len() >= MAX_MEMBERS;
        if is_full || !is_drawn(nodes.shares(settings).extra_replicas(from)) {
            continue;
        }
        let mut others = roster.staying(&remove);
        others.retain(|other| other.node != from.node);
        others.extend(&add);
        let fits = |to: &NodeHint| {
            is_drawn(from.replicas.saturating_sub(to.replicas).into())
                && nodes.shares(settings).extra_replicas(to) == 0
                && others.iter().all(|other| other.node != to.node)
                && reason_to_move(situation, &others, from, to).is_some()
        };
        let Some(to) = target_beside(situation, roster, others.clone(), from, rng, fits) else { continue };
        reason = reason.or_else(|| explain(situation, &others, from, to));
        add.push(to);
        remove.push(from.node);
    }
    Some(Proposal { reason: reason?, action: roster.change(situation, &add, remove).ok()? })
}

/// Returns a random number from 0 to 1.
fn random_fraction(rng: &mut Rng) -> f64 {
    rng.next() as f64 / u64::MAX as f64
}

fn move_off<'a>(situation: &Situation<'a>, roster: &Roster<'a>, from: &NodeHint, rng: &mut Rng) -> Option<Proposal> {
    let others = roster.staying(&[from.node]);
    let to = target(situation, roster, from, rng, |to| reason_to_move(situation, &others, from, to).is_some())?;
    let action = roster.change(situation, &[to], vec![from.node]).ok()?;
    Some(Proposal { action, reason: explain(situation, &others, from, to)? })
}

/// Returns the reason that operators see for a move.
fn explain(situation: &Situation<'_>, others: &[&NodeHint], from: &NodeHint, to: &NodeHint) -> Option<Reason> {
    reason_to_move(situation, others, from, to).map(|reason| match reason {
        Reason::Fuller { .. } | Reason::Heavier { .. } if to.replicas == 0 => Reason::JoiningNode { node: to.node },
        reason => reason,
    })
}

/// Picks a node for a replica that leaves `from`, without worsening the spread over zones and hosts.
pub(super) fn target<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'a>,
    from: &NodeHint,
    rng: &mut Rng,
    fits: impl Fn(&NodeHint) -> bool,
) -> Option<&'a NodeHint> {
    target_beside(situation, roster, roster.staying(&[from.node]), from, rng, fits)
}

/// Like [`target`], for a group whose other members will be `others`.
fn target_beside<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'a>,
    others: Vec<&'a NodeHint>,
    from: &NodeHint,
    rng: &mut Rng,
    fits: impl Fn(&NodeHint) -> bool,
) -> Option<&'a NodeHint> {
    pick(situation, roster, &Placement { replaces: Some(from), ..Placement::beside(others) }, rng, fits).ok()
}

/// Decides by a random draw whether to transfer leadership to one of the `ready` voters in the leader zone.
///
/// Gossip shows the added load only later. The groups of this node together therefore fill about half of the voter's
/// headroom per report.
fn enter_zone(situation: &Situation<'_>, ready: &[&NodeHint], memory: &mut Damping, rng: &mut Rng) -> Option<Proposal> {
    let Situation { group, own, settings, .. } = *situation;
    let to = ready.iter().min_by_key(|to| (to.leaders, to.node))?;
    let headroom = WARM_PERMILLE.saturating_sub(to.load_permille);
    let is_drawn = group.work_permille == 0
        || memory.is_first_draw(to.node, to.reported_at)
            && random_fraction(rng) * f64::from(own.load_permille) <= f64::from(headroom) / 2.0;
    let reason = Reason::OutsideZone { zone: settings.leader_zone.clone() };
    is_drawn.then_some(Proposal { action: Action::TransferLeader { to: to.node }, reason })
}

/// Proposes to transfer leadership into the leader zone, or else to a member whose node leads at least two fewer groups
/// than this node does.
pub(super) fn spread_leaders(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    may_draw: bool,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { own, settings, now, .. } = *situation;
    let is_inside = settings.is_leader_zone(&own.zone);
    let ready = if is_inside { Vec::new() } else { leader_zone::ready_voters(situation, roster) };
    if memory.has_held(Condition::OutsideZone, !ready.is_empty(), settings.damping, now, rng) && may_draw {
        return enter_zone(situation, &ready, memory, rng);
    }
    let able = roster.voters.iter().filter(|voter| voter.node() != own.node && voter.may_lead());
    let mut lighter: Vec<&NodeHint> = able
        .filter_map(|voter: &Voter<'_>| voter.hint)
        .filter(|to| to.leaders + 2 <= own.leaders && keeps_load_even(situation, own, to))
        .filter(|to| ready.is_empty() && leader_zone::may_balance(situation, to, false))
        // Skip members with a clearly longer round trip to a majority, because the latency policy would move leadership
        // away from them again.
        .filter(|to| !settings.switches.latency || latency::is_near(situation, roster, to.node))
        .collect();
    let is_lopsided = lighter.iter().any(|to| to.leaders + LOPSIDED_LEADERS <= own.leaders);
    let damping = if is_lopsided { settings.damping / 3 } else { settings.damping };
    if !memory.has_held(Condition::TopHeavy, !lighter.is_empty(), damping, now, rng) || !may_draw {
        return None;
    }
    lighter.sort_by_key(|to| (to.leaders, to.node));
    // Many leaders see the same gossip report about a node, and would overload that node if they all transferred
    // leadership to it. Each leader therefore makes a random draw, at most once per report. The probability is chosen
    // so that each node is expected to gain half of the difference between its leader count and this node's.
    lighter.retain(|to| memory.is_first_draw(to.node, to.reported_at));
    let mut draw = random_fraction(rng);
    let to = lighter.into_iter().find(|to| {
        let (lacks, givers) = (own.leaders.abs_diff(to.leaders).div_ceil(2), to.replicas.saturating_sub(to.leaders));
        draw -= f64::from(lacks) / f64::from(givers.max(1));
        draw < 0.0
    })?;
    let reason = Reason::TopHeavy { leaders_here: own.leaders, leaders_there: to.leaders };
    Some(Proposal { action: Action::TransferLeader { to: to.node }, reason })
}
