//! Scenarios that test follower reads and batched ReadIndex rounds when a leader or another member is missing an
//! acknowledged write.

use super::setup::STEP_TIMEOUT;
use super::trio::Trio;
use crate::history::Time;
use crate::host::PendingRequest;
use crate::invariants::CheckResult;
use crate::plan::{MILLISECOND, SECOND};
use crate::workload::ClientRequest;
use crate::world::World;
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation};
use scatter_core::input::Input;
use scatter_core::ring::Key;
use scatter_core::types::GroupId;

/// The number of writes that the new leader acknowledges in each scenario.
const WRITES: usize = 20;

impl World {
    /// I74: a member that has promised a new ballot must not use a read index from the old leader, even though
    /// ReadIndex requests still reach that leader.
    pub(super) fn read_after_promise(&mut self, trio: &Trio) -> CheckResult {
        let [leader, others @ ..] = trio.hosts;
        others.iter().try_for_each(|host| self.probe(*host, trio.group))?;
        self.idle_for(SECOND / 2)?;
        self.nemesis.read_index_only = Some(leader);
        let checked = self.write_among(trio, &others);
        self.nemesis.read_index_only = None;
        checked
    }

    /// I74: a learner does not count towards the majority that confirms a read.
    pub(super) fn read_at_learner(&mut self, trio: &Trio) -> CheckResult {
        let [leader, others @ ..] = trio.hosts;
        let Some(&learner) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        // The leader does not promote a learner whose acknowledgements it never receives.
        self.nemesis.drop_acks_from = Some((learner, self.now + 2 * STEP_TIMEOUT));
        self.change_members(trio.group, self.candidate(learner).into_iter().collect(), Vec::new())?;
        if self.idle_until(STEP_TIMEOUT, |world| world.state_at(learner, trio.group).is_some())? {
            self.cut_both_ways(&[leader, learner], &others);
            self.write_among(trio, &others)?;
        }
        self.nemesis.drop_acks_from = None;
        Ok(())
    }

    /// I74: removed members that have not learned of their removal elect a leader. That leader must not confirm reads.
    pub(super) fn read_at_former_members(&mut self, trio: &Trio) -> CheckResult {
        let [leader, former @ ..] = trio.hosts;
        let Some(&new_voter) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        self.change_members(trio.group, self.candidate(new_voter).into_iter().collect(), self.nodes_on(&trio.hosts))?;
        if !self.await_configuration_at(new_voter)? {
            return Ok(());
        }
        self.cut_one_way(&[leader, new_voter], &former);
        self.idle_until(STEP_TIMEOUT, |world| former.iter().any(|host| world.leads(*host, trio.group)))?;
        self.write_among(trio, &[new_voter])
    }

    /// I74: a leader and one follower cannot confirm a read in a group of five.
    pub(super) fn read_in_minority(&mut self, trio: &Trio) -> CheckResult {
        let [_, _, third] = trio.hosts;
        let [fourth, fifth, ..] = self.spare_hosts(&trio.hosts)[..] else { return Ok(()) };
        if !self.replace_members(trio.group, &[fourth, fifth], &[])? {
            return Ok(());
        }
        let majority = [third, fourth, fifth];
        self.cut_both_ways(&trio.hosts[..2], &majority);
        self.write_among(trio, &majority)
    }

    /// I74: a new leader confirms no reads until it knows that the previous leader's last write is decided.
    pub(super) fn read_before_barrier(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, one, other], ref keys } = *trio;
        let acknowledged = |world: &Self| world.observer.acknowledged_before(group, Time::MAX);
        let before = acknowledged(self);
        self.write_and_probe(leader, group, &keys[0])?;
        self.await_exactly(|world| acknowledged(world) > before)?;
        self.cut_both_ways(&[leader], &[one, other]);
        self.await_exactly(|world| world.leads(one, group) || world.leads(other, group))?;
        let follower = if self.leads(one, group) { other } else { one };
        self.nemesis.drop_acks_from = Some((follower, self.now + SECOND));
        self.probe_for(follower, group, SECOND / 10)
    }

    /// I74: after a split, a read index of the parent group does not allow a read from the child group. In this
    /// scenario, a member applies the split while a read is waiting for the member to reach the parent's read index.
    pub(super) fn read_across_split(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [_, _, member], ref keys } = *trio;
        let resumes_at = self.now + 4 * SECOND;
        if let Some(process) = &mut self.hosts[member].process {
            process.work_stalled_until = resumes_at;
        }
        let Some(child) = self.split_off(group, &keys[1])? else { return Ok(()) };
        let Some(leader) = self.leader_of(child) else { return Ok(()) };
        self.nemesis.drop_group.insert((child, member));
        self.write_and_probe(leader, child, &keys[1])?;
        self.idle_until(STEP_TIMEOUT, |world| world.now + 30 * MILLISECOND > resumes_at)?;
        // No worker waits for this attempt, so only the invariant checks see the reply.
        self.client_request(member, 0, u64::MAX, ClientRequest::Read { key: keys[1].clone(), stale: false })?;
        self.idle_for(2 * SECOND)
    }

    /// I77: one of several groups that share heartbeat messages changes its leader, while reads of another group keep
    /// batched ReadIndex rounds in flight.
    pub(super) fn promise_between_rounds(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, next, _], ref keys } = *trio;
        let Some(child) = self.split_at(group, &keys[1])? else { return Ok(()) };
        self.idle_for(3 * SECOND)?;
        self.probe_for(leader, group, SECOND / 20)?;
        self.transfer_leader(child, next)?;
        self.probe_for(leader, group, SECOND / 10)
    }

    /// Probes a replica every millisecond.
    fn probe_for(&mut self, host: usize, group: GroupId, span: Time) -> CheckResult {
        (0..span / MILLISECOND).try_for_each(|_| {
            self.probe(host, group)?;
            self.run_until(self.now + MILLISECOND)
        })
    }

    /// Waits until one of `hosts` leads, then sends it writes. Every replica receives a test read after each write.
    pub(super) fn write_among(&mut self, trio: &Trio, hosts: &[usize]) -> CheckResult {
        let group = trio.group;
        let leader = |world: &Self| hosts.iter().copied().find(|host| world.leads(*host, group));
        self.idle_until(STEP_TIMEOUT, |world| leader(world).is_some())?;
        for _ in 0..WRITES {
            let Some(host) = leader(self) else { break };
            self.write_and_probe(host, group, &trio.keys[0])?;
            self.idle_for(30 * MILLISECOND)?;
        }
        Ok(())
    }

    /// Proposes a write. Every replica receives a test read when the write is acknowledged.
    fn write_and_probe(&mut self, host: usize, group: GroupId, key: &Key) -> CheckResult {
        let Some(request) = self.register_request(host, PendingRequest::ProbedWrite) else { return Ok(()) };
        let (key, value) = (key.clone(), vec![b'x'].into());
        let operation = Operation::Put { key, value, ttl_ms: None, condition: Condition::Always };
        let command = Command { lane: None, idempotency: None, operation }.to_bytes();
        self.input(host, Input::Propose { request, group, command })
    }
}
