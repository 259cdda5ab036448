//! Invariants of consensus: agreement, quorums, and durability before replies.

use super::Observer;
use crate::disk::Log;
use crate::history::Time;
use crate::invariants::{CheckResult, require};
use scatter_core::codec::{Decode, Encode};
use scatter_core::durable::Write;
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::group::Configuration;
use scatter_core::message::{Ack, Envelope, Message};
use scatter_core::types::{Ballot, GroupId, NodeId, ReplicaName, Slot};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

impl Observer {
    /// Records that `writes` have become durable in `log`.
    pub fn on_durable(&mut self, log: &Log, writes: &[Write]) {
        for write in writes {
            match write {
                Write::Accept { group, ballot, first, entries } => {
                    let Some(name) = log.replicas.get(group).map(|replica| replica.replica) else { continue };
                    let may_fork = self.rollback.is_some();
                    let record = self.group(*group);
                    for (slot, entry) in (first.0..).zip(entries) {
                        let slot = record.slot(Slot(slot));
                        if slot.decided == 0 || may_fork {
                            slot.accepted.push((name, *ballot, digest(entry)));
                        }
                    }
                }
                Write::Tombstone { replica, .. } => {
                    self.group(replica.group).tombstoned.insert(*replica);
                }
                Write::HardState { group, state } => {
                    self.group(*group).rounds.insert(state.promised.round);
                }
                Write::Node { .. }
                | Write::Peer { .. }
                | Write::Votes { .. }
                | Write::Create { .. }
                | Write::Truncate { .. } => {}
            }
        }
    }

    /// Returns the number of different rounds that the group's replicas have promised.
    pub fn rounds(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |record| record.rounds.len() as u64)
    }

    /// Records that a host treats `entry` as decided at `slot`.
    ///
    /// # Errors
    /// I1: a different entry was decided at that slot. I2: no majority has accepted the entry in one ballot. I11:
    /// configuration versions are not consecutive.
    pub fn on_decided(&mut self, host: usize, group: GroupId, slot: Slot, entry: &Entry) -> CheckResult {
        let found = digest(entry);
        if self.is_outdated(group) || self.decides_lost_entry(host, group, slot, found)? {
            return Ok(());
        }
        let lost_disks = &self.lost_disks;
        let record = self.groups.entry(group).or_default();
        let known = record.slot(slot).decided;
        if known != 0 {
            return require(1, known == found, || {
                format!("host {host} decided {entry:?} at slot {slot} of group {group}; another host disagrees")
            });
        }
        let accepted = std::mem::take(&mut record.slot(slot).accepted);
        record.slot(slot).decided = found;
        let next = if entry.kind == EntryKind::Configuration {
            Configuration::from_all(entry.body.clone()).ok()
        } else {
            None
        };
        let sets: Vec<&Configuration> = record.configuration_for(slot).into_iter().chain(&next).collect();
        let ballots: BTreeSet<Ballot> = accepted.iter().map(|(_, ballot, _)| *ballot).collect();
        let chosen = ballots.iter().any(|ballot| {
            sets.iter().all(|set| {
                let votes = set.voters().filter(|member| {
                    accepted.iter().any(|(name, in_ballot, what)| {
                        in_ballot == ballot
                            && *what == found
                            && name.node == member.node
                            && name.incarnation == member.incarnation
                    })
                });
                votes.count() >= set.majority()
            })
        });
        let survivors = &record.survivors;
        let left = !survivors.is_empty()
            && ballots.iter().any(|ballot| {
                survivors.iter().all(|node| {
                    let mut votes = accepted.iter();
                    votes.any(|(name, in_ballot, what)| in_ballot == ballot && *what == found && name.node == *node)
                })
            });
        require(2, chosen || left, || {
            format!("host {host} decided slot {slot} of group {group} without a quorum: {accepted:?} of {sets:?}")
        })?;
        if let Some(next) = next {
            if record.survivors.is_empty() {
                let applied_by = |node| {
                    if lost_disks.contains(&node) {
                        slot
                    } else {
                        record.applied_by.get(&node).copied().unwrap_or_default()
                    }
                };
                record.unchecked_changes.push((slot, next.voters().map(|member| applied_by(member.node)).collect()));
            }
            let last = record.configurations.last().map(|(_, last)| last.version).unwrap_or_default();
            require(11, next.version == last.next(), || format!("configuration {} follows {last}", next.version))?;
            record.configurations.push((slot, next));
            self.check_demotion(group)?;
        }
        Ok(())
    }

    /// Records an Accept in `ballot`. For the ballot's first Accept, returns the configuration that must have elected
    /// the leader.
    pub fn on_accept_sent(&mut self, group: GroupId, ballot: Ballot, first: Slot) -> Option<Configuration> {
        let record = self.group(group);
        if !record.led.insert(ballot) || record.outdated {
            return None;
        }
        record.configuration_for(first).cloned()
    }

    /// Returns true if `node` has led `group` in ballot `since` or a later one.
    #[must_use]
    pub fn has_led(&self, group: GroupId, node: NodeId, since: Ballot) -> bool {
        let led = self.groups.get(&group).map(|record| &record.led);
        led.is_some_and(|led| led.range(since..).any(|ballot| ballot.node == node))
    }

    /// Records the entries that the leader of `ballot` proposes.
    ///
    /// # Errors
    /// I26: an entry follows an undecided configuration entry.
    pub fn on_proposal(
        &mut self,
        host: usize,
        group: GroupId,
        ballot: Ballot,
        first: Slot,
        entries: &[Entry],
    ) -> CheckResult {
        let record = self.group(group);
        for (slot, entry) in (first.0..).map(Slot).zip(entries) {
            if let Some(before) = record.proposed.get(&ballot).copied().filter(|before| *before < slot) {
                let decided = record.slot(before).decided != 0;
                require(26, decided, || {
                    format!("host {host} proposes slot {slot} of group {group} past the configuration at {before}")
                })?;
            }
            if entry.kind == EntryKind::Configuration {
                record.proposed.insert(ballot, slot);
            }
        }
        Ok(())
    }

    /// Checks a log entry that a host considers decided.
    ///
    /// # Errors
    /// I1: a different entry was decided at that slot.
    pub fn check_log_entry(&self, host: usize, group: GroupId, slot: Slot, entry: &Entry) -> CheckResult {
        let known = self.groups.get(&group).and_then(|record| record.slots.get(slot.0 as usize));
        let decided = known.map_or(0, |record| record.decided);
        let is_excused = self.is_outdated(group) || self.has_diverged(host, group);
        require(1, decided == 0 || decided == digest(entry) || is_excused, || {
            format!("host {host} has {entry:?} in its log, but slot {slot} of group {group} was decided differently")
        })
    }

    /// Records an acknowledged write. `held` reports whether a replica has a slot on disk.
    ///
    /// # Errors
    /// I9: the newest acknowledged slot is not durable on a majority of the current voters.
    pub fn on_acknowledged(
        &mut self,
        group: GroupId,
        slot: Slot,
        now: Time,
        held: &dyn Fn(ReplicaName, Slot) -> bool,
    ) -> CheckResult {
        let record = self.groups.entry(group).or_default();
        if slot > record.acknowledged {
            record.acknowledged = slot;
            record.acknowledgements.push((now, slot));
        }
        if record.ended || record.outdated {
            // The group was merged into another group, or it lost a majority of its voters and some decided entries
            // with them. The voters need not hold the slot, so only the final linearizability check verifies the
            // group's writes.
            return Ok(());
        }
        let slot = record.acknowledged;
        if self.rollback.as_ref().is_some_and(|rollback| rollback.is_former(record.slot(slot).decided)) {
            // Only the writes after a rollback must be on a majority.
            return Ok(());
        }
        let Some((_, configuration)) = record.configurations.last() else { return Ok(()) };
        let holders = configuration
            .voters()
            .filter(|member| {
                let name = ReplicaName { group, node: member.node, incarnation: member.incarnation };
                self.lost_disks.contains(&member.node) || held(name, slot)
            })
            .count();
        require(9, holders >= configuration.majority(), || {
            format!("acknowledged slot {slot} of group {group} is durable on only {holders} of {configuration:?}")
        })
    }

    /// Returns the newest slot of a group that was acknowledged before `since`.
    #[must_use]
    pub fn acknowledged_before(&self, group: GroupId, since: Time) -> Slot {
        let Some(record) = self.groups.get(&group) else { return Slot(0) };
        let before = record.acknowledgements.partition_point(|(at, _)| *at < since);
        before.checked_sub(1).map_or(Slot(0), |index| record.acknowledgements[index].1)
    }

    /// Checks the claim that a replica at slot `applied` has every write acknowledged before `since`.
    ///
    /// # Errors
    /// I23: the replica lacks such a write.
    pub fn check_freshness(&self, group: GroupId, applied: Slot, since: Time) -> CheckResult {
        let newest = self.acknowledged_before(group, since);
        require(23, applied >= newest, || {
            format!("a replica of group {group} at slot {applied} claims to be fresh but lacks slot {newest}")
        })
    }

    /// Checks a replica's outgoing message against its disk. `flushed` is the last durable slot in its data store.
    ///
    /// # Errors
    /// I4: the message depends on state that is not yet durable. I13: the sender is tombstoned.
    pub fn check_message(&self, log: &Log, flushed: Slot, envelope: &Envelope) -> CheckResult {
        let name = envelope.from;
        let dead = log
            .tombstones
            .iter()
            .map(|tombstone| tombstone.replica)
            .any(|dead| dead.group == name.group && dead.node == name.node && dead.incarnation >= name.incarnation);
        let replica = log.replicas.get(&name.group).filter(|replica| replica.replica == name);
        let promised = replica.map(|replica| replica.hard.promised).unwrap_or_default();
        let needs = match &envelope.message {
            Message::Promise { ballot, .. } => Some(*ballot),
            Message::Accepted { ack, .. } | Message::QuarantinedAccepted { ack, .. } => Some(ack.ballot),
            Message::Prepare { ballot, .. } | Message::Accept { ballot, .. } => Some(*ballot),
            Message::PreVote { .. }
            | Message::PreVoted { .. }
            | Message::Refuse { .. }
            | Message::CatchUp { .. }
            | Message::Decided { .. }
            | Message::Truncated { .. }
            | Message::SnapshotPull { .. }
            | Message::SnapshotChunk { .. }
            | Message::SnapshotDeclined { .. }
            | Message::TransferLeader { .. }
            | Message::AskMembership { .. }
            | Message::Membership { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::Diverged { .. }
            | Message::Merged { .. } => None,
        };
        let Some(ballot) = needs else { return Ok(()) };
        require(13, !dead, || format!("{name} votes after its tombstone: {:?}", envelope.message))?;
        require(4, promised >= ballot, || {
            format!("{name} sends in ballot {ballot}, but its durable promise is {promised}: {:?}", envelope.message)
        })?;
        if let Some(Ack { lease_nanos, .. }) = envelope.message.ack() {
            Self::check_lease_grant(log, *lease_nanos)?;
        }
        if let (Some(Ack { through, .. }), Some(replica)) = (envelope.message.ack(), replica) {
            // The data store covers all slots up to `floor`, so the log need not hold those slots.
            let floor = replica.truncated.max(flushed);
            let count = replica.entries.range(floor.next()..).take_while(|(slot, _)| *slot <= through).count();
            let held = floor.0 + count as u64 >= through.0;
            require(4, held, || format!("{name} acknowledges slot {through}, which its disk does not hold"))?;
        }
        Ok(())
    }

    /// I4: a node grants a lease only after persisting the lease's duration. After a restart, the node then knows how
    /// long to wait for its grants to expire.
    pub fn check_lease_grant(log: &Log, lease_nanos: u64) -> CheckResult {
        let known = log.node.as_ref().map_or(0, |record| record.longest_lease_nanos);
        require(4, lease_nanos <= known, || {
            format!("a lease of {lease_nanos} ns is granted, but the longest persisted lease is {known} ns")
        })
    }
}

fn digest(entry: &Entry) -> u64 {
    xxh3_64(&entry.to_bytes()) | 1
}
