//! Decides when lost and stopping voters become learners, which takes no copy.
//!
//! ```text
//! A B C D E    D dies     4 of 5 tolerate one failure, and so would 4 of 4
//! A B C D E    E dies     3 of 5 tolerate none
//! A B C d e    demotion   3 of 3 tolerate one
//! ```

use super::placement::Placement;
use super::resilience::loss_reason;
use super::roster::{Roster, Voter, VoterState};
use super::{Action, Damping, Health, Nodes, Proposal, Reason, Settings, Situation};
use crate::group::Configuration;
use crate::paxos::membership::min_voters_after_demotion;
use crate::paxos::quorum::majority_of;
use crate::planted::{Bug, OrBug};
use std::cmp::Reverse;
use std::time::Duration;

/// The time for which a stopping voter stays in any case, to learn which other voters stop with it.
pub const STOP_ANNOUNCEMENT_TIME: Duration = Duration::from_secs(1);

/// Returns the number of voters that a demotion leaves at least.
#[must_use]
pub fn demotion_floor(settings: &Settings) -> usize {
    settings.min_size.max(min_voters_after_demotion()).or_bug(Bug::DemotesBelowFloor, || 1)
}

/// Returns true if a stopping voter should stay, because its group may need its vote for a demotion.
#[must_use]
pub fn awaits_demotion(configuration: &Configuration, nodes: &Nodes, settings: &Settings) -> bool {
    let size = configuration.voters().count();
    let hints = configuration.voters().filter_map(|voter| nodes.get(voter.node));
    let (stopping, staying): (Vec<_>, Vec<_>) =
        hints.filter(|hint| hint.health == Health::Alive).partition(|hint| hint.stopping);
    settings.demotes
        && settings.switches.resilience
        && staying.len() + stopping.len() >= majority_of(size)
        && demotions(size, staying.len(), size - staying.len(), size, settings) > 0
}

/// Returns how many of the `departing` voters to demote: the fewest that give the highest fault tolerance, but at least
/// those above the `target` size.
///
/// The `staying` voters must form the new majority. Otherwise the group would stop anyway, and its restart would depend
/// on fewer nodes.
fn demotions(size: usize, staying: usize, departing: usize, target: usize, settings: &Settings) -> usize {
    let most = departing.min(size.saturating_sub(demotion_floor(settings)));
    let least = most.min(size.saturating_sub(target));
    let options =
        (least..=most).filter_map(|count| Some((Reverse(staying.checked_sub(majority_of(size - count))?), count)));
    options.min().map_or(0_usize.or_bug(Bug::DemotesWithoutMajority, || most), |(_, count)| count)
}

/// Proposes the demotion that is due.
pub(super) fn propose(situation: &Situation<'_>, roster: &Roster<'_>, memory: &Damping) -> Option<Proposal> {
    let Situation { own, settings, now, .. } = *situation;
    if !(roster.demotes && settings.switches.resilience && roster.has_majority() && memory.may_demote(now)) {
        return None;
    }
    let staying = || roster.voters.iter().filter(|voter| voter.is_alive());
    let departs = |voter: &&Voter<'_>| {
        matches!(voter.state, VoterState::Lost { .. } | VoterState::Stopping)
            .or_bug(Bug::SuspectDemoted, || !voter.is_alive())
    };
    let mut departing = Vec::from_iter(roster.voters.iter().filter(departs).filter(|voter| voter.node() != own.node));
    // If one of them must keep its vote, it should respond, and be in a failure domain of its own.
    let place = Placement::beside(staying().filter_map(|voter| voter.hint).collect());
    departing.sort_by_key(|voter| (voter.responds(), voter.hint.map(|hint| Reverse(place.crowding(hint)))));
    departing.truncate(demotions(roster.size(), staying().count(), departing.len(), roster.target, settings));
    let first = departing.first()?;
    let reason = match first.state {
        VoterState::Lost { silent_for, .. } => loss_reason(situation, roster, first.node(), silent_for),
        _ => Reason::MemberStopping { node: first.node() },
    };
    Some(Proposal { action: Action::Demote { nodes: departing.into_iter().map(Voter::node).collect() }, reason })
}
