//! The end of a replica: it learns that it was removed or its group merged away, stays while anybody needs it, and
//! leaves a tombstone.

use crate::durable::{Merger, Write};
use crate::effects::Reply;
use crate::group::Configuration;
use crate::message::Message;
use crate::paxos::leader::Leader;
use crate::paxos::quorum::Quorum;
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{ConfigurationVersion, Incarnation, NodeId, ReplicaName, RequestId, Slot};
use std::collections::BTreeMap;

/// What a member was told by members of a set that does without it. Until a majority of them has said so it goes on as if it had not been told: the
/// one who said it may be lost before anybody else knows, and then the others need its vote.
#[derive(Clone, Debug)]
pub(crate) struct Removal {
    /// The first set that it was told of.
    removed_by: ConfigurationVersion,
    /// The newest one.
    newest: Configuration,
    /// Who has said that they applied it.
    told: BTreeMap<NodeId, ConfigurationVersion>,
}

/// Removed: waits until the others hold what it holds.
#[derive(Clone, Debug)]
pub(crate) struct Retired {
    /// The configuration that does without it.
    removed_by: ConfigurationVersion,
    /// Which members have told that they applied it.
    told: BTreeMap<NodeId, ConfigurationVersion>,
    pub(crate) since: Instant,
    pub(crate) ask_at: Instant,
    /// Who ordered, of the leader that this was, the change that removed it: done once the others know.
    pub(super) request: Option<RequestId>,
}

impl Replica {
    /// Becomes a removed replica.
    pub(crate) fn retire(&mut self, cx: &mut Context<'_>) {
        let Some(configuration) = &self.state.configuration else { return };
        let removed_by = configuration.version;
        self.state.word.withdraw();
        self.step_down(None, cx);
        self.state.fetch = None;
        self.state.owed = None;
        let now = cx.now.instant;
        self.role =
            Role::Retired(Retired { removed_by, told: BTreeMap::new(), since: now, ask_at: now, request: None });
        if planted::on(Bug::RemovedForgetsAtOnce) {
            self.bury_with(None, cx);
        }
    }

    pub(crate) fn tick_retired(&mut self, cx: &mut Context<'_>) {
        let Role::Retired(retired) = &mut self.role else { return };
        if cx.now.instant < retired.ask_at {
            return;
        }
        let is_overdue = cx.now.instant.since(retired.since) >= cx.config.change_patience * 2;
        if is_overdue.or_bug(Bug::RetiredAwaitsForEver, || false) {
            // The set is decided, and its stores may hang.
            cx.reply_to(retired.request.take(), Reply::Lost);
        }
        // Who ordered its removal waits for the answer.
        let awaited = retired.request.is_some();
        let patience = if awaited { cx.config.heartbeat * 2 } else { cx.config.membership_patience / 3 };
        retired.ask_at = cx.now.instant.after(patience);
        self.state.ask_membership(cx);
    }

    pub(crate) fn on_ask_membership(&mut self, from: ReplicaName, version: ConfigurationVersion, cx: &mut Context<'_>) {
        self.if_leading(|leading| leading.on_never_added(from, cx));
        self.learn_of_asker(from, version, cx);
        let Some(report) = &self.state.report else { return };
        let configuration = report.state.configuration.clone();
        // A removed replica forgets what it holds on the strength of this answer, so it must outlive a crash of this node:
        // what was applied in memory alone would leave the one that is asked with an undecided entry and nobody to ask.
        let newest = self.state.configuration.as_ref().is_some_and(|known| known.version == configuration.version);
        let assembled = self.state.assembled_through(cx) >= report.applied;
        let told = newest && self.state.is_configured_for_good() && assembled;
        if !configuration.has(from) && !told {
            return;
        }
        // Silence would do for a member that knows as much; a removed one waits for the answer.
        if configuration.version > version || !configuration.has(from) {
            self.state.send(from, Message::Membership { configuration }, cx);
        }
    }

    /// An asker knows of a later set. A leader usually tells of it within a moment; if none does, the asker may be the only one to know.
    fn learn_of_asker(&mut self, from: ReplicaName, version: ConfigurationVersion, cx: &mut Context<'_>) {
        let Some(known) = self.state.configuration.as_ref().map(|known| known.version).filter(|known| *known < version)
        else {
            return;
        };
        let now = cx.now.instant;
        let since = self.state.outdated.filter(|(then, _)| *then == known).map_or(now, |(_, since)| since);
        self.state.outdated = Some((known, since));
        if now.since(since) > cx.config.election_max && (!self.needs_no_news()).or_bug(Bug::SuccessorUntold, || false) {
            self.state.send(from, Message::CatchUp { first: self.state.decided.next() }, cx);
        }
    }

    /// Tells a replica that speaks as a member that this one knows better. True if this replica is retired.
    pub(crate) fn tell_membership_if_removed(&mut self, from: ReplicaName, cx: &mut Context<'_>) -> bool {
        let retired = matches!(self.role, Role::Retired(_));
        let Some(report) = &self.state.report else { return false };
        let known = if retired { self.state.configuration.as_ref() } else { Some(&report.state.configuration) };
        // Whoever is told so may forget all it holds: the disk must know, as for an answer to somebody who asks.
        let for_good = self.state.is_configured_for_good().or_bug(Bug::RemovalToldUnsynced, || true);
        if let Some(known) = known.filter(|known| retired || for_good && !known.has(from)) {
            let configuration = known.clone();
            self.state.send(from, Message::Membership { configuration }, cx);
            return retired;
        }
        false
    }

    /// A member told what configuration it has applied.
    pub(crate) fn on_membership(&mut self, from: ReplicaName, configuration: Configuration, cx: &mut Context<'_>) {
        let version = configuration.version;
        let known = self.state.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        let mut heard = None;
        if version > known {
            let adopted = self.as_leader().is_some_and(Leader::awaits_adopted_configuration);
            if !self.state.is_removed_by(&configuration) {
                if adopted && version > known.next() {
                    // The group has moved past the adopted configuration. Followers must not wait for this leader to catch up.
                    self.step_down_for(cx.config.election_max * 2, cx);
                }
                self.state.catch_up_with(from, &configuration, cx);
                return;
            }
            // Who does not know that it votes may do so all the same: a member from the beginning may have yet to replay how its group was
            // born, and others may need its vote though it holds nothing.
            let from_birth = self.state.name.incarnation == Incarnation(1);
            let knows = self.state.configuration.is_some() || from_birth.or_bug(Bug::UnbornRetires, || false);
            let counts = knows && !matches!(self.role, Role::Retired(_) | Role::Merged(_));
            if adopted {
                // What it adopted was decided long ago, and whoever says so may be the only one that it reaches.
                self.state.send(from, Message::CatchUp { first: self.state.decided.next() }, cx);
            }
            if counts {
                heard = self.state.hear_of_removal(from, &configuration, cx);
                if heard.is_none() {
                    return;
                }
            }
            if let Role::Leader(leader) = &mut self.role {
                // Answers that it had are not those of a majority of another set.
                leader.forget_lease();
            }
            // The others went on without this replica; what it lacks it will never get. The set to ask is the newer one.
            self.state.configuration = Some(configuration);
            self.state.configuration_slot = self.state.configuration_slot.max(self.state.decided);
            if !matches!(self.role, Role::Retired(_) | Role::Merged(_)) {
                self.retire(cx);
            }
        }
        let Some(newest) = self.state.configuration.clone() else { return };
        let Role::Retired(retired) = &mut self.role else { return };
        retired.told.extend(heard.unwrap_or_default());
        if version >= retired.removed_by {
            retired.told.insert(from.node, version);
        }
        let told = &retired.told;
        if Quorum::majority(&newest).is_met(|node| told.contains_key(&node)) {
            self.answer_for_removal(cx);
            self.forget(cx);
        }
    }

    /// The members that are left know that they are: who ordered it of the leader that this was hears that it is done.
    fn answer_for_removal(&mut self, cx: &mut Context<'_>) {
        if let Role::Retired(retired) = &mut self.role {
            cx.reply_to(retired.request.take(), Reply::Done);
        }
    }

    /// Everything this replica holds is safe with others: it goes for good.
    fn forget(&mut self, cx: &mut Context<'_>) {
        self.state.dismissed = true;
        // What other machines here were made of from this log must outlive it.
        if !self.state.is_needed_here(cx) {
            self.bury_with(None, cx);
        }
    }

    /// Ends this replica for good.
    fn bury_with(&mut self, merged: Option<Merger>, cx: &mut Context<'_>) {
        if std::mem::replace(&mut self.state.gone, true) {
            return;
        }
        if self.is_leader() {
            self.step_down(None, cx);
        }
        self.answer_for_removal(cx);
        self.state.conclude_hand_over(None, cx);
        self.state.merger = merged;
        if !planted::on(Bug::TombstoneForgotten) {
            let (replica, removed_by, configuration) =
                (self.state.name, self.state.ruled_out(), self.state.configuration.clone());
            cx.write(Write::Tombstone { replica, removed_by, merged, configuration });
        }
    }

    /// The machine was taken over by the group's gainer beside it.
    pub(crate) fn on_merged(&mut self, merger: Merger, cx: &mut Context<'_>) {
        self.state.word.withdraw();
        self.state.settle(cx);
        self.state.conclude_recovery(merger, cx);
        self.step_down(None, cx);
        self.state.fetch = None;
        self.state.owed = None;
        self.state.stalled = None;
        self.state.report = None;
        self.answer_for_removal(cx);
        self.role = Role::Merged(merger);
    }

    /// Nobody needs what this replica of a merged group holds any more.
    pub(crate) fn on_settled(&mut self, merger: Merger, cx: &mut Context<'_>) {
        self.state.word.withdraw();
        self.bury_with(Some(merger), cx);
    }

    /// Its group is gone elsewhere, with all that it had. Who is needed here for something else asks again.
    pub(crate) fn on_gone(&mut self, merger: Merger, cx: &mut Context<'_>) {
        self.state.dismissed = true;
        if !self.state.is_needed_here(cx) {
            self.on_settled(merger, cx);
        }
    }

    /// The survivors of its group go on without this replica.
    pub(crate) fn on_left_out(&mut self, cx: &mut Context<'_>) {
        self.state.word.withdraw();
        self.bury_with(None, cx);
    }

    /// A replica whose group ended here votes no more. It helps those that lag.
    pub(crate) fn answer_merged(&mut self, from: ReplicaName, message: Message, cx: &mut Context<'_>) {
        match message {
            Message::CatchUp { first } => self.on_catch_up(from, first, cx),
            Message::PreVote { .. }
            | Message::Prepare { .. }
            | Message::Accept { .. }
            | Message::AskMembership { .. }
            | Message::SnapshotPull { .. } => {
                let decided = self.state.decided;
                self.state.send(from, Message::Merged { decided }, cx);
            }
            Message::PreVoted { .. }
            | Message::Promise { .. }
            | Message::Refuse { .. }
            | Message::Accepted { .. }
            | Message::Decided { .. }
            | Message::Truncated { .. }
            | Message::SnapshotChunk { .. }
            | Message::HandOver { .. }
            | Message::Membership { .. }
            | Message::ReadAsk { .. }
            | Message::ReadVouch { .. }
            | Message::Merged { .. } => {}
        }
    }
}

impl ReplicaState {
    /// Asks everybody what configuration they have applied.
    pub(crate) fn ask_membership(&mut self, cx: &mut Context<'_>) {
        for other in self.others() {
            self.ask_membership_of(other, cx);
        }
        self.ask_successors(cx);
    }

    /// Asks one replica what configuration it has applied.
    pub(crate) fn ask_membership_of(&mut self, other: ReplicaName, cx: &mut Context<'_>) {
        let configuration = self.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        self.send(other, Message::AskMembership { configuration }, cx);
    }

    /// Whether the newest configuration known here is still known to be decided after a crash.
    pub(crate) fn is_configured_for_good(&self) -> bool {
        self.configuration_slot <= self.decided_on_disk.max(self.flushed)
    }

    /// A member of a later set says that this voter is not in it. Who said so, once those are a majority of the newest set told of.
    fn hear_of_removal(
        &mut self,
        from: ReplicaName,
        configuration: &Configuration,
        cx: &mut Context<'_>,
    ) -> Option<BTreeMap<NodeId, ConfigurationVersion>> {
        let version = configuration.version;
        let removal = self.removal.get_or_insert_with(|| Removal {
            removed_by: version,
            newest: Configuration { version: ConfigurationVersion(0), ..configuration.clone() },
            told: BTreeMap::new(),
        });
        if version >= removal.removed_by {
            removal.told.insert(from.node, version);
        }
        let is_newer = version > removal.newest.version;
        if is_newer {
            removal.newest = configuration.clone();
        }
        let (newest, told) = (&removal.newest, &removal.told);
        if Quorum::majority(newest).is_met(|node| told.contains_key(&node)) {
            return self.removal.take().map(|removal| removal.told);
        }
        if is_newer {
            self.ask_at = cx.now.instant.after(cx.config.heartbeat * 2);
            self.ask_successors(cx);
        }
        None
    }

    /// Asks the members of the set that this voter is said not to be in.
    pub(crate) fn ask_successors(&mut self, cx: &mut Context<'_>) {
        let Some(removal) = &self.removal else { return };
        let known = self.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        for member in removal.newest.members.iter().filter(|member| member.node != self.name.node) {
            let to = ReplicaName { node: member.node, incarnation: member.incarnation, ..self.name };
            self.send_to((to, Some(member.address.clone())), Message::AskMembership { configuration: known }, cx);
        }
    }

    /// A later configuration has this replica: asks whoever told of it for what lies between. A teller that is no member there
    /// may hold nothing any more, or be the last that does; so all those are asked as well that are.
    fn catch_up_with(&self, teller: ReplicaName, configuration: &Configuration, cx: &mut Context<'_>) {
        let first = self.decided.next();
        self.send(teller, Message::CatchUp { first }, cx);
        if configuration.has(teller) {
            return;
        }
        for member in configuration.members.iter().filter(|member| member.node != self.name.node) {
            let to = ReplicaName { node: member.node, incarnation: member.incarnation, ..self.name };
            self.send_to((to, Some(member.address.clone())), Message::CatchUp { first }, cx);
        }
    }

    /// Whether `configuration` does without this replica. One from before it was added says nothing; the one that it is named
    /// after has it, if it was ever a member.
    pub(crate) fn is_removed_by(&self, configuration: &Configuration) -> bool {
        configuration.version.0 >= self.name.incarnation.0 && !configuration.has(self.name)
    }

    /// Returns true if the newest known configuration removes this replica.
    pub(crate) fn is_removed(&self) -> bool {
        self.configuration.as_ref().is_some_and(|configuration| self.is_removed_by(configuration))
    }

    /// The last incarnation on this node that the removal of this replica rules out. The newest configuration it was told of
    /// may have the node again, under a later incarnation: that one may live.
    pub(crate) fn ruled_out(&self) -> Incarnation {
        let Some(configuration) = &self.configuration else { return self.name.incarnation };
        match configuration.member(self.name.node) {
            Some(again) if again.incarnation > self.name.incarnation => Incarnation(again.incarnation.0 - 1),
            Some(_) | None => Incarnation(configuration.version.0),
        }
    }

    /// Another member's group ended there: what this one lacks up to the seal is still to be had from it.
    pub(crate) fn on_merged_away(&mut self, from: ReplicaName, decided: Slot, cx: &mut Context<'_>) {
        self.told_merged = true;
        if decided > self.decided {
            let first = self.decided.next();
            self.send(from, Message::CatchUp { first }, cx);
        }
    }
}
