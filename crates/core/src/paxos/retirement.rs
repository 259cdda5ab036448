//! The end of a replica: it learns of its removal or merge, stays while peers need it, and then writes a tombstone.

use crate::durable::{MergeTarget, Write};
use crate::effects::Reply;
use crate::group::Configuration;
use crate::group::state::MAX_MEMBERS;
use crate::message::Message;
use crate::paxos::leader::Leader;
use crate::paxos::quorum::Quorum;
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{ConfigurationVersion, Incarnation, NodeId, ReplicaName, RequestId, Slot};
use std::collections::BTreeMap;

/// Unconfirmed reports that this replica was removed.
///
/// The replica keeps voting until a majority of the new configuration confirms the removal. One report is not enough:
/// its sender could fail before the other members learn of the change, and those members would then need this replica's
/// vote.
#[derive(Clone, Debug)]
pub(crate) struct Removal {
    /// The version of the first reported configuration.
    removed_by: ConfigurationVersion,
    /// The newest reported configuration.
    newest: Configuration,
    /// The members that have confirmed the removal, each with the configuration version that it has applied.
    confirmed_by: BTreeMap<NodeId, ConfigurationVersion>,
}

/// The state of a removed replica, which waits until the new members no longer need its data.
#[derive(Clone, Debug)]
pub(crate) struct Retired {
    /// The version of the configuration that removed the replica.
    removed_by: ConfigurationVersion,
    /// The members that have confirmed the removal, each with the configuration version that it has applied.
    confirmed_by: BTreeMap<NodeId, ConfigurationVersion>,
    pub(crate) since: Instant,
    pub(crate) ask_at: Instant,
    /// The request with which this replica, as leader, removed itself. The request succeeds once a majority confirms
    /// the removal.
    pub(super) request: Option<RequestId>,
}

impl Replica {
    /// Enters the retired role after a removal.
    pub(crate) fn retire(&mut self, cx: &mut Context<'_>) {
        let Some(configuration) = &self.state.configuration else { return };
        let removed_by = configuration.version;
        self.state.read_gate.revoke();
        self.step_down(None, cx);
        self.state.fetch = None;
        self.state.pending_ack = None;
        let now = cx.now.instant;
        self.role = Role::Retired(Retired {
            removed_by,
            confirmed_by: BTreeMap::new(),
            since: now,
            ask_at: now,
            request: None,
        });
        if planted::on(Bug::RemovedDeletesAtOnce) {
            self.write_tombstone(None, cx);
        }
    }

    pub(crate) fn tick_retired(&mut self, cx: &mut Context<'_>) {
        let Role::Retired(retired) = &mut self.role else { return };
        if cx.now.instant < retired.ask_at {
            return;
        }
        let is_overdue = cx.now.instant.since(retired.since) >= cx.config.change_timeout * 2;
        if is_overdue.or_bug(Bug::RetiredNeverTimesOut, || false) {
            // Report an unknown outcome to the operator. The removal is decided, but the remaining members may never
            // confirm it if their data stores hang.
            cx.reply_to(retired.request.take(), Reply::Lost);
        }
        // Poll more often while an operator waits for the reply.
        let awaited = retired.request.is_some();
        let timeout = if awaited { cx.config.heartbeat * 2 } else { cx.config.membership_timeout / 3 };
        retired.ask_at = cx.now.instant.after(timeout);
        self.state.ask_membership(cx);
    }

    pub(crate) fn on_ask_membership(&mut self, from: ReplicaName, version: ConfigurationVersion, cx: &mut Context<'_>) {
        self.if_leading(|leading| leading.on_never_added(from, cx));
        self.catch_up_from_peer(from, version, cx);
        let is_final = self.state.answer_membership_query(from, version, cx);
        if !is_final && self.state.report.is_some() && self.state.membership_queries.len() < MAX_MEMBERS {
            self.state.membership_queries.insert(from, version);
        }
    }

    /// Catches up from a peer that has a newer configuration, if no leader supplies that configuration within an
    /// election timeout. The peer may be the only replica that knows the configuration.
    fn catch_up_from_peer(&mut self, from: ReplicaName, version: ConfigurationVersion, cx: &mut Context<'_>) {
        let Some(known) = self.state.configuration.as_ref().map(|known| known.version).filter(|known| *known < version)
        else {
            return;
        };
        let now = cx.now.instant;
        let since = self.state.outdated.filter(|(then, _)| *then == known).map_or(now, |(_, since)| since);
        self.state.outdated = Some((known, since));
        if now.since(since) > cx.config.election_max
            && (!self.ignores_catch_up()).or_bug(Bug::NewerConfigurationIgnored, || false)
        {
            self.state.send(from, Message::CatchUp { first: self.state.decided.next() }, cx);
        }
    }

    /// Sends the configuration to `from` if `from` or this replica was removed. Returns true if this replica is
    /// retired.
    pub(crate) fn send_membership_if_removed(&mut self, from: ReplicaName, cx: &mut Context<'_>) -> bool {
        let retired = matches!(self.role, Role::Retired(_));
        let Some(report) = &self.state.report else { return false };
        let known = if retired { self.state.configuration.as_ref() } else { Some(&report.state.configuration) };
        // This message can make the recipient delete its data. An active member therefore sends it only after it has
        // persisted the configuration as decided.
        let is_durable = self.state.is_configuration_durable().or_bug(Bug::RemovalSentBeforeSync, || true);
        if let Some(known) = known.filter(|known| retired || is_durable && !known.has(from)) {
            let configuration = known.clone();
            self.state.send(from, Message::Membership { configuration }, cx);
            return retired;
        }
        false
    }

    /// Handles a peer's report of its applied configuration.
    pub(crate) fn on_membership(&mut self, from: ReplicaName, configuration: Configuration, cx: &mut Context<'_>) {
        let version = configuration.version;
        let known = self.state.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        let mut reporters = None;
        if version > known {
            let adopted = self.as_leader().is_some_and(Leader::awaits_adopted_configuration);
            if !self.state.is_removed_by(&configuration) {
                if adopted && version > known.next() {
                    // The group already has a newer configuration than the one that this leader found in phase 1. Step
                    // down, so that followers need not wait for this leader to catch up.
                    self.step_down_for(cx.config.election_max * 2, cx);
                }
                self.state.catch_up_with(from, &configuration, cx);
                return;
            }
            // An initial member is a voter even before it has replayed its group's creation, so peers may need its
            // vote.
            let is_initial = self.state.name.incarnation == Incarnation(1);
            let knows =
                self.state.configuration.is_some() || is_initial.or_bug(Bug::ChildRetiresBeforeReplay, || false);
            let counts = knows && !matches!(self.role, Role::Retired(_) | Role::Merged(_));
            if adopted {
                // The configuration that this leader adopted in phase 1 is already decided. Fetch the decided entries
                // from the reporter, which may be the only reachable replica that has them.
                self.state.send(from, Message::CatchUp { first: self.state.decided.next() }, cx);
            }
            if counts {
                reporters = self.state.record_removal_report(from, &configuration, cx);
                if reporters.is_none() {
                    return;
                }
            }
            if let Role::Leader(leader) = &mut self.role {
                // Lease grants from the old members do not count in the new configuration.
                leader.discard_lease();
            }
            // This replica receives no more entries. From now on it polls the members of the newer configuration.
            self.state.configuration = Some(configuration);
            self.state.configuration_slot = self.state.configuration_slot.max(self.state.decided);
            if !matches!(self.role, Role::Retired(_) | Role::Merged(_)) {
                self.retire(cx);
            }
        }
        let Some(newest) = self.state.configuration.clone() else { return };
        let Role::Retired(retired) = &mut self.role else { return };
        retired.confirmed_by.extend(reporters.unwrap_or_default());
        if version >= retired.removed_by {
            retired.confirmed_by.insert(from.node, version);
        }
        let confirmed = &retired.confirmed_by;
        if Quorum::majority(&newest).is_met(|node| confirmed.contains_key(&node)) {
            self.answer_for_removal(cx);
            self.dismiss(cx);
        }
    }

    /// Reports success for the request with which this replica, as leader, removed itself.
    fn answer_for_removal(&mut self, cx: &mut Context<'_>) {
        if let Role::Retired(retired) = &mut self.role {
            cx.reply_to(retired.request.take(), Reply::Done);
        }
    }

    /// Deletes the replica, now that no other node needs its data.
    fn dismiss(&mut self, cx: &mut Context<'_>) {
        self.state.dismissed = true;
        // Keep the replica while another group on this node depends on it. After a crash, that group would need the
        // replica to repeat a split or a range transfer that is not flushed yet.
        if !self.state.is_needed_here(cx) {
            self.write_tombstone(None, cx);
        }
    }

    /// Writes the replica's tombstone.
    fn write_tombstone(&mut self, merged: Option<MergeTarget>, cx: &mut Context<'_>) {
        if std::mem::replace(&mut self.state.tombstoned, true) {
            return;
        }
        if self.is_leader() {
            self.step_down(None, cx);
        }
        self.answer_for_removal(cx);
        self.state.conclude_leader_transfer(None, cx);
        self.state.merger = merged;
        if !planted::on(Bug::TombstoneForgotten) {
            let (replica, removed_by, configuration) =
                (self.state.name, self.state.ruled_out(), self.state.configuration.clone());
            cx.write(Write::Tombstone { replica, removed_by, merged, configuration });
        }
    }

    /// Enters the merged role. Another group has absorbed this group, and the absorbing group's replica on this node
    /// has taken over the data.
    pub(crate) fn on_merged(&mut self, merger: MergeTarget, cx: &mut Context<'_>) {
        self.state.read_gate.revoke();
        self.state.persist_decided(cx);
        self.state.conclude_recovery(merger, cx);
        self.step_down(None, cx);
        self.state.fetch = None;
        self.state.pending_ack = None;
        self.state.stalled = None;
        self.state.rebuild = None;
        self.state.report = None;
        self.answer_for_removal(cx);
        self.role = Role::Merged(merger);
    }

    /// Deletes the replica of a merged group, whose data is no longer needed.
    pub(crate) fn on_settled(&mut self, merger: MergeTarget, cx: &mut Context<'_>) {
        self.state.read_gate.revoke();
        self.state.conclude_recovery(merger, cx);
        self.write_tombstone(Some(merger), cx);
    }

    /// Handles a report that the group's merge is complete. If another group on this node still needs this replica, the
    /// replica stays and asks about the merge again later.
    pub(crate) fn on_gone(&mut self, merger: MergeTarget, cx: &mut Context<'_>) {
        self.state.dismissed = true;
        if !self.state.is_needed_here(cx) {
            self.on_settled(merger, cx);
        }
    }

    /// Deletes the replica because its group was recovered without it.
    pub(crate) fn on_left_out(&mut self, cx: &mut Context<'_>) {
        self.state.read_gate.revoke();
        self.write_tombstone(None, cx);
    }

    /// Handles a message in the merged role: the replica no longer votes, but still serves catch-up.
    pub(crate) fn answer_merged(&mut self, from: ReplicaName, message: Message, cx: &mut Context<'_>) {
        match message {
            Message::CatchUp { first } => self.on_catch_up(from, first, cx),
            Message::PreVote { .. }
            | Message::Prepare { .. }
            | Message::Accept { .. }
            | Message::AskMembership { .. }
            | Message::SnapshotPull { .. }
            | Message::SnapshotDeclined { .. } => {
                let decided = self.state.decided;
                self.state.send(from, Message::Merged { decided }, cx);
            }
            Message::PreVoted { .. }
            | Message::Promise { .. }
            | Message::Refuse { .. }
            | Message::Accepted { .. }
            | Message::QuarantinedAccepted { .. }
            | Message::Decided { .. }
            | Message::Truncated { .. }
            | Message::SnapshotChunk { .. }
            | Message::TransferLeader { .. }
            | Message::Membership { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::Diverged { .. }
            | Message::Merged { .. } => {}
        }
    }
}

impl ReplicaState {
    /// Answers `AskMembership`. Returns false if this replica cannot confirm the sender's configuration yet.
    fn answer_membership_query(&self, from: ReplicaName, version: ConfigurationVersion, cx: &mut Context<'_>) -> bool {
        let Some(report) = &self.report else { return true };
        let configuration = report.state.configuration.clone();
        // This reply makes a removed replica delete its data, so confirm a removal only after persisting that the
        // removal is decided. Otherwise, after a crash, the local replica could see the configuration as undecided and
        // need votes from replicas that no longer exist.
        let newest = self.configuration.as_ref().is_some_and(|known| known.version == configuration.version);
        let has_imported = self.durably_applied(cx) >= report.applied;
        let confirmed = newest && self.is_configuration_durable() && has_imported;
        if !configuration.has(from) && !confirmed {
            return false;
        }
        // Reply only if the sender has an older configuration or is not a member. A removed replica needs the reply as
        // confirmation, even if it already knows this version.
        if configuration.version > version || !configuration.has(from) {
            self.send(from, Message::Membership { configuration }, cx);
        }
        version <= report.state.configuration.version
    }

    /// Answers the waiting queries that this replica can now confirm.
    pub(crate) fn answer_membership_queries(&mut self, cx: &mut Context<'_>) {
        if self.membership_queries.is_empty() {
            return;
        }
        let applied = self.report.as_ref().map(|report| report.state.configuration.version);
        let mut queries = std::mem::take(&mut self.membership_queries);
        queries.retain(|from, version| applied < Some(*version) || !self.answer_membership_query(*from, *version, cx));
        self.membership_queries = queries;
    }

    /// Asks all known members for their applied configuration.
    pub(crate) fn ask_membership(&mut self, cx: &mut Context<'_>) {
        for other in self.others() {
            self.ask_membership_of(other, cx);
        }
        self.ask_successors(cx);
    }

    /// Asks one replica for its applied configuration.
    pub(crate) fn ask_membership_of(&mut self, other: ReplicaName, cx: &mut Context<'_>) {
        let configuration = self.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        self.send(other, Message::AskMembership { configuration }, cx);
    }

    /// Returns true if the newest configuration would still be known as decided after a crash.
    pub(crate) fn is_configuration_durable(&self) -> bool {
        self.configuration_slot <= self.decided_on_disk.max(self.flushed)
    }

    /// Records a report of this replica's removal. Returns the reporters once they form a majority of the newest
    /// reported configuration.
    fn record_removal_report(
        &mut self,
        from: ReplicaName,
        configuration: &Configuration,
        cx: &mut Context<'_>,
    ) -> Option<BTreeMap<NodeId, ConfigurationVersion>> {
        let version = configuration.version;
        let removal = self.removal.get_or_insert_with(|| Removal {
            removed_by: version,
            newest: Configuration { version: ConfigurationVersion(0), ..configuration.clone() },
            confirmed_by: BTreeMap::new(),
        });
        if version >= removal.removed_by {
            removal.confirmed_by.insert(from.node, version);
        }
        let is_newer = version > removal.newest.version;
        if is_newer {
            removal.newest = configuration.clone();
        }
        let (newest, confirmed) = (&removal.newest, &removal.confirmed_by);
        if Quorum::majority(newest).is_met(|node| confirmed.contains_key(&node)) {
            return self.removal.take().map(|removal| removal.confirmed_by);
        }
        if is_newer {
            self.membership_query_at = cx.now.instant.after(cx.config.heartbeat * 2);
            self.ask_successors(cx);
        }
        None
    }

    /// Asks the members of the reported configuration to confirm this replica's removal.
    pub(crate) fn ask_successors(&mut self, cx: &mut Context<'_>) {
        let Some(removal) = &self.removal else { return };
        let known = self.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        for member in removal.newest.members.iter().filter(|member| member.node != self.name.node) {
            let to = ReplicaName { node: member.node, incarnation: member.incarnation, ..self.name };
            self.send_to((to, Some(member.address.clone())), Message::AskMembership { configuration: known }, cx);
        }
    }

    /// Asks `reporter` for the entries up to a newer configuration that includes this replica. If `reporter` is no
    /// longer a member, it may have deleted those entries, so all members are asked too.
    fn catch_up_with(&self, reporter: ReplicaName, configuration: &Configuration, cx: &mut Context<'_>) {
        let first = self.decided.next();
        self.send(reporter, Message::CatchUp { first }, cx);
        if configuration.has(reporter) {
            return;
        }
        for member in configuration.members.iter().filter(|member| member.node != self.name.node) {
            let to = ReplicaName { node: member.node, incarnation: member.incarnation, ..self.name };
            self.send_to((to, Some(member.address.clone())), Message::CatchUp { first }, cx);
        }
    }

    /// Returns true if `configuration` excludes this replica. Configurations from before the replica was added do not
    /// count.
    pub(crate) fn is_removed_by(&self, configuration: &Configuration) -> bool {
        configuration.version.0 >= self.name.incarnation.0 && !configuration.has(self.name)
    }

    /// Returns true if the newest known configuration removes this replica.
    pub(crate) fn is_removed(&self) -> bool {
        self.configuration.as_ref().is_some_and(|configuration| self.is_removed_by(configuration))
    }

    /// Returns the highest incarnation that this replica's tombstone forbids. The node may have been added again with a
    /// later incarnation, which must stay allowed.
    pub(crate) fn ruled_out(&self) -> Incarnation {
        let Some(configuration) = &self.configuration else { return self.name.incarnation };
        match configuration.member(self.name.node) {
            Some(again) if again.incarnation > self.name.incarnation => Incarnation(again.incarnation.0 - 1),
            Some(_) | None => Incarnation(configuration.version.0),
        }
    }

    /// Handles a peer's report that this group was merged into another. Requests any missing decided entries from that
    /// peer, up to the entry that sealed (froze) the range for the merge.
    pub(crate) fn on_merged_away(&mut self, from: ReplicaName, decided: Slot, cx: &mut Context<'_>) {
        self.reported_merged = true;
        if decided > self.decided {
            let first = self.decided.next();
            self.send(from, Message::CatchUp { first }, cx);
        }
    }
}
