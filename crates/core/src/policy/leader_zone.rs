//! The leader zone: the zone in which [`Settings::leader_zone`] wants the leaders.
//!
//! The preference narrows the choices of the other policies. It ranks below health, zone diversity and the relief of
//! busy nodes and filling disks, and above latency, proximity and even counts.
//!
//! | movement | condition | why it does not flap |
//! | --- | --- | --- |
//! | leadership enters the zone | a healthy voter there has headroom | its load stays below that of a busy node |
//! | leadership leaves the zone | the leader is unhealthy or busy | a node that has shed load gets none for a while |
//! | a group's first voter enters the zone | a node there has headroom | only relief and repairs remove the last one |

use super::damping::{Condition, Damping};
use super::nodes::{BUSY_PERMILLE, NodeHint};
use super::roster::{Roster, Voter};
use super::spread::{WARM_PERMILLE, has_headroom, target};
use super::{Proposal, Reason, Settings, Situation};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The first and the longest pause of a node that has shed load, as multiples of [`Settings::damping`].
const FIRST_PAUSE_DAMPINGS: u32 = 2;
const MAX_PAUSE_DAMPINGS: u32 = 128;

impl Settings {
    /// Returns true if there is a leader zone, and `zone` is that zone.
    pub(super) fn is_leader_zone(&self, zone: &str) -> bool {
        !self.leader_zone.is_empty() && self.leader_zone == zone
    }
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    length: Duration,
    until: Instant,
}

/// The nodes of the leader zone that have recently shed load.
///
/// Headroom alone would not prevent flapping. Clients that wait for their replies send fewer requests to a distant
/// leader, so the load seems to fit into the zone as soon as it has left.
#[derive(Default, Debug)]
pub(super) struct Overloads(BTreeMap<NodeId, Pause>);

impl Overloads {
    /// Returns the nodes that get no work back yet. A node's pause doubles each time that it sheds load again.
    pub(super) fn observe(&mut self, now: Instant, settings: &Settings, hints: &[NodeHint]) -> BTreeSet<NodeId> {
        let longest = settings.damping.saturating_mul(MAX_PAUSE_DAMPINGS);
        self.0.retain(|_, pause| now.since(pause.until) < longest);
        let sheds = |hint: &&NodeHint| {
            settings.is_leader_zone(&hint.zone)
                && hint.usable()
                && hint.load_permille > WARM_PERMILLE
                && hint.usage.is_some_and(|usage| usage.unsettled)
        };
        for hint in hints.iter().filter(sheds) {
            let length = match self.0.get(&hint.node) {
                None => settings.damping.saturating_mul(FIRST_PAUSE_DAMPINGS),
                Some(pause) if now < pause.until => pause.length,
                Some(pause) => pause.length.saturating_mul(2).min(longest),
            };
            self.0.insert(hint.node, Pause { length, until: now.after(length) });
        }
        self.0.iter().filter(|(_, pause)| now < pause.until).map(|(node, _)| *node).collect()
    }
}

/// Returns true if balancing may transfer the leadership to `to`. Only a busy leader crosses the zone's border.
pub(super) fn may_balance(situation: &Situation<'_>, to: &NodeHint, is_for_load: bool) -> bool {
    let Situation { group, own, settings, .. } = *situation;
    let is_relief = is_for_load && own.load_permille >= BUSY_PERMILLE;
    let crosses = settings.is_leader_zone(&own.zone) != settings.is_leader_zone(&to.zone);
    settings.leader_zone.is_empty() || (is_relief || !crosses) && !group.lagging.contains(&to.node)
}

/// Estimates the load of the voter `to` once it leads the group.
fn load_as_leader(situation: &Situation<'_>, to: &NodeHint) -> u64 {
    let Situation { group, own, .. } = *situation;
    let cores = |hint: &NodeHint| u64::from(hint.usage.map_or(0, |usage| usage.cpu_millicores).max(1));
    let load = u64::from(own.load_permille);
    let load = if own.usage.and(to.usage).is_some() { load * cores(own) / cores(to) } else { load };
    // The voter already does a follower's part of the group's work.
    let leading = own.usage.map_or(1000, |usage| usage.leadership_work.saturating_mul(1000) / usage.work.max(1));
    let part = |permille: u64| load.saturating_mul(permille) / 1000;
    part(group.work_permille).max(u64::from(to.load_permille) + part(group.work_permille.min(leading)))
}

/// Returns the other voters in the leader zone that are healthy, and have the headroom to lead the group.
pub(super) fn ready_voters<'a>(situation: &Situation<'_>, roster: &Roster<'a>) -> Vec<&'a NodeHint> {
    let Situation { group, own, nodes, settings, .. } = *situation;
    let able = roster.voters.iter().filter(|voter| voter.node() != own.node && voter.may_lead());
    let is_ready = |to: &&NodeHint| {
        settings.is_leader_zone(&to.zone)
            && !group.lagging.contains(&to.node)
            && !nodes.has_shed_load(to.node)
            && load_as_leader(situation, to) <= u64::from(WARM_PERMILLE)
    };
    able.filter_map(|voter| voter.hint).filter(is_ready).collect()
}

/// Returns true if no voter but `member` is in the leader zone. `others` may include `member`.
pub(super) fn is_sole_voter(settings: &Settings, others: &[&NodeHint], member: &NodeHint) -> bool {
    let is_inside = |hint: &NodeHint| settings.is_leader_zone(&hint.zone);
    is_inside(member) && !others.iter().any(|other| other.node != member.node && is_inside(other))
}

/// Returns true if moving a replica would leave the group without a voter in the leader zone.
pub(super) fn would_vacate(settings: &Settings, others: &[&NodeHint], from: &NodeHint, to: &NodeHint) -> bool {
    is_sole_voter(settings, others, from) && !settings.is_leader_zone(&to.zone)
}

/// Returns true if `to` would give the group its first voter in the leader zone, and could keep that replica.
pub(super) fn is_wanted(situation: &Situation<'_>, others: &[&NodeHint], to: &NodeHint) -> bool {
    is_sole_voter(situation.settings, others, to)
        && !situation.nodes.has_shed_load(to.node)
        && has_headroom(situation, to)
}

/// Proposes to move a replica into the leader zone, if the group has no voter there.
pub(super) fn add_voter<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'a>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { own, settings, now, .. } = *situation;
    // With one group per node, the zone's nodes cannot take further replicas.
    if settings.leader_zone.is_empty() || settings.one_group_per_node() {
        return None;
    }
    let mut voters = roster.staying(&[]);
    let lacks_voter =
        roster.voters.iter().all(Voter::is_alive) && !voters.iter().any(|hint| settings.is_leader_zone(&hint.zone));
    if !memory.has_held(Condition::NoVoterInZone, lacks_voter, settings.damping, now, rng) {
        return None;
    }
    let crowding =
        |hint: &NodeHint| hint.location().crowding(roster.staying(&[hint.node]).iter().map(|it| it.location()));
    voters.sort_by_cached_key(|hint| Reverse((crowding(hint), hint.node != own.node, hint.replicas)));
    voters.into_iter().find_map(|from| {
        let to = target(situation, roster, from, rng, |to| is_wanted(situation, &[], to))?;
        let action = roster.change(situation, &[to], vec![from.node]).ok()?;
        Some(Proposal { action, reason: Reason::NoVoterInZone { zone: settings.leader_zone.clone() } })
    })
}
