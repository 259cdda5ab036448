//! Recovery of a group that has lost its majority for good: its survivors go on as another group.
//!
//! ```text
//! operator           base B                      other survivors
//!   | recover -------> | stands --- Prepare -------> |   the quorum is *all* survivors, not a majority
//!   |                  | <------------- Promise ---- |   what any of them has accepted is adopted
//!   |                  | leads; open operations come to their end: the other groups are asked
//!   |                  | Recover(child, survivors) -> |   decided once all survivors have it on disk
//!   | <- child ------- | child is born, this group ends, as in a split and a merge
//! ```
//!
//! Unsafe, because what only the lost members had is gone, and because they may not be lost at all: then there are two
//! owners until they hear of it. `docs/internals/recovery.md` tells what holds nevertheless. Nothing is served while it lasts.
//! It lives with the replica that took the order; what it had decided when that one goes is found by the next attempt.

use super::claims::{self, Claim, Left, MAX_CLAIMS, RecoveryOrder};
use super::{Begin, Decide, OperationId, Pending, Prepare, Recover, Split, Takeover};
use crate::codec::{Decode, Encode};
use crate::durable::Merger;
use crate::effects::{Refused, Reply};
use crate::entry::{Entry, EntryKind};
use crate::group::{Configuration, GroupState, Member, Role as MemberRole};
use crate::message::Message;
use crate::ops::messages::Standing;
use crate::paxos::leader::{Activity, Leading, StepDown};
use crate::paxos::quorum::{Quorum, majority_of};
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::ring::KeyRange;
use crate::time::Instant;
use crate::types::{ConfigurationVersion, GroupId, NodeId, RequestId, Slot};
use bytes::Bytes;
use std::collections::BTreeSet;

/// An order to go on with these members alone, under way.
#[derive(Clone, Debug)]
pub(crate) struct Recovery {
    /// Who ordered it. Nobody did if it only seals the group for a gainer that is being recovered.
    request: Option<RequestId>,
    /// Who is left, by id.
    survivors: Vec<NodeId>,
    /// Whom this node listened to no more when it was ordered.
    condemned: BTreeSet<NodeId>,
    /// Voters that the group had gone on without before it was lost, though not all survivors have heard of it.
    spared: Vec<NodeId>,
    /// What is known of the groups around this one, which the survivors may not have heard.
    claims: Vec<Claim>,
    /// The configuration that has lost its majority.
    lost: ConfigurationVersion,
    /// The id of the next group that is born of it.
    child: GroupId,
    deadline: Instant,
    /// Why it has not come to an end yet.
    reason: String,
}

/// What a gainer beside this replica has taken over from its group, by a commit that it has not applied.
enum Awaited {
    /// It waits until the group is sealed so, at this slot or behind it.
    Seal(Box<Prepare>, Slot),
    /// It has yet to find out that it began.
    Begin(GroupId),
}

impl Recovery {
    /// Who must have promised, and accepted.
    pub(crate) fn quorum(&self, own: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let only = None.or_bug(Bug::RecoveryAsksNobody, || Some(own));
        self.survivors.iter().copied().filter(move |node| only.is_none_or(|only| only == *node))
    }

    /// Whether a member is lost: it votes, and is not among those that are left.
    pub(crate) fn has_lost(&self, member: &Member) -> bool {
        member.role == MemberRole::Voter && !self.survivors.contains(&member.node)
    }

    /// Whether these are the members that the survivors stand for. A set that was on its way to take their place may have a living
    /// majority of its own.
    pub(crate) fn stands_for(&self, configuration: &Configuration) -> bool {
        configuration.version <= self.lost
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether an entry that was found in a survivor's log, and that none of them knows to be decided, is to be decided now. One that splits off a
    /// child of which nobody has heard, from what another group owns, was never decided. The end that an earlier order proposed may take what others own.
    fn may_adopt(&self, entry: &Entry, state: &GroupState) -> bool {
        match entry.kind {
            EntryKind::Recover => Recover::from_all(entry.body.clone()).is_ok_and(|found| {
                let Ok(Left::Part(kept)) = self.left(state) else { return false };
                let left = found.survivors.iter().filter(|node| self.survivors.contains(node)).count();
                if left < majority_of(found.survivors.len()) {
                    // The group that would be born has lost its majority, too.
                    return false;
                }
                // What was heard since may be above the version that it leaps to.
                found.kept.map_or_else(
                    || kept.range == state.range,
                    |found| found.range == kept.range && found.range_version >= kept.range_version,
                )
            }),
            EntryKind::Split => Split::from_all(entry.body.clone()).is_ok_and(|split| {
                let upper = KeyRange { start: split.at, end: state.range.end.clone() };
                let is_known = self.claims.iter().any(|claim| claim.group == split.child);
                let owns = |claim: &Claim| {
                    let later = claim.range_version > split.range_version && claim.range.overlaps(&upper);
                    claim.lives && later && claim.group != state.group
                };
                split.keeps_version || is_known || !self.claims.iter().any(owns)
            }),
            _ => true,
        }
    }

    /// What the survivors may go on with of the group's range. Or else why there is nothing.
    fn left(&self, state: &GroupState) -> Result<Left, String> {
        let claims = self.claims.as_slice().or_bug(Bug::ClaimsIgnored, || &[]);
        let left = claims::left_beside(state.group, (&state.range, state.range_version), claims)?;
        let whole = matches!(&left, Left::Part(kept) if kept.range == state.range) && self.spared.is_empty();
        if whole || self.understand(state) {
            return Ok(left);
        }
        let why = "the group, or its range, had changed before it was lost, and survivors of an earlier release would not understand that: update them first";
        Err(why.to_owned())
    }

    /// Whether all survivors understand more than that the whole range goes on under the next version, which those of an earlier release do not.
    fn understand(&self, state: &GroupState) -> bool {
        self.survivors.len() == 1 || state.is_corrected()
    }
}

impl Replica {
    /// An operator's order. `condemned` are the nodes that this one does not listen to any more.
    pub(crate) fn on_recover(
        &mut self,
        request: RequestId,
        mut order: RecoveryOrder,
        condemned: &BTreeSet<NodeId>,
        cx: &mut Context<'_>,
    ) {
        order.survivors.sort_unstable();
        order.survivors.dedup();
        let to_condemn = order.asks_for.iter().flatten();
        let condemned = condemned.iter().chain(to_condemn).copied().collect();
        let known = self.state.configuration.iter().filter(|known| known.version <= order.configuration_version);
        let left = known.flat_map(Configuration::voters).map(|member| member.node);
        let is_spared = |node: &NodeId| (!order.voters.contains(node)).or_bug(Bug::SparedForgotten, || false);
        let spared: Vec<NodeId> = left.filter(is_spared).collect();
        let claims = order.claims;
        let too_many = || format!("an order names at most {MAX_CLAIMS} claims of other groups, not {}", claims.len());
        let refusal = (claims.len() > MAX_CLAIMS).then(too_many);
        if let Some(why) = refusal.or_else(|| self.recovery_refusal(&order.survivors, &spared, &condemned, cx)) {
            cx.reply(request, Reply::Refused(Refused::Invalid(why)));
        } else if let Some((from, _)) =
            order.ahead.filter(|(_, slot)| (*slot > self.state.decided).or_bug(Bug::AheadIgnored, || false))
        {
            // What was decided and only learners have is kept, and nothing that it replaced is found in the survivors' logs.
            self.state.send(from, Message::CatchUp { first: self.state.decided.next() }, cx);
            let why = format!("node {} knows more of what was decided: that is fetched first", from.node);
            cx.reply(request, Reply::Refused(Refused::Later(why)));
        } else if order.asks_for.is_some().or_bug(Bug::AskedIsOrdered, || false) {
            cx.reply(request, Reply::Done);
        } else {
            let deadline = cx.now.instant.after(cx.config.change_patience);
            self.begin_recovery(Some(request), (order.survivors, spared), claims, condemned, deadline, cx);
        }
    }

    fn begin_recovery(
        &mut self,
        request: Option<RequestId>,
        (survivors, spared): (Vec<NodeId>, Vec<NodeId>),
        claims: Vec<Claim>,
        condemned: BTreeSet<NodeId>,
        deadline: Instant,
        cx: &mut Context<'_>,
    ) {
        let lost = self.state.configuration.as_ref().map(|lost| lost.version).unwrap_or_default();
        let child = GroupId(cx.rng.next());
        let reason = "not all survivors have promised to follow this one".to_owned();
        self.state.recovery =
            Some(Recovery { request, survivors, spared, condemned, claims, lost, child, deadline, reason });
        self.step_down(None, cx);
        self.stand(cx);
    }

    /// A gainer that is recovered from here may stand still before a takeover, because the seal that it waits for lay on lost members
    /// alone. Then its survivors seal this group once more.
    fn help_gainer(&mut self, cx: &mut Context<'_>) {
        // Who has a leader has a majority, and can seal by the ordinary way.
        let nobody_recovers = cx.beside.values().all(|gainer| gainer.state.recovery.is_none());
        if nobody_recovers || !matches!(self.role, Role::Candidate(_)) {
            return;
        }
        let Some(Awaited::Seal(prepare, _)) = self.state.awaited_beside(cx) else { return };
        let Some(gainer) = cx.beside.get(&prepare.gainer.group).filter(|gainer| gainer.state.stalled.is_some()) else {
            return;
        };
        let Some(recovery) = gainer.state.recovery.as_ref().filter(|_| gainer.is_leader()) else { return };
        if self.recovery_refusal(&recovery.survivors, &recovery.spared, &recovery.condemned, cx).is_none() {
            let left = (recovery.survivors.clone(), recovery.spared.clone());
            self.begin_recovery(None, left, Vec::new(), recovery.condemned.clone(), recovery.deadline, cx);
        }
    }

    /// Why an order makes no sense, or is not called for, if so.
    fn recovery_refusal(
        &self,
        survivors: &[NodeId],
        spared: &[NodeId],
        condemned: &BTreeSet<NodeId>,
        cx: &Context<'_>,
    ) -> Option<String> {
        let configuration = self.state.configuration.as_ref();
        let Some(configuration) = configuration.filter(|_| self.state.report.is_some() && self.state.votes()) else {
            return Some("the replica here does not vote in the group, as far as it knows".to_owned());
        };
        let heard = |member: &&Member| {
            let known = [survivors, spared].concat().contains(&member.node) || condemned.contains(&member.node);
            (!known).or_bug(Bug::RecoversUncondemned, || false)
        };
        if matches!(self.role, Role::Retired(_) | Role::Merged(_)) {
            Some("the replica here has left the group".to_owned())
        } else if self.state.recovery.is_some() {
            Some("the group is being recovered already".to_owned())
        } else if let Some(stranger) = survivors.iter().find(|node| !votes_in(configuration, **node)) {
            Some(format!("node {stranger} does not vote in the group"))
        } else if !survivors.contains(&self.state.name.node) {
            Some("the node that is asked is not among the survivors".to_owned())
        } else if survivors.len() >= configuration.majority() {
            Some("the survivors are a majority: the group needs no recovery".to_owned())
        } else if self.leader_lives(None, cx) {
            Some("the group has a leader".to_owned())
        } else {
            // The order may be about members of the past: these may live, and the entry would condemn them.
            let member = configuration.voters().find(heard)?;
            Some(format!("node {} is neither among the survivors nor condemned: condemn the lost first", member.node))
        }
    }

    /// The order has taken too long: what is in its way is told.
    pub(crate) fn tick_recovery(&mut self, cx: &mut Context<'_>) {
        if self.state.recovery.is_none() {
            self.help_gainer(cx);
        }
        if let Some(recovery) = self.state.recovery.take_if(|recovery| cx.now.instant >= recovery.deadline) {
            // What is proposed may be decided, and applied elsewhere.
            let is_queued = self.as_leader().is_some_and(|leader| leader.has_own(EntryKind::Recover));
            let ends = is_queued || self.state.has_unapplied(EntryKind::Recover);
            let reply = if ends { Reply::Lost } else { Reply::Refused(Refused::GivenUp(recovery.reason)) };
            cx.reply_to(recovery.request, reply);
            // It led by the consent of too few.
            self.step_down(None, cx);
        }
    }
}

impl Leading<'_> {
    /// Takes the next step: once this replica leads and nothing is open any more, the entry that ends the group.
    #[must_use]
    pub(crate) fn advance_recovery(&mut self, cx: &mut Context<'_>) -> Option<StepDown> {
        self.state.recovery.as_ref()?;
        let awaited = self.state.awaited_beside(cx);
        let ends = self.under_way(EntryKind::Split) || self.under_way(EntryKind::Recover);
        // No leadership transfer starts during a recovery.
        let is_busy = self.is_busy_with(&[Activity::Barrier, Activity::StructuralEntry, Activity::MembershipChange]);
        let (Some(recovery), Some(report)) = (&mut self.state.recovery, &self.state.report) else { return None };
        if is_busy {
            if let (Some(_), Some(Pending::Gains { takeover, .. })) = (self.state.stalled, &report.state.pending) {
                recovery.reason = format!(
                    "the replica of group {} here lacks a part of what this group has taken over from it",
                    takeover.loser
                );
            }
            return None;
        }
        match awaited {
            Some(Awaited::Seal(prepare, seal)) => {
                // A gainer that lives has other members with all of it: this one takes a snapshot, and what is left here may be too old for it.
                let gainer = prepare.gainer.group;
                if cx.beside.get(&gainer).is_some_and(|gainer| gainer.state.recovery.is_some()) {
                    self.seal_again(&prepare, seal);
                    return None;
                }
                recovery.reason = format!(
                    "group {gainer} has yet to take over from this one here: if it is lost too, recover it first"
                );
                return None;
            }
            Some(Awaited::Begin(gainer)) => {
                recovery.reason = format!("group {gainer} may have taken over from this one: recover it first");
                return None;
            }
            None if recovery.request.is_none() => {
                // The other survivors may need a leader to hear of the seal, until the gainer has all of them.
                if cx.beside.values().all(|gainer| gainer.state.recovery.is_none()) {
                    self.state.recovery = None;
                    return Some(StepDown::Plain);
                }
                return None;
            }
            None => {}
        }
        let state = &report.state;
        let (leader, range_version) = (self.state.name.node, state.range_version);
        let next = recovery.left(state).and_then(|left| match left {
            // The part is recovered by an order of its own.
            Left::Parts(at) => {
                let split = Split { at, child: recovery.child, leader, range_version, keeps_version: true };
                let refusal = state.split_refusal(&split).map(str::to_owned);
                refusal.map_or_else(|| Ok((EntryKind::Split, split.to_bytes())), Err)
            }
            Left::Part(kept) => {
                let (child, survivors, spared) = (recovery.child, recovery.survivors.clone(), recovery.spared.clone());
                let kept = recovery.understand(state).then_some(kept);
                let recover = Recover { child, leader, survivors, range_version, kept, spared };
                let refusal = state.recover_refusal(&recover).map(str::to_owned);
                refusal.map_or_else(|| Ok((EntryKind::Recover, recover.to_bytes())), Err)
            }
        });
        match next {
            Err(why) => recovery.reason = state.pending.as_ref().map_or(why, open_operation),
            Ok(_) if ends => {}
            Ok((kind, body)) => {
                if kind == EntryKind::Split {
                    recovery.child = GroupId(cx.rng.next());
                }
                self.leader.propose_own(kind, body);
            }
        }
        None
    }

    /// Seals the group for a takeover that was committed, though the first seal is lost. It must not lie before that one: by its slot
    /// the gainer's members know that they have everything.
    fn seal_again(&mut self, prepare: &Prepare, seal: Slot) {
        let refusal = self.state.report.as_ref().and_then(|report| report.state.prepare_refusal(prepare));
        if let (Some(why), Some(recovery)) = (refusal, &mut self.state.recovery) {
            recovery.reason = format!("group {} has taken over from this one, but {why}", prepare.gainer.group);
        } else if !self.under_way(EntryKind::Prepare) {
            let before = seal.0.saturating_sub(self.state.cursor.through.next().0);
            (0..before).for_each(|_| self.leader.propose_own(EntryKind::Noop, Bytes::new()));
            self.leader.propose_own(EntryKind::Prepare, prepare.to_bytes());
        }
    }
}

impl ReplicaState {
    /// Whether an entry that a survivor has, and that may never have been decided, is to be decided in a recovery.
    pub(crate) fn may_recover_with(&self, entry: &Entry) -> bool {
        let (Some(recovery), Some(report)) = (&self.recovery, &self.report) else { return true };
        if entry.kind != EntryKind::Decide {
            return recovery.may_adopt(entry, &report.state);
        }
        let Ok(Decide { operation, commit: Some(_) }) = Decide::from_all(entry.body.clone()) else { return true };
        let begun = || Begin::from_all(self.log.get(operation.slot)?.1.body.clone()).ok().map(|begin| begin.takeover);
        let pending = report.state.pending.as_ref().filter(|pending| pending.operation() == operation);
        let Some(takeover) = pending.map(|pending| pending.takeover().clone()).or_else(begun) else { return true };
        // Held by the operation the loser could not have got other members. So it heard that it was aborted, if it lives, or if others have had of it
        // what was to move, or have recovered it.
        let later = |claim: &Claim| claim.group != report.state.group && claim.range_version > takeover.range_version;
        let owns = |claim: &Claim| claim.group == takeover.loser || later(claim);
        !recovery.claims.iter().any(|claim| claim.lives && claim.range.overlaps(&takeover.moving) && owns(claim))
    }

    /// What a gainer here waits for from this group, if it does.
    fn awaited_beside(&self, cx: &Context<'_>) -> Option<Awaited> {
        let state = &self.report.as_ref().filter(|report| report.state.pending.is_none())?.state;
        let own = |takeover: &Takeover| takeover.loser == state.group;
        cx.beside.values().filter(|gainer| !gainer.state.gone).find_map(|gainer| {
            let known = &gainer.state.report.as_ref()?.state;
            let decides =
                gainer.state.log.above(gainer.state.applied).filter(|(_, _, entry)| entry.kind == EntryKind::Decide);
            decides.into_iter().find_map(|(_, _, entry)| {
                let Decide { operation, commit } = Decide::from_all(entry.body.clone()).ok()?;
                let seal = commit?.seal;
                if let Some(Pending::Gains { operation: open, takeover, .. }) = &known.pending
                    && *open == operation
                {
                    // What this replica lacks may have raised its counters: what counts is the range.
                    let takeover = Takeover {
                        range_version: state.range_version,
                        configuration_version: state.configuration.version,
                        operations: state.operations,
                        ..takeover.clone()
                    };
                    let prepare = Prepare { operation, gainer: known.link(), takeover };
                    return own(&prepare.takeover).then(|| Awaited::Seal(Box::new(prepare), seal));
                }
                let (_, begin) =
                    gainer.state.log.get(operation.slot).filter(|_| operation.slot > gainer.state.applied)?;
                let begin = Begin::from_all(begin.body.clone()).ok()?;
                own(&begin.takeover).then_some(Awaited::Begin(known.group))
            })
        })
    }

    /// Returns the quorum that elects and decides: a majority, or all survivors during an unsafe recovery.
    pub(crate) fn quorum<'a>(&'a self, configuration: &'a Configuration) -> Quorum<'a> {
        Quorum::majority(configuration).recovering(self.recovery.as_ref(), self.name.node)
    }

    /// A change of members that was under way is decided: perhaps the new ones need no recovery, and who is lost is another
    /// question now.
    pub(crate) fn reconsider_recovery(&mut self, cx: &mut Context<'_>) {
        let changed = |recovery: &mut Recovery| {
            self.configuration.as_ref().is_some_and(|configuration| !recovery.stands_for(configuration))
        };
        if let Some(recovery) = self.recovery.take_if(changed) {
            let why = "a change of members that was under way has been carried out: look who is a member now";
            cx.reply_to(recovery.request, Reply::Refused(Refused::GivenUp(why.to_owned())));
        }
    }

    /// The group has ended here: by the recovery, or because another group had taken it over.
    pub(crate) fn conclude_recovery(&mut self, merger: Merger, cx: &mut Context<'_>) {
        let Some(recovery) = self.recovery.take() else { return };
        let reply = if is_recovery(merger) {
            Reply::Born { child: merger.into }
        } else {
            Reply::Refused(Refused::GivenUp(format!("the group was merged into {}", merger.into)))
        };
        cx.reply_to(recovery.request, reply);
    }

    /// What is known of an operation that is neither open nor owed. `current` says that this leader has applied all that was
    /// ever decided.
    ///
    /// A participant that holds the operation has not heard how it ended: either it was recovered without having heard, or the
    /// group that began it was, without its survivors knowing of the beginning. The takeovers of old are remembered; what is
    /// not among them and not too old was aborted, or never will be anything else.
    pub(crate) fn standing_of_unknown(&self, operation: OperationId, current: bool) -> Option<Standing> {
        let state = &self.report.as_ref()?.state;
        if let Some(recovered) = state.recovered.iter().find(|recovered| recovered.group == operation.coordinator) {
            return match recovered.gained.iter().find(|(gained, _)| *gained == operation) {
                Some((_, at)) => Some(Standing::Committed { at: *at }),
                None => (operation.slot > recovered.forgotten_gains).then_some(Standing::Aborted),
            };
        }
        if operation.coordinator != self.name.group {
            return None;
        }
        match state.gained.iter().find(|gain| gain.operation == operation) {
            Some(gain) => Some(Standing::Committed { at: gain.at }),
            None => (current && operation.slot > state.forgotten_gains).then_some(Standing::Aborted),
        }
    }
}

/// Whether a group ended because its survivors go on as another: no takeover is the first entry of a group.
pub(crate) fn is_recovery(merger: Merger) -> bool {
    merger.at == Slot(1)
}

/// The slot of this group from which on its members have what an operation did at a slot of its coordinator: the first one, if
/// that is a group which this one was recovered from.
pub(crate) fn slot_here(own: GroupId, operation: &OperationId, at: Slot) -> Slot {
    if operation.coordinator == own { at } else { Slot(1) }
}

fn votes_in(configuration: &Configuration, node: NodeId) -> bool {
    configuration.voters().any(|member| member.node == node)
}

/// Why an open operation stands in the way, for a person.
fn open_operation(pending: &Pending) -> String {
    match pending {
        Pending::Gains { operation, loser, .. } => {
            format!("operation {operation} is open, and group {} has not answered", loser.group)
        }
        Pending::Loses { operation, gainer, .. } => format!(
            "operation {operation} is open, and group {} has not told how it ended: if it is lost too, recover it first",
            gainer.group
        ),
    }
}
