//! A scenario in which a group with default timeouts meets distant sites (I144) and thin links (I145).

use crate::history::Time;
use crate::host::PendingRequest;
use crate::invariants::{CheckResult, require, voters};
use crate::network::{Bandwidth, Cut, Quality};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::progress;
use crate::world::World;
use scatter_core::config::{Config, ReadMode};
use scatter_core::input::Input;
use scatter_core::ring::Key;
use scatter_core::time::nanos;
use scatter_core::types::GroupId;

/// The one-way delay between distant sites.
const FAR: Time = 150 * MILLISECOND;

const VALUE_BYTES: usize = 1 << 20;

/// The times in which a link carries one value: at 10 Mbit/s, and longer than a leader waits for a decision.
const TRANSFER_TIMES: [Time; 2] = [840 * MILLISECOND, 12 * SECOND];

/// The time in which a link carries one chunk of a snapshot. It exceeds the timeout of the chunk's request.
const CHUNK_TIME: Time = 4 * SECOND;

/// The time within which a leader whose large packets are lost must be replaced.
const STUCK_LEADER_BOUND: Time = 15 * SECOND;

/// The number of rounds that a failover may take.
const MAX_ROUNDS: u64 = 3;

impl World {
    pub(super) fn use_real_networks(&mut self) -> CheckResult {
        // The plan's slow disks or network would hide the effect of the links.
        (self.plan.speed.min_fsync, self.plan.speed.fsync_jitter) = (MILLISECOND, MILLISECOND);
        self.plan.speed.apply_jitter = 0;
        self.plan.quality = Quality { min_delay: MILLISECOND, delay_jitter: MILLISECOND, ..self.network.usual() };
        self.network.replace(self.plan.quality);
        for host in 0..self.hosts.len() {
            let Config { read_mode, feature_level, max_feature_level, probe_interval, .. } = self.config(host);
            let small_queue = Config { send_queue_bytes: VALUE_BYTES, message_bytes: VALUE_BYTES, ..Config::default() };
            self.hosts[host].config =
                Config { read_mode, feature_level, max_feature_level, probe_interval, ..small_queue };
            self.crash(host);
            self.start(host)?;
        }
        progress(self)?;
        let Some((group, keys)) = self.group_with_unused_keys::<5>()? else { return Ok(()) };
        self.serve_from_afar(group)?;
        self.fail_over_nearby(group)?;
        self.write_over_thin_links(group, &keys[..4])?;
        self.fail_over_with_large_promises(group, &keys[4])?;
        self.copy_over_thin_links(group, keys.len())?;
        self.lose_large_packets(group, &keys[0])?;
        self.network.set_bandwidth(None);
        keys.iter().try_for_each(|key| self.delete(key, 10 * SECOND).map(drop))?;
        progress(self)
    }

    fn require_rounds(&self, invariant: u32, group: GroupId, (before, most): (u64, u64), what: &str) -> CheckResult {
        let rounds = self.observer.rounds(group).saturating_sub(before);
        require(invariant, rounds <= most, || format!("{what} costs group {group} {rounds} rounds of ballots"))
    }

    /// Sets the distance of `hosts` to all others, and waits until the nodes have measured it.
    fn move_hosts(&mut self, hosts: &[usize], distance: Time) -> CheckResult {
        hosts.iter().for_each(|host| self.network.set_distance(*host, distance));
        self.idle_for(3 * SECOND)
    }

    /// I144: distance and lost packets cause no election, leases last, and a failover takes few ballots.
    fn serve_from_afar(&mut self, group: GroupId) -> CheckResult {
        let hosts = Vec::from_iter(0..self.hosts.len());
        self.move_hosts(&hosts, FAR)?;
        let (round, Some(leader)) = (self.observer.rounds(group), self.leader_of(group)) else { return Ok(()) };
        let lacks_lease = |world: &Self| {
            let (host, now) = (&world.hosts[leader], world.now);
            let gate = host.process.as_ref().and_then(|process| process.node.read_gate(group));
            gate.is_none_or(|gate| gate.permit().remaining(host.clock.instant(now)).is_zero())
        };
        if self.config(leader).read_mode == ReadMode::Lease {
            require(144, !self.idle_until(2 * SECOND, lacks_lease)?, || format!("the lease of host {leader} lapses"))?;
        }
        hosts.iter().for_each(|host| self.network.set_retransmitting(*host, true));
        self.run_until(self.now + 20 * SECOND)?;
        hosts.iter().for_each(|host| self.network.set_retransmitting(*host, false));
        self.require_rounds(144, group, (round, 0), "the distance")?;
        self.power_off(leader);
        self.idle_for(6 * SECOND)?;
        require(144, self.leader_of(group).is_some(), || format!("distant voters of {group} elect no leader"))?;
        self.require_rounds(144, group, (round, MAX_ROUNDS), "a distant failover")?;
        self.power_on(leader)?;
        self.move_hosts(&hosts, 0)
    }

    /// I144: one distant voter does not delay the detection of a near leader's failure.
    fn fail_over_nearby(&mut self, group: GroupId) -> CheckResult {
        let (Some(leader), &[near, far, ..]) = (self.leader_of(group), &self.followers_of(group)[..]) else {
            return Ok(());
        };
        self.move_hosts(&[far], FAR)?;
        let lost = self.hosts[leader].node_id();
        self.power_off(leader);
        let has_noticed = self.idle_until(nanos(Config::default().election_max) + 50 * MILLISECOND, |world| {
            let known = world.hosts[near].process.as_ref().and_then(|process| process.node.leadership(group));
            known.is_none_or(|(leader, _)| leader != lost)
        })?;
        require(144, has_noticed, || format!("host {near} is slow to notice the loss of its near leader"))?;
        self.power_on(leader)?;
        self.move_hosts(&[far], 0)?;
        progress(self)
    }

    /// Limits all links, and returns the time in which they carry one value.
    fn limit_links(&mut self, times: &[Time], has_one_queue: bool) -> Time {
        let time = *self.random.pick(times);
        let bytes_per_second = VALUE_BYTES as u64 * SECOND / time;
        self.network.set_bandwidth(Some(Bandwidth { bytes_per_second, has_one_queue }));
        time
    }

    /// Requires that no link has carried much more than `values` values since the bandwidth was set.
    fn require_single_copies(&self, values: usize, what: &str) -> CheckResult {
        let carried = self.network.most_payload_bytes();
        require(145, carried < (values * VALUE_BYTES + VALUE_BYTES / 2) as u64, || {
            format!("a link carries {carried} bytes for {what} of {values} values")
        })
    }

    /// I145: large writes cause no election, no second copy and no unbounded queue, and they delay no read.
    fn write_over_thin_links(&mut self, group: GroupId, keys: &[Key]) -> CheckResult {
        self.await_idle()?;
        let (round, Some(leader)) = (self.observer.rounds(group), self.leader_of(group)) else { return Ok(()) };
        let (followers, has_one_queue) = (self.followers_of(group), self.random.permille(300));
        let time = self.limit_links(&TRANSFER_TIMES, has_one_queue);
        // The first value is lost on its way, as with a broken connection.
        followers.iter().for_each(|to| self.network.cut(leader, *to, Cut::Drop));
        self.propose_put(&keys[0], VALUE_BYTES, None)?;
        self.idle_for(30 * MILLISECOND)?;
        followers.iter().for_each(|to| self.network.restore(leader, *to, Cut::Drop));
        let has_arrived = self.idle_until(time + 2 * SECOND, |world| world.key_exists(&keys[0]) == Some(true))?;
        require(145, has_arrived, || "a lost large entry is not sent again in time".to_owned())?;
        keys[1..].iter().try_for_each(|key| self.propose_put(key, VALUE_BYTES, None))?;
        self.idle_for(100 * MILLISECOND)?;
        let queued = followers.iter().map(|to| self.network.queued_bytes(leader, *to, self.now)).max();
        require(145, queued < Some(VALUE_BYTES * 5 / 2), || format!("host {leader} queues {queued:?} bytes"))?;
        if !has_one_queue && let Some(request) = self.register_request(leader, PendingRequest::Admin) {
            self.input(leader, Input::Read { request, group })?;
            let is_answered = self.idle_until(200 * MILLISECOND, |world| {
                world.hosts[leader].process.as_ref().is_some_and(|process| !process.requests.contains_key(&request))
            })?;
            require(145, is_answered, || "a read waits for large entries".to_owned())?;
        }
        let exist = |world: &Self| keys.iter().all(|key| world.key_exists(key) == Some(true));
        let are_written = self.idle_until(keys.len() as u64 * time, exist)?;
        self.require_rounds(145, group, (round, 0), "a large write")?;
        require(145, are_written, || "large writes take longer than their bytes".to_owned())?;
        self.idle_for(SECOND)?;
        self.require_single_copies(keys.len(), "the writes")
    }

    /// I145: the followers elect a leader in few ballots, although their promises are slow to arrive.
    fn fail_over_with_large_promises(&mut self, group: GroupId, key: &Key) -> CheckResult {
        let (round, Some(leader)) = (self.observer.rounds(group), self.leader_of(group)) else { return Ok(()) };
        let time = self.limit_links(&TRANSFER_TIMES, false);
        // The links have no history yet, so let a heartbeat cross them first.
        self.idle_for(200 * MILLISECOND)?;
        self.propose_put(key, VALUE_BYTES, None)?;
        self.idle_for(30 * MILLISECOND)?;
        self.power_off(leader);
        // The value crosses a link to the followers, in the promises, and from the new leader.
        let is_written = self.idle_until(6 * time + 5 * SECOND, |world| world.key_exists(key) == Some(true))?;
        self.require_rounds(145, group, (round, MAX_ROUNDS), "a failover with large promises")?;
        require(145, is_written, || format!("group {group} does not recover its large entry"))?;
        self.network.set_bandwidth(None);
        self.power_on(leader)?;
        self.idle_for(3 * time)?;
        progress(self)
    }

    /// I145: a leader whose large entry never arrives is replaced, although its heartbeats do arrive.
    fn lose_large_packets(&mut self, group: GroupId, key: &Key) -> CheckResult {
        self.network.set_bandwidth(None);
        progress(self)?;
        // The other voters must form a majority, because the leader's promise would be large too.
        let has_majority = self.observer.configuration(group).is_some_and(|it| voters(it).len() >= 3);
        let Some(leader) = self.leader_of(group).filter(|_| has_majority) else { return Ok(()) };
        self.limit_links(&[10 * MILLISECOND], false);
        self.network.set_losing_large_packets(leader, true);
        self.propose_put(key, VALUE_BYTES, None)?;
        let is_replaced =
            self.idle_until(STUCK_LEADER_BOUND, |world| world.leader_of(group).is_some_and(|host| host != leader))?;
        self.network.set_losing_large_packets(leader, false);
        require(145, is_replaced, || format!("host {leader} keeps leading, although its large packets are lost"))
    }

    /// I145: a new replica gets each chunk once, and causes no election.
    fn copy_over_thin_links(&mut self, group: GroupId, values: usize) -> CheckResult {
        let Some(host) = self.followers_of(group).pop() else { return Ok(()) };
        if !self.replace_members(group, &[], &[host])? {
            return Ok(());
        }
        let is_removed = |world: &Self| !world.hosts[host].disk.log.replicas.contains_key(&group);
        let (true, Some(added)) = (self.await_step(is_removed)?, self.candidate(host)) else { return Ok(()) };
        let (node, round) = (added.0, self.observer.rounds(group));
        self.limit_links(&[CHUNK_TIME], false);
        self.change_members(group, vec![added], Vec::new())?;
        let votes = |world: &Self| world.observer.configuration(group).is_some_and(|it| voters(it).contains(&node));
        let has_joined = self.idle_until((values as u64 + 3) * CHUNK_TIME, votes)?;
        self.require_single_copies(values, "a copy")?;
        self.require_rounds(145, group, (round, 0), "a copy")?;
        require(145, has_joined, || format!("host {host} gets no copy of group {group} in time"))
    }
}
