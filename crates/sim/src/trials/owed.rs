//! Scenarios in which a repartition is committed, but the source has not yet received or acknowledged the decision.

use super::LEADERLESS;
use super::probes::STEP;
use super::trio::Trio;
use crate::history::Time;
use crate::host::Work;
use crate::invariants::{Broken, Checked, require, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::ops::admin::{Order, Side};
use scatter_core::ring::Key;
use scatter_core::time::nanos;
use scatter_core::types::{GroupId, NodeId};

/// The interval between writes to the busy group.
const BUSY_EVERY: Time = 50 * MILLISECOND;

impl World {
    /// I47: while the source is sealed, a live member that has the moved data cannot be removed, but a dead member can.
    /// `away` is the host that lacks the data.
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
            format!("node {other} left group {gainer} before group {loser} received the decision")
        })
    }

    /// I34: a decision is delivered although the source is no longer a neighbour and has replaced all its members
    /// twice.
    pub(super) fn lose_sight_of_a_loser(&mut self, trio: &Trio) -> Checked {
        let Trio { group: loser, ref hosts, ref keys } = *trio;
        let &[between, last, ..] = &self.strangers_to(hosts)[..] else { return Ok(()) };
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        // On a ring of two groups the source would remain a neighbour, on the other side.
        let Some(_) = self.split_at(gainer, &keys[3])? else { return Ok(()) };
        let is_staged = self.shift_unacknowledged((gainer, loser), &keys[1])?
            && self.split_off(loser, &keys[0])?.is_some()
            && self.replace(loser, &[between], hosts)?
            && self.quietly_for(self.flush_span() + 5 * SECOND).map(|()| true)?
            && self.replace(loser, &[last], &[between])?
            && self.owes_word(gainer);
        if !is_staged {
            return Ok(());
        }
        self.send_away(between);
        self.nemesis.unanswered = None;
        let is_settled = self.quietly_until(LEADERLESS, |world| !world.owes_word(gainer))?;
        require(34, is_settled, || format!("group {gainer} cannot find source group {loser}\n{}", describe(self)))
    }

    /// I34: a decision is acknowledged although the source's store always lags behind its decided slot.
    pub(super) fn keep_a_loser_busy(&mut self, trio: &Trio) -> Checked {
        let (loser, keys) = (trio.group, &trio.keys);
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        if !self.shift_unacknowledged((gainer, loser), &keys[1])? {
            return Ok(());
        }
        let Some(host) = self.leader_of(loser) else { return Ok(()) };
        let (behind, end) = (self.now + SECOND, self.now + LEADERLESS);
        while self.owes_word(gainer) {
            require(34, self.now < end, || format!("group {loser} is too busy to acknowledge\n{}", describe(self)))?;
            self.work_but_for_one_entry(host, loser)?;
            self.propose_put(&keys[0], 1, None)?;
            self.quietly_for(BUSY_EVERY)?;
            self.nemesis.unanswered = self.nemesis.unanswered.filter(|_| self.now < behind);
        }
        Ok(())
    }

    /// Runs a host's applier until only the group's last batch of entries is left, then stalls it until the next call.
    fn work_but_for_one_entry(&mut self, host: usize, group: GroupId) -> Checked {
        let is_applied = |work: &&Work| matches!(work, Work::Apply(apply) if apply.group == group);
        while let Some(process) = &mut self.hosts[host].process {
            if process.work.iter().filter(is_applied).count() <= 1 {
                process.work_stalled_until = self.now + 2 * BUSY_EVERY;
                break;
            }
            process.work_stalled_until = self.now;
            self.work(host)?;
        }
        Ok(())
    }

    /// Moves a range to the target from its predecessor and drops the source's acknowledgements. Returns true if the
    /// source has applied the outcome.
    fn shift_unacknowledged(&mut self, (gainer, loser): (GroupId, GroupId), from: &Key) -> Result<bool, Broken> {
        let Some(leader) = self.leader_of(gainer) else { return Ok(false) };
        let boundary = from.position();
        self.nemesis.unanswered = Some(gainer);
        self.order_reshape(gainer, Order::TakeOver { from: Side::Predecessor, boundary: Some(boundary.clone()) })?;
        let end = self.now + STEP;
        while self.server_of(&boundary) != Some(gainer) && self.now < end {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        // Messages between two leaders on the same host cannot be dropped, so force new elections.
        self.crash(leader);
        self.quietly_for(3 * SECOND)?;
        self.start(leader)?;
        self.step_to(|world| world.is_free(loser))
    }

    fn owes_word(&self, gainer: GroupId) -> bool {
        self.observer.newest(gainer).is_some_and(|state| !state.outbox.is_empty())
    }

    /// I47: a dead member can be removed while the source is sealed, because it could not deliver the decision anyway.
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
            format!("dead node {dead} cannot be removed from group {gainer} while the source is sealed")
        })?;
        self.bring_back(host)
    }
}
