//! Hand-over of leadership: by order, or because this leader cannot serve.

use crate::effects::{Refused, Reply};
use crate::entry::Room;
use crate::message::{Message, Ticket};
use crate::paxos::leader::Peer;
use crate::planted::{self, Bug};
use crate::replica::{Context, Replica, Role};
use crate::time::Instant;
use crate::types::{NodeId, RequestId};

/// A machine that applies nothing for so many times [`crate::Config::disk_stall`] hangs. A flush may take longer than a sync.
const HUNG_STALLS: u32 = 5;

/// A leader that decides nothing for so many times its patience with a silent majority lets others try.
const FRUITLESS_PATIENCES: u32 = 12;

/// An order to let another member lead, under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandingOver {
    /// Who ordered it; nobody, if another group asked for it.
    pub(crate) request: Option<RequestId>,
    pub(crate) to: NodeId,
    pub(crate) deadline: Instant,
}

impl Replica {
    /// Lets the member that has most take over, of those that fit.
    pub(super) fn hand_over_to_best(&mut self, fits: impl Fn(&Peer) -> bool, cx: &mut Context<'_>) {
        let Some(configuration) = self.configuration.clone() else { return };
        let Role::Leader(leader) = &self.role else { return };
        let ticket = Ticket { ballot: leader.ballot, stamp: Instant(u64::MAX) };
        let best = leader
            .peers
            .values()
            .filter(|peer| configuration.is_voter(peer.name) && fits(peer))
            .max_by_key(|peer| (peer.has_answered_lately(cx), peer.through, peer.name))
            .map(|peer| (peer.name, peer.next));
        if let Some((name, next)) = best {
            self.send_accept(name, next, Vec::new(), cx);
            let stamp = if let Role::Leader(leader) = &self.role { leader.last_stamp } else { Instant(0) };
            self.word.withdraw();
            self.send(name, Message::HandOver { ticket: Ticket { stamp, ..ticket } }, cx);
        }
        self.step_down(None, cx);
    }

    /// An operator's order to let another member lead.
    pub(crate) fn on_order_hand_over(&mut self, request: RequestId, to: NodeId, cx: &mut Context<'_>) {
        let (votes, recovering) = (self.member_votes(to), self.recovery.is_some());
        let own = to == self.name.node;
        let Role::Leader(leader) = &mut self.role else {
            let refused = self.refused_not_leader();
            cx.reply(request, Reply::Refused(refused));
            return;
        };
        if own {
            cx.reply(request, Reply::Done);
        } else if !votes
            || recovering
            || leader.hand_over.is_some()
            || leader.structural.is_some()
            || leader.change.is_some()
        {
            let why = if votes { "the group is busy with another change" } else { "the node is no voter of the group" };
            cx.reply(request, Reply::Refused(Refused::Invalid(why.to_owned())));
        } else {
            let deadline = cx.now.instant.after(cx.config.election_max * 4);
            leader.hand_over = Some(HandingOver { request: Some(request), to, deadline });
        }
    }

    /// A leader whose machine stands still has things decided and can answer nobody. If it does for longer than an election takes,
    /// it lets somebody lead who has assembled what it lacks.
    pub(crate) fn hand_on_if_stalled(&mut self, cx: &Context<'_>) {
        let (stalled, configuration) = (self.stalled, &self.configuration);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some((slot, _)) = stalled else {
            leader.stalled_since = None;
            return;
        };
        let since = *leader.stalled_since.get_or_insert(cx.now.instant);
        let busy = leader.hand_over.is_some() || leader.structural.is_some() || leader.change.is_some();
        // Only the one whom a recovery began with can bring it to its end.
        let busy = busy || self.recovery.is_some();
        if busy || cx.now.instant.since(since) < cx.config.election_max {
            return;
        }
        let votes =
            |peer: &&Peer| configuration.as_ref().is_some_and(|configuration| configuration.is_voter(peer.name));
        let assembled = leader.peers.values().filter(|peer| peer.applied >= slot).filter(votes);
        if let Some(to) = assembled
            .max_by_key(|peer| (peer.has_answered_lately(cx), peer.through, peer.name))
            .map(|peer| peer.name.node)
        {
            let deadline = cx.now.instant.after(cx.config.election_max * 4);
            leader.hand_over = Some(HandingOver { request: None, to, deadline });
        }
    }

    /// Whether the machine has had something to apply for long, and has not got on.
    pub(super) fn machine_hangs(&self, cx: &Context<'_>) -> bool {
        self.applied < self.handed && cx.now.instant.since(self.moved_at) > cx.config.disk_stall * HUNG_STALLS
    }

    /// A leader whose store hangs or fails has things decided, answers nobody, and ends no change of members. Whatever is under way, it
    /// gives way to a voter that has applied more, or to those that it does not hear: its followers keep them from standing. True if it did.
    pub(crate) fn hand_on_if_hung(&mut self, cx: &mut Context<'_>) -> bool {
        let (Role::Leader(leader), Some(configuration)) = (&self.role, &self.configuration) else { return false };
        let (applied, hangs) = (self.applied, self.machine_hangs(cx));
        let can_serve = |peer: &Peer| peer.applied > applied && peer.has_answered_lately(cx);
        let has_heir = || leader.peers.values().any(|peer| configuration.is_voter(peer.name) && can_serve(peer));
        // Only the one whom a recovery began with can bring it to its end.
        if !hangs || self.recovery.is_some() || planted::on(Bug::HungMachineLeads) {
            return false;
        }
        if has_heir() {
            self.hand_over_to_best(|peer| peer.applied > applied, cx);
            return true;
        }
        let patience = self.leader_patience(cx) * FRUITLESS_PATIENCES;
        let is_unheard =
            |peer: &Peer| configuration.is_voter(peer.name) && cx.now.instant.since(peer.answered_at) > patience;
        let gives_way =
            self.stalled.is_none() && leader.peers.values().any(is_unheard) && !planted::on(Bug::HungLeaderNeedsHeir);
        if gives_way {
            self.step_back(cx);
        }
        gives_way
    }

    /// Steps down, and stands later than the others.
    pub(super) fn step_back(&mut self, cx: &mut Context<'_>) {
        self.step_down(None, cx);
        if let Role::Follower(follower) = &mut self.role {
            follower.election_at = follower.election_at.after(cx.config.election_max * 4);
        }
    }

    /// A majority may answer and yet not accept: a disk among it hangs, or a proposed set is out of this leader's reach. Another member may reach
    /// those that this one does not, so it steps down and stands later than they. True if it did.
    pub(crate) fn step_down_if_fruitless(&mut self, cx: &mut Context<'_>) -> bool {
        let (now, first) = (cx.now.instant, self.decided.next());
        let waits = first <= self.cursor.through && self.recovery.is_none() && !self.is_accepted(first, cx);
        let patience = self.leader_patience(cx) * FRUITLESS_PATIENCES;
        let next = waits.then(|| self.proposed_configuration(first)).flatten();
        let votes = |peer: &Peer| self.configuration.iter().chain(&next).any(|set| set.is_voter(peer.name));
        let Role::Leader(leader) = &mut self.role else { return false };
        // A voter that comes nearer gets there, and full disks have rules of their own.
        let comes = |peer: &Peer| {
            let moves =
                votes(peer) && now.since(peer.progress.at) < patience / 2 || planted::on(Bug::IdleLaggardAwaited);
            peer.through.next() < first && peer.has_answered_lately(cx) && moves
        };
        // A set of members is taken out of the reserve.
        let lacks_room = leader.room < Room::Enough && (next.is_none() || planted::on(Bug::FullKeepsSetUndecided));
        if !waits || lacks_room || leader.peers.values().any(comes) {
            leader.unaccepted = None;
            return false;
        }
        let since = leader.unaccepted.filter(|(slot, _)| *slot == first).map_or(now, |(_, since)| since);
        leader.unaccepted = Some((first, since));
        if now.since(since) < patience || planted::on(Bug::FruitlessLeads) || planted::on(Bug::AdoptedAsksNobody) {
            return false;
        }
        self.step_back(cx);
        true
    }

    /// Lets go of leadership once the target has everything. True if it did.
    pub(crate) fn advance_hand_over(&mut self, cx: &mut Context<'_>) -> bool {
        let (through, decided) = (self.cursor.through, self.decided);
        let Role::Leader(leader) = &mut self.role else { return false };
        let Some(hand_over) = leader.hand_over else { return false };
        if cx.now.instant >= hand_over.deadline {
            leader.hand_over = None;
            let why = "the target did not catch up in time".to_owned();
            cx.reply_to(hand_over.request, Reply::Refused(Refused::GivenUp(why)));
            return false;
        }
        // In a quiet group that is true of who died long ago, too.
        let ready = |peer: &&Peer| peer.through == through && peer.has_answered_lately(cx);
        let Some(peer) = leader.peers.get(&hand_over.to).filter(ready) else { return false };
        // Where full disks keep this one from deciding, the target may reach others.
        if decided != through && leader.room == Room::Enough {
            return false;
        }
        let (name, next) = (peer.name, peer.next);
        self.word.withdraw();
        self.send_accept(name, next, Vec::new(), cx);
        let Role::Leader(leader) = &mut self.role else { return false };
        let ticket = Ticket { ballot: leader.ballot, stamp: leader.last_stamp };
        leader.hand_over = None;
        self.send(name, Message::HandOver { ticket }, cx);
        if planted::on(Bug::HandOverToldEarly) {
            cx.reply_to(hand_over.request, Reply::Done);
            self.step_down(Some(name), cx);
            return true;
        }
        // It is done once the other one leads.
        self.handed_over =
            Some(HandingOver { deadline: cx.now.instant.after(cx.config.election_max * 4), ..hand_over });
        if planted::on(Bug::HandOverRenewed) {
            return false;
        }
        self.step_down(Some(name), cx);
        true
    }

    /// Somebody leads after this replica had handed over, or nobody in time.
    pub(crate) fn conclude_hand_over(&mut self, leader: Option<NodeId>, cx: &mut Context<'_>) {
        if let Some(handed) = self.handed_over.take() {
            cx.reply_to(handed.request, if leader == Some(handed.to) { Reply::Done } else { Reply::Lost });
        }
    }
}
