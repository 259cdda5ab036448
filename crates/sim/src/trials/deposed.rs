//! Members ask a leader that has been deposed and does not know it, while another leader acknowledges writes.

use super::probes::STEP;
use super::trio::Trio;
use crate::host::Asked;
use crate::invariants::Checked;
use crate::plan::{MILLISECOND, SECOND};
use crate::world::World;
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation};
use scatter_core::input::Input;

/// How many writes each trial has the new leader acknowledge.
const WRITES: usize = 20;

impl World {
    /// I74: a member that has promised a new ballot no longer relies on the old leader, which still receives asks.
    pub(super) fn ask_after_a_promise(&mut self, trio: &Trio) -> Checked {
        let [leader, others @ ..] = trio.hosts;
        others.iter().try_for_each(|host| self.probe(*host, trio.group))?;
        self.quietly_for(SECOND / 2)?;
        self.nemesis.asks_only = Some(leader);
        let checked = self.write_among(trio, &others);
        self.nemesis.asks_only = None;
        checked
    }

    /// I74: a leader and a learner are no majority.
    pub(super) fn ask_as_a_learner(&mut self, trio: &Trio) -> Checked {
        let [leader, others @ ..] = trio.hosts;
        let Some(&learner) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        // The leader does not promote a learner whose acknowledgements it never receives.
        self.nemesis.hushed = Some((learner, self.now + 2 * STEP));
        self.change_members(trio.group, self.candidate(learner).into_iter().collect(), Vec::new())?;
        if self.quietly_until(STEP, |world| world.state_at(learner, trio.group).is_some())? {
            self.sever(&[leader, learner], &others);
            self.write_among(trio, &others)?;
        }
        self.nemesis.hushed = None;
        Ok(())
    }

    /// I74: former members that missed their removal elect one of themselves, which must not vouch for the other.
    pub(super) fn ask_among_former_members(&mut self, trio: &Trio) -> Checked {
        let [leader, former @ ..] = trio.hosts;
        let Some(&heir) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        self.change_members(trio.group, self.candidate(heir).into_iter().collect(), self.nodes_on(&trio.hosts))?;
        if !self.await_set_at(heir)? {
            return Ok(());
        }
        self.silence(&[leader, heir], &former);
        self.quietly_until(STEP, |world| former.iter().any(|host| world.leads(*host, trio.group)))?;
        self.write_among(trio, &[heir])
    }

    /// Waits until one of `hosts` leads, and has it acknowledge writes. Every replica is probed after each.
    fn write_among(&mut self, trio: &Trio, hosts: &[usize]) -> Checked {
        let group = trio.group;
        let leader = |world: &Self| hosts.iter().copied().find(|host| world.leads(*host, group));
        self.quietly_until(STEP, |world| leader(world).is_some())?;
        for _ in 0..WRITES {
            let Some(host) = leader(self) else { break };
            let Some(request) = self.ask(host, Asked::ProbedWrite) else { break };
            let (key, value) = (trio.keys[0].clone(), vec![b'x'].into());
            let operation = Operation::Put { key, value, ttl_ms: None, condition: Condition::Always };
            let command = Command { lane: None, idempotency: None, operation }.to_bytes();
            self.input(host, Input::Propose { request, group, command })?;
            self.quietly_for(30 * MILLISECOND)?;
        }
        Ok(())
    }
}
