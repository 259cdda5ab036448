//! The transitions of the model of the vote ledger. A node may send or repeat whatever its state justifies.

use super::state::{Body, Disk, Ledger, Message, Node, Record, Role, State};
use super::{Mistake, Scenario};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Campaign(usize),
    /// A node receives a message that has just been sent, or a delayed one.
    Receive(usize, Message),
    /// The network keeps a message for later, and loses the one that it has kept before.
    Delay(Message),
    /// A node casts a structural vote in another group.
    VoteElsewhere(usize),
    Sync(usize),
    Crash(usize),
    Snapshot(usize),
    RollBack(usize),
}

/// The protocol, with at most one planted bug, within the budget of a scenario.
pub(super) struct Rules {
    pub(super) scenario: Scenario,
    pub(super) mistake: Option<Mistake>,
}

impl Rules {
    pub(super) fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// Returns true if `one` shows a vote that lies in a blank of `other`. Each blank starts at a vote.
    pub(super) fn witnesses(&self, one: &Ledger, other: &Ledger) -> bool {
        let shows_lost_vote = |(one, other): (&Record, &Record)| {
            let starts = if self.has(Mistake::OnlyLastVoteCompared) { 0 } else { one.blanks >> 1 & !one.blanks };
            (1 << one.last | starts) & other.blanks != 0
        };
        !self.has(Mistake::ConflictIgnored) && one.iter().zip(other).any(shows_lost_vote)
    }

    /// Returns true if node `id` finds a conflict in `ledger`, or a vote of its own that it has forgotten.
    pub(super) fn refuses(&self, id: usize, disk: &Disk, ledger: &Ledger) -> bool {
        let is_overlooked = |vote: u8| {
            matches!(self.mistake, Some(Mistake::UnsyncedBlankIgnored | Mistake::ConflictIgnored))
                && disk.own.blanks >> vote & 1 == 1
        };
        let is_lost = |record: &Record| record.last > disk.own.last && !is_overlooked(record.last);
        self.witnesses(&disk.ledger, ledger)
            || self.witnesses(ledger, &disk.ledger)
            || ledger.get(id).is_some_and(is_lost)
    }

    fn messages(&self, id: usize, node: Node) -> impl Iterator<Item = Message> {
        let (Node { memory, synced, role, .. }, voter) = (node, id as u8);
        let mut ledger = if self.has(Mistake::NoHearsay) { Ledger::default() } else { memory.ledger };
        if let Some(record) = ledger.get_mut(id) {
            *record = synced.own.max(if self.has(Mistake::PublishedBeforeSync) { memory.own } else { *record });
        }
        let request = match role {
            Role::Follower => None,
            Role::Candidate { .. } => Some(Body::Prepare { ballot: memory.promised }),
            Role::Leader { value, .. } => Some(Body::Accept { ballot: memory.promised, value }),
        };
        let reply = match synced.accepted {
            Some((ballot, _)) if ballot == synced.promised => Body::Accepted { ballot, voter },
            accepted => Body::Promise { ballot: synced.promised, voter, accepted },
        };
        let consequence = (memory.acted != 0).then_some(Body::Consequence { acted: memory.acted });
        [
            request,
            (id < self.scenario.voters).then_some(reply),
            consequence,
            self.scenario.gossips.then_some(Body::Gossip),
        ]
        .into_iter()
        .flatten()
        .map(move |body| (body, ledger))
    }

    pub(super) fn enabled(&self, state: &State, actions: &mut Vec<Action>) {
        let Scenario { voters, candidates, disks, rollbacks, other_votes, delays, .. } = self.scenario;
        let sent = state.nodes.iter().enumerate().flat_map(|(id, node)| self.messages(id, *node));
        for message in sent.chain(state.delayed) {
            let is_recipient = |id: &usize| match message.0 {
                Body::Promise { ballot, .. } | Body::Accepted { ballot, .. } => *id == usize::from(ballot % 8),
                Body::Prepare { .. } | Body::Accept { .. } => *id < voters,
                Body::Gossip | Body::Consequence { .. } => self.scenario.audience.contains(id),
            };
            actions.extend((0..state.nodes.len()).filter(is_recipient).map(|id| Action::Receive(id, message)));
            actions.extend(delays.then_some(Action::Delay(message)));
        }
        let candidates = candidates.get(usize::from(state.elections)).copied().unwrap_or_default();
        actions.extend(candidates.iter().copied().map(Action::Campaign));
        actions.extend(state.doomed.into_iter().flat_map(|id| [Action::Sync(id), Action::Crash(id)]));
        for id in 0..disks {
            actions.extend((state.other_votes < other_votes).then_some(Action::VoteElsewhere(id)));
            if state.rollbacks < rollbacks {
                actions.extend([Action::Snapshot(id), Action::RollBack(id)]);
            }
        }
    }

    pub(super) fn after(&self, mut state: State, action: Action) -> Option<State> {
        match action {
            Action::Campaign(id) => {
                state.elections += 1;
                let node = &mut state.nodes[id];
                // The number of elections stands for a correct clock.
                let round =
                    if self.has(Mistake::RoundsIgnoreClock) { node.memory.promised / 8 + 1 } else { state.elections };
                self.receive(id, node, (Body::Prepare { ballot: round * 8 + id as u8 }, node.memory.ledger))?;
                node.role = Role::Candidate { votes: 0, adopted: None, value: state.elections };
            }
            Action::Receive(id, message) => self.receive(id, &mut state.nodes[id], message)?,
            Action::Delay(message) => state.delayed = Some(message),
            Action::VoteElsewhere(id) => {
                state.other_votes += 1;
                self.record(id, &mut state.nodes[id], true);
            }
            Action::Sync(id) => self.sync(id, &mut state.nodes[id]),
            Action::Crash(id) => {
                state.doomed = None;
                state.nodes[id] = restarted(state.nodes[id].synced, state.nodes[id].boot);
            }
            Action::Snapshot(id) => state.snapshots[id] = state.nodes[id].synced,
            Action::RollBack(id) => self.roll_back(&mut state, id)?,
        }
        if let Action::Campaign(id) | Action::Receive(id, _) | Action::VoteElsewhere(id) = action
            && state.doomed != Some(id)
        {
            self.sync(id, &mut state.nodes[id]);
        }
        Some(state)
    }

    /// Returns `None` if the node refuses the message, or if it is stale and thus equivalent to gossip.
    fn receive(&self, id: usize, node: &mut Node, (body, ledger): Message) -> Option<()> {
        if self.refuses(id, &node.memory, &ledger) {
            return None;
        }
        for owner in (0..ledger.len()).filter(|owner| *owner != id || !self.has(Mistake::OwnBlankDropped)) {
            node.memory.ledger[owner] = node.memory.ledger[owner].max(ledger[owner]);
        }
        let (disk, is_quorum) = (&mut node.memory, |votes: u8| votes.count_ones() as usize > self.scenario.voters / 2);
        match (body, &mut node.role) {
            (Body::Prepare { ballot }, _) if ballot > disk.promised => {
                (disk.promised, node.role) = (ballot, Role::Follower);
                if !self.has(Mistake::PromiseWithoutBlank) {
                    self.record(id, node, false);
                }
            }
            (Body::Accept { ballot, value }, _)
                if ballot >= disk.promised && disk.accepted != Some((ballot, value)) =>
            {
                if ballot > disk.promised {
                    node.role = Role::Follower;
                }
                (disk.promised, disk.accepted) = (ballot, Some((ballot, value)));
                self.record(id, node, true);
            }
            (Body::Promise { ballot, voter, accepted }, Role::Candidate { votes, adopted, value })
                if ballot == disk.promised && *votes >> voter & 1 == 0 =>
            {
                (*votes, *adopted) = (*votes | 1 << voter, accepted.max(*adopted));
                if is_quorum(*votes) {
                    node.role = Role::Leader { votes: 0, value: adopted.map_or(*value, |(_, value)| value) };
                }
            }
            (Body::Accepted { ballot, voter }, Role::Leader { votes, value })
                if ballot == disk.promised && *votes >> voter & 1 == 0 =>
            {
                *votes |= 1 << voter;
                if is_quorum(*votes) {
                    (*votes, disk.acted) = (u8::MAX, disk.acted | 1 << *value);
                }
            }
            (Body::Consequence { acted }, _) if acted != disk.acted => disk.acted |= acted,
            (Body::Gossip, _) => {}
            _ => return None,
        }
        if self.has(Mistake::EffectBeforeLedger) {
            node.synced.acted = node.memory.acted;
        }
        Some(())
    }

    /// Adds the boot's blank unless the node has done so, and then numbers the vote, if any.
    fn record(&self, id: usize, node: &mut Node, is_vote: bool) {
        // A correct clock has passed the numbers of all earlier boots.
        let (own, clock) = (&mut node.memory.own, node.boot * 8);
        if id < self.scenario.disks && own.last < clock {
            own.blanks |= (2 << clock) - (2 << own.last);
        }
        if id < self.scenario.disks && is_vote {
            own.last = own.last.max(clock) + 1;
        }
    }

    /// Syncs the node's writes. It then publishes its record, and counts its own promise or vote.
    fn sync(&self, id: usize, node: &mut Node) {
        if let Some(record) = node.memory.ledger.get_mut(id) {
            *record = node.memory.own.max(*record);
        }
        node.synced = node.memory;
        let is_reply = |(body, _): &Message| matches!(body, Body::Promise { .. } | Body::Accepted { .. });
        if node.role != Role::Follower
            && let Some(reply) = self.messages(id, *node).find(is_reply)
        {
            self.receive(id, node, reply);
            node.synced = node.memory;
        }
    }

    fn roll_back(&self, state: &mut State, id: usize) -> Option<()> {
        // A rollback outlasts a campaign, and the timeout after which a leader without a majority steps down.
        for other in 0..self.scenario.voters {
            let ballot = state.nodes[other].memory.promised;
            let is_deposed =
                state.nodes.iter().filter(|node| node.memory.promised > ballot).count() > self.scenario.voters / 2;
            let role = &mut state.nodes[other].role;
            match role {
                Role::Candidate { .. } if !self.has(Mistake::CandidateStays) => *role = Role::Follower,
                Role::Leader { .. } if is_deposed && !self.has(Mistake::DeposedLeaderStays) => *role = Role::Follower,
                _ => {}
            }
        }
        let Node { synced, boot, .. } = state.nodes[id];
        state.nodes[id] = restarted(Some(state.snapshots[id]).filter(|snapshot| *snapshot != synced)?, boot);
        state.rollbacks += 1;
        if state.rollbacks == self.scenario.rollbacks {
            state.snapshots.fill(Disk::default());
        } else if self.scenario.swaps {
            state.snapshots[id] = synced;
        }
        Some(())
    }
}

fn restarted(disk: Disk, boot: u8) -> Node {
    Node { memory: disk, synced: disk, role: Role::Follower, boot: boot + 1 }
}
