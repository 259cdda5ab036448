//! A group has taken over a part of another, which has yet to hear of it: a member that is away may not have it yet.

use super::LEADERLESS;
use super::probes::STEP;
use super::trio::Trio;
use crate::invariants::{Checked, require, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::ops::order::{Order, Side};
use scatter_core::time::nanos;
use scatter_core::types::{GroupId, NodeId};

impl World {
    /// I47: whoever has what was taken over stays while it lives, and only then. `away` is the host that lacks it.
    pub(super) fn owe(&mut self, gainer: GroupId, loser: GroupId, away: usize) -> Checked {
        self.run_until(self.now + SECOND)?;
        let Some(configuration) = self.observer.configuration(gainer).cloned() else { return Ok(()) };
        let all = voters(&configuration);
        let leader = self.leader_of(gainer);
        let is_other = |host: &usize| *host != away && Some(*host) != leader;
        let other = all.iter().find(|node| self.directory.get(node).is_some_and(is_other)).copied();
        let (Some(other), Some(_)) = (other, leader.filter(|_| self.is_sealed(loser))) else { return Ok(()) };
        let newcomer = (0..self.hosts.len()).filter(|host| *host != away).filter_map(|host| self.candidate(host));
        let newcomer = newcomer.into_iter().find(|(node, _)| configuration.member(*node).is_none());
        if all.len() >= 5 && self.random.permille(600) {
            return self.replace_the_dead(gainer, other);
        }
        if all.len() < 5 && newcomer.is_none() {
            return Ok(());
        }
        self.change_members(gainer, newcomer.into_iter().collect(), vec![other])?;
        self.run_until(self.now + 3 * SECOND)?;
        let stays = self.observer.configuration(gainer).is_some_and(|known| voters(known).contains(&other));
        require(47, stays || !self.is_sealed(loser), || {
            format!("node {other} has left group {gainer} before group {loser} has heard what was taken over")
        })
    }

    /// I34: an outcome is settled though its loser is no neighbour any more, and has left the nodes that were known of it and those whom they name.
    pub(super) fn lose_sight_of_a_loser(&mut self, trio: &Trio) -> Checked {
        let Trio { group: loser, ref hosts, ref keys } = *trio;
        let &[between, last, ..] = &self.strangers_to(hosts)[..] else { return Ok(()) };
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        // On a ring of two the loser would stay a neighbour, on the other side.
        let Some(_) = self.split_at(gainer, &keys[3])? else { return Ok(()) };
        let Some(leader) = self.leader_of(gainer) else { return Ok(()) };
        let boundary = keys[1].position();
        self.nemesis.unanswered = Some(gainer);
        self.order_reshape(gainer, Order::TakeOver { from: Side::Predecessor, boundary: Some(boundary.clone()) })?;
        let end = self.now + STEP;
        while self.server_of(&boundary) != Some(gainer) && self.now < end {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        // What the two leaders say to each other on one host cannot be lost: both come to be led anew.
        self.crash(leader);
        self.quietly_for(3 * SECOND)?;
        self.start(leader)?;
        let owes = |world: &Self| world.observer.newest(gainer).is_some_and(|state| !state.outbox.is_empty());
        let is_staged = self.step_to(|world| world.is_free(loser))?
            && self.split_off(loser, &keys[0])?.is_some()
            && self.replace(loser, &[between], hosts)?
            && self.quietly_for(self.flush_span() + 5 * SECOND).map(|()| true)?
            && self.replace(loser, &[last], &[between])?
            && owes(self);
        if !is_staged {
            return Ok(());
        }
        self.send_away(between);
        self.nemesis.unanswered = None;
        let is_settled = self.quietly_until(LEADERLESS, |world| !owes(world))?;
        require(34, is_settled, || format!("group {gainer} does not find its loser {loser}\n{}", describe(self)))
    }

    /// The dead can tell nobody.
    fn replace_the_dead(&mut self, gainer: GroupId, dead: NodeId) -> Checked {
        let Some(host) = self.directory.get(&dead).copied() else { return Ok(()) };
        self.send_away(host);
        let patience = nanos(self.plan.config.change_patience);
        let end = self.now + 4 * patience + 10 * SECOND;
        let stays =
            |world: &Self| world.observer.configuration(gainer).is_some_and(|known| voters(known).contains(&dead));
        while stays(self) && self.now < end {
            self.change_members(gainer, Vec::new(), vec![dead])?;
            self.run_until(self.now + SECOND / 2)?;
        }
        require(47, !stays(self), || {
            format!("node {dead} is dead and stays in group {gainer}, for another group's sake")
        })?;
        self.bring_back(host)
    }
}
