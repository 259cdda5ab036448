//! Hand-over of leadership: by order, or because this leader cannot serve.

use crate::effects::{Refused, Reply};
use crate::entry::Room;
use crate::message::Message;
use crate::paxos::leader::{Activity, Leading, Peer, StepDown};
use crate::planted::{self, Bug, OrBug};
use crate::replica::{Context, ReplicaState};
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

impl Leading<'_> {
    /// Lets the member that has most take over, of those that fit.
    pub(super) fn hand_over_to_best(&mut self, fits: impl Fn(&Peer) -> bool, cx: &mut Context<'_>) {
        let Some(configuration) = self.state.configuration.clone() else { return };

        let best = self
            .leader
            .peers
            .values()
            .filter(|peer| configuration.is_voter(peer.name) && fits(peer))
            .max_by_key(|peer| (peer.has_answered_lately(cx), peer.through, peer.name))
            .map(|peer| (peer.name, peer.next));
        if let Some((name, next)) = best {
            self.send_accept(name, next, Vec::new(), cx);

            self.state.word.withdraw();
            self.state.send(name, Message::HandOver { ticket: self.leader.ticket() }, cx);
        }
    }

    /// An operator's order to let another member lead.
    pub(crate) fn on_order_hand_over(&mut self, request: RequestId, to: NodeId, cx: &mut Context<'_>) {
        let votes = self.state.member_votes(to);
        let own = to == self.state.name.node;

        if own {
            cx.reply(request, Reply::Done);
        } else if !votes || self.is_busy_with(Activity::EXCLUSIVE) {
            // An admin operation is no obstacle: a stopping node cannot wait for it, and the next leader finishes it.
            let why = if votes { "the group is busy with another change" } else { "the node is no voter of the group" };
            cx.reply(request, Reply::Refused(Refused::Invalid(why.to_owned())));
        } else {
            let deadline = cx.now.instant.after(cx.config.election_max * 4);
            self.leader.hand_over = Some(HandingOver { request: Some(request), to, deadline });
        }
    }

    /// A leader whose machine stands still has things decided and can answer nobody. If it does for longer than an election takes,
    /// it lets somebody lead who has assembled what it lacks.
    pub(crate) fn hand_on_if_stalled(&mut self, cx: &Context<'_>) {
        let (stalled, configuration) = (self.state.stalled, &self.state.configuration);
        let Some((slot, _)) = stalled else {
            self.leader.stalled_since = None;
            return;
        };
        let since = *self.leader.stalled_since.get_or_insert(cx.now.instant);
        if self.is_busy_with(Activity::EXCLUSIVE) || cx.now.instant.since(since) < cx.config.election_max {
            return;
        }
        let votes =
            |peer: &&Peer| configuration.as_ref().is_some_and(|configuration| configuration.is_voter(peer.name));
        let assembled = self.leader.peers.values().filter(|peer| peer.applied >= slot).filter(votes);
        if let Some(to) = assembled
            .max_by_key(|peer| (peer.has_answered_lately(cx), peer.through, peer.name))
            .map(|peer| peer.name.node)
        {
            let deadline = cx.now.instant.after(cx.config.election_max * 4);
            self.leader.hand_over = Some(HandingOver { request: None, to, deadline });
        }
    }

    /// Checks whether this leader can still serve its group, and returns how to step down if not.
    #[must_use]
    pub(super) fn check_health(&mut self, cx: &mut Context<'_>) -> Option<StepDown> {
        if !self.leader.hears_majority(self.state, self.state.leader_patience(cx), cx) || self.hand_on_if_refused(cx) {
            return Some(StepDown::Plain);
        }
        self.hand_on_if_hung(cx).or_else(|| self.step_down_if_fruitless(cx).then_some(StepDown::Yield))
    }

    /// A leader whose store hangs or fails has things decided, answers nobody, and ends no change of members. Whatever is under way, it
    /// gives way to a voter that has applied more, or to those that it does not hear: its followers keep them from standing. True if it did.
    #[must_use]
    pub(crate) fn hand_on_if_hung(&mut self, cx: &mut Context<'_>) -> Option<StepDown> {
        let configuration = self.state.configuration.as_ref()?;
        let (applied, hangs) = (self.state.applied, self.state.machine_hangs(cx));
        let can_serve = |peer: &Peer| peer.applied > applied && peer.has_answered_lately(cx);
        let has_heir = || self.leader.peers.values().any(|peer| configuration.is_voter(peer.name) && can_serve(peer));
        // Only the one whom a recovery began with can bring it to its end.
        if !hangs || self.state.recovery.is_some().or_bug(Bug::HungMachineLeads, || true) {
            return None;
        }
        if has_heir() {
            self.hand_over_to_best(|peer| peer.applied > applied, cx);
            return Some(StepDown::Plain);
        }
        let patience = self.state.leader_patience(cx) * FRUITLESS_PATIENCES;
        let is_unheard =
            |peer: &Peer| configuration.is_voter(peer.name) && cx.now.instant.since(peer.answered_at) > patience;
        let gives_way = self.state.stalled.is_none()
            && self.leader.peers.values().any(is_unheard).or_bug(Bug::HungLeaderNeedsHeir, || false);
        gives_way.then_some(StepDown::Yield)
    }

    /// A majority may answer and yet not accept: a disk among it hangs, or a proposed set is out of this leader's reach. Another member may reach
    /// those that this one does not, so it steps down and stands later than they. True if it did.
    pub(crate) fn step_down_if_fruitless(&mut self, cx: &mut Context<'_>) -> bool {
        let (now, first) = (cx.now.instant, self.state.decided.next());
        let waits = first <= self.state.cursor.through && self.state.recovery.is_none() && !self.is_accepted(first, cx);
        let patience = self.state.leader_patience(cx) * FRUITLESS_PATIENCES;
        let next = waits.then(|| self.state.proposed_configuration(first)).flatten();
        let votes = |peer: &Peer| self.state.configuration.iter().chain(&next).any(|set| set.is_voter(peer.name));
        // A voter that comes nearer gets there, and full disks have rules of their own.
        let comes = |peer: &Peer| {
            let moves =
                (votes(peer) && now.since(peer.progress.at) < patience / 2).or_bug(Bug::IdleLaggardAwaited, || true);
            peer.through.next() < first && peer.has_answered_lately(cx) && moves
        };
        // A set of members is taken out of the reserve.
        let lacks_room =
            self.leader.room < Room::Enough && (next.is_none().or_bug(Bug::FullKeepsSetUndecided, || true));
        if !waits || lacks_room || self.leader.peers.values().any(comes) {
            self.leader.unaccepted = None;
            return false;
        }
        let since = self.leader.unaccepted.filter(|(slot, _)| *slot == first).map_or(now, |(_, since)| since);
        self.leader.unaccepted = Some((first, since));
        (now.since(since) >= patience).or_bug(Bug::FruitlessLeads, || false).or_bug(Bug::AdoptedAsksNobody, || false)
    }

    /// Lets go of leadership once the target has everything. True if it did.
    #[must_use]
    pub(crate) fn advance_hand_over(&mut self, cx: &mut Context<'_>) -> Option<StepDown> {
        let (through, decided) = (self.state.cursor.through, self.state.decided);
        let hand_over = self.leader.hand_over?;
        if cx.now.instant >= hand_over.deadline {
            self.leader.hand_over = None;
            let why = "the target did not catch up in time".to_owned();
            cx.reply_to(hand_over.request, Reply::Refused(Refused::GivenUp(why)));
            return None;
        }
        // In a quiet group that is true of who died long ago, too.
        let ready = |peer: &&Peer| peer.through == through && peer.has_answered_lately(cx);
        let peer = self.leader.peers.get(&hand_over.to).filter(ready)?;
        // Where full disks keep this one from deciding, the target may reach others.
        if decided != through && self.leader.room == Room::Enough {
            return None;
        }
        let (name, next) = (peer.name, peer.next);
        self.state.word.withdraw();
        self.send_accept(name, next, Vec::new(), cx);
        let ticket = self.leader.ticket();
        self.leader.hand_over = None;
        self.state.send(name, Message::HandOver { ticket }, cx);
        if planted::on(Bug::HandOverToldEarly) {
            cx.reply_to(hand_over.request, Reply::Done);
            return Some(StepDown::Follow(name));
        }
        // It is done once the other one leads.
        self.state.handed_over =
            Some(HandingOver { deadline: cx.now.instant.after(cx.config.election_max * 4), ..hand_over });
        Some(StepDown::Follow(name)).or_bug(Bug::HandOverRenewed, || None)
    }
}

impl ReplicaState {
    /// Whether the machine has had something to apply for long, and has not got on.
    pub(super) fn machine_hangs(&self, cx: &Context<'_>) -> bool {
        self.applied < self.handed && cx.now.instant.since(self.moved_at) > cx.config.disk_stall * HUNG_STALLS
    }

    /// Somebody leads after this replica had handed over, or nobody in time.
    pub(crate) fn conclude_hand_over(&mut self, leader: Option<NodeId>, cx: &mut Context<'_>) {
        if let Some(handed) = self.handed_over.take() {
            cx.reply_to(handed.request, if leader == Some(handed.to) { Reply::Done } else { Reply::Lost });
        }
    }
}
