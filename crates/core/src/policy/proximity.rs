//! The proximity policy: places replicas so that a group has a short round trip to a majority.
//!
//! The policy ranks below zone diversity, the leader zone and the relief of busy nodes and filling disks, so it makes
//! no move that those rules would undo. It ranks above all other rules that move replicas, which consult `would_undo`.

use super::damping::{Condition, Damping};
use super::leader_zone::would_vacate;
use super::nodes::{NodeHint, Nodes};
use super::roster::{Roster, Voter};
use super::spread::{has_headroom, target};
use super::{Proposal, Reason, Settings, Situation, latency};
use crate::rng::Rng;
use std::cmp::Reverse;
use std::time::Duration;

/// The least gain for which a replica is placed or moved. The zones of one region differ by less.
const MIN_GAIN: Duration = Duration::from_millis(5);

fn is_gain(settings: &Settings, from: Duration, to: Duration) -> bool {
    from.saturating_sub(to) >= MIN_GAIN && latency::is_gain(settings, from, to)
}

fn zones<'a>(others: &[&'a NodeHint], member: &'a NodeHint) -> Vec<&'a str> {
    others.iter().copied().chain([member]).map(|hint| hint.zone.as_str()).collect()
}

/// Returns the round trip to a majority in a group of `others` and `member`.
fn cost(settings: &Settings, nodes: &Nodes, others: &[&NodeHint], member: &NodeHint) -> Option<Duration> {
    nodes.distances().to_majority(&zones(others, member), settings)
}

/// Returns true if moving one member to another zone would clearly shorten the round trip `current`, without reducing
/// zone diversity. `members` holds each member's zone.
fn can_improve(settings: &Settings, nodes: &Nodes, members: &[&str], current: Duration) -> bool {
    let distances = nodes.distances();
    let count = |zone: &str| members.iter().filter(|member| **member == zone).count();
    let improves = |leaving: usize| {
        let mut moved = members.to_vec();
        distances.zones().filter(|zone| !settings.switches.zones || count(zone) < count(members[leaving])).any(|zone| {
            moved[leaving] = zone;
            distances.to_majority(&moved, settings).is_some_and(|after| is_gain(settings, current, after))
        })
    };
    let may_leave = |index: &usize| !settings.is_leader_zone(members[*index]) || count(members[*index]) > 1;
    is_gain(settings, current, Duration::ZERO) && (0..members.len()).filter(may_leave).any(improves)
}

/// Returns true if moving a replica would lengthen the round trip to a majority so that this policy acts again, or
/// would take the last voter out of the leader zone. `others` are the members that stay. A margin for each move would
/// not do, because small steps add up.
pub(super) fn would_undo(
    settings: &Settings,
    nodes: &Nodes,
    others: &[&NodeHint],
    from: &NodeHint,
    to: &NodeHint,
) -> bool {
    let with = |member: &NodeHint| cost(settings, nodes, others, member);
    let undoes = |(before, after)| after > before && can_improve(settings, nodes, &zones(others, to), after);
    would_vacate(settings, others, from, to)
        || settings.switches.proximity && with(from).zip(with(to)).is_some_and(undoes)
}

/// Keeps the candidates for a new replica that no other candidate clearly beats.
pub(super) fn keep_nearest(situation: &Situation<'_>, others: &[&NodeHint], candidates: &mut Vec<&NodeHint>) {
    let Situation { settings, nodes, .. } = *situation;
    let with = |candidate: &&NodeHint| cost(settings, nodes, others, candidate);
    if let Some(least) = candidates.iter().filter_map(with).min() {
        candidates.retain(|candidate| with(candidate).is_some_and(|cost| !is_gain(settings, cost, least)));
    }
}

/// Proposes to move one replica, if that clearly shortens the round trip to a majority.
pub(super) fn propose<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'a>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { own, nodes, settings, now, .. } = *situation;
    let followers = roster.staying(&[own.node]);
    let before = cost(settings, nodes, &followers, own)
        .filter(|_| roster.voters.iter().all(Voter::is_alive))
        .filter(|before| can_improve(settings, nodes, &zones(&followers, own), *before));
    if !memory.has_held(Condition::DistantMajority, before.is_some(), settings.damping, now, rng) {
        return None;
    }
    let before = before?;
    let best_move = |from: &'a NodeHint| {
        let others = roster.staying(&[from.node]);
        let after = |to: &NodeHint| cost(settings, nodes, &others, to).filter(|cost| is_gain(settings, before, *cost));
        let fits = |to: &NodeHint| {
            has_headroom(situation, to) && !would_vacate(settings, &others, from, to) && after(to).is_some()
        };
        let to = target(situation, roster, from, rng, fits)?;
        Some((from, to, after(to)?))
    };
    let moves: Vec<_> = roster.staying(&[]).into_iter().filter_map(best_move).collect();
    let least = moves.iter().map(|(.., after)| *after).min()?;
    let nearest = moves.into_iter().filter(|(.., after)| !is_gain(settings, *after, least));
    let (from, to, after) =
        nearest.min_by_key(|(from, to, _)| (from.node == own.node, Reverse(from.replicas), to.replicas))?;
    let action = roster.change(situation, &[to], vec![from.node]).ok()?;
    Some(Proposal { action, reason: Reason::DistantMajority { before, after } })
}
