//! The entries that a leader can propose, and the quorums that can decide them.

use crate::action::{Action, ActionSet};
use crate::ledger::{Decision, Ledger, PendingOperation, StateMachine};
use crate::mistake::Mistake;
use crate::sets::{Data, Members, NODES, NodeIndex, Positions};
use crate::state::{Begin, Entry, GroupId, Kind, Operation, Outcome, Slot, State, Versions};

/// A leader that has applied its barrier (like a new Raft leader's no-op) and may therefore propose entries.
struct ActiveLeader<'a> {
    ledger: &'a Ledger,
    state: &'a State,
    group: GroupId,
    node: NodeIndex,
    applied: Slot,
    machine: &'a StateMachine,
}

/// Adds an action for each possible proposal and each quorum that can decide it.
pub fn proposals(ledger: &Ledger, state: &State, action_set: ActionSet, actions: &mut Vec<Action>) {
    for group in GroupId::BOTH {
        // A group that was merged into the other group never again votes yes on a range transfer, and no message can
        // change its state.
        if ledger.merged_away(group).is_some() {
            continue;
        }
        let Some(leader) = active_leader(ledger, state, group) else { continue };
        let mut entries = Vec::new();
        leader.decisions(&mut entries);
        leader.votes(action_set, &mut entries);
        leader.outcomes(action_set, &mut entries);
        leader.closes(&mut entries);
        if action_set == ActionSet::All {
            leader.begins(&mut entries);
            leader.writes(&mut entries);
            leader.changes(&mut entries);
        }
        for entry in entries {
            // The leader does not repeat a proposal that is decided but not yet applied.
            if state.group(group).log.from(leader.applied).contains(&entry) {
                continue;
            }
            actions.extend(leader.quorums(entry).map(|quorum| Action::Decide { group, entry, quorum }));
        }
    }
}

fn active_leader<'a>(ledger: &'a Ledger, state: &'a State, group: GroupId) -> Option<ActiveLeader<'a>> {
    let leader = state.group(group).leader?;
    let node = usize::from(leader.node);
    let own = state.replica(group, node);
    let acts = own.is_live() && own.store.applied >= leader.barrier;
    let applied = own.store.applied;
    acts.then(|| ActiveLeader { ledger, state, group, node, applied, machine: ledger.machine(group, applied) })
}

impl ActiveLeader<'_> {
    /// Proposes to commit or abort the pending operation. A commit is possible once the source replica on the leader's
    /// node has applied its group's yes vote. An abort is always possible.
    fn decisions(&self, entries: &mut Vec<Entry>) {
        let unseen = self.ledger.has_bug(Mistake::CommitWithoutTail) || self.ledger.has_bug(Mistake::CommitUnseen);
        let overrides = self.ledger.has_bug(Mistake::AbortAfterCommit);
        if let Some(PendingOperation::Coordinates(begin)) = self.machine.pending {
            let vote = self.ledger.vote(Operation { coordinator: self.group, begin });
            let colocated = self.state.replica(self.group.other(), self.node);
            if let Some(seal) = vote
                && colocated.is_live()
                && (colocated.store.applied > seal || unseen)
            {
                entries.push(Entry::Decide { begin, outcome: Outcome::Commit, seal });
            }
            entries.push(Entry::Decide { begin, outcome: Outcome::Abort, seal: 0 });
        } else if overrides {
            let commits = self.machine.outbox().filter(|undelivered| undelivered.outcome == Outcome::Commit);
            entries.extend(commits.map(|undelivered| Entry::Decide {
                begin: undelivered.begin,
                outcome: Outcome::Abort,
                seal: 0,
            }));
        }
    }

    /// Proposes `Prepare` entries, which are this group's yes votes on range transfers. Considers every transfer that
    /// the other group has ever begun, because a request for a vote can be delayed indefinitely.
    fn votes(&self, action_set: ActionSet, entries: &mut Vec<Entry>) {
        for operation in self.ledger.began(self.group.other()) {
            let is_sent =
                action_set == ActionSet::All || self.neighbour_holds(PendingOperation::Coordinates(operation.begin));
            if is_sent && self.ledger.votes_yes(self.machine, &self.ledger.begin(operation)) {
                entries.push(Entry::Prepare(operation));
            }
        }
    }

    /// Returns the applied state of the other group's active leader.
    fn neighbour(&self) -> Option<&StateMachine> {
        active_leader(self.ledger, self.state, self.group.other()).map(|leader| {
            let ActiveLeader { group, applied, .. } = leader;
            self.ledger.machine(group, applied)
        })
    }

    fn neighbour_holds(&self, pending: PendingOperation) -> bool {
        self.neighbour().is_some_and(|machine| machine.pending == Some(pending))
    }

    /// Proposes the outcomes of the other group's operations, including operations that this group never voted on.
    fn outcomes(&self, action_set: ActionSet, entries: &mut Vec<Entry>) {
        for operation in self.ledger.began(self.group.other()) {
            let holds = self.machine.participates_in(operation);
            if holds && self.is_falsely_reported_aborted(operation) {
                entries.push(Entry::Resolve { operation, outcome: Outcome::Abort });
            }
            let Some(outcome) = self.ledger.outcome(operation) else { continue };
            let merged = outcome == Outcome::Commit && self.ledger.begin(operation).kind == Kind::Merge;
            let is_sent = action_set == ActionSet::All
                || self.neighbour().is_some_and(|machine| machine.undelivered(operation.begin).is_some());
            if merged || !is_sent || (outcome == Outcome::Commit && self.waits_for_members(action_set, operation)) {
                continue;
            }
            let logged = self.state.group(self.group).log.from(0);
            let is_new = !logged.contains(&Entry::Resolve { operation, outcome });
            if holds || is_new || (action_set == ActionSet::All && self.state.budget.duplicates > 0) {
                entries.push(Entry::Resolve { operation, outcome });
            }
        }
    }

    /// True if the source group cannot learn yet that the transfer `operation` committed, because a member of the
    /// coordinating group has not imported the data. With `ActionSet::All`, the source group can also learn of the
    /// commit once the members at the time of the commit have all imported the data. The reason is that a message sent
    /// before a membership change can still arrive.
    fn waits_for_members(&self, action_set: ActionSet, operation: Operation) -> bool {
        let coordinator = operation.coordinator;
        let all_imported = |members: Members| members.iter().all(|node| self.state.nodes[node].reported_import);
        let then = self.ledger.commits(coordinator).find(|commit| commit.operation == operation);
        let then = then
            .filter(|_| action_set == ActionSet::All)
            .map(|commit| self.ledger.machine(coordinator, commit.decided));
        let now = self.ledger.decided(coordinator);
        self.ledger.rules.waits_for_imports
            && !all_imported(now.members)
            && !then.is_some_and(|then| all_imported(then.members))
    }

    /// Planted bug: true if a current or stale leader of the coordinator has no record of `operation` and reports it as
    /// aborted.
    fn is_falsely_reported_aborted(&self, operation: Operation) -> bool {
        if !self.ledger.has_bug(Mistake::LaggingLeaderAborts) {
            return false;
        }
        let other = self.state.group(operation.coordinator);
        let leads = |node: &NodeIndex| {
            other.stale.contains(*node) || other.leader.is_some_and(|leader| usize::from(leader.node) == *node)
        };
        (0..NODES).filter(leads).any(|node| {
            let applied = self.state.replica(operation.coordinator, node).store.applied;
            let machine = self.ledger.machine(operation.coordinator, applied);
            machine.pending != Some(PendingOperation::Coordinates(operation.begin))
                && machine.undelivered(operation.begin).is_none()
        })
    }

    /// Proposes `Close` entries, which remove acknowledged transfer decisions from the group's outbox of undelivered
    /// decisions.
    fn closes(&self, entries: &mut Vec<Entry>) {
        for Decision { begin, outcome, .. } in self.machine.outbox() {
            let operation = Operation { coordinator: self.group, begin };
            let merged = outcome == Outcome::Commit && self.ledger.begin(operation).kind == Kind::Merge;
            let acknowledged = if merged {
                self.machine.members.iter().all(|node| self.state.nodes[node].reported_import)
            } else {
                let logged = self.state.group(self.group.other()).log.from(0);
                logged.contains(&Entry::Resolve { operation, outcome })
                    || self.is_acknowledged_without_logging(operation, outcome)
            };
            if acknowledged {
                entries.push(Entry::Close { begin });
            }
        }
    }

    /// Planted bug: true if the source group acknowledges the abort of an unknown operation without logging it.
    fn is_acknowledged_without_logging(&self, operation: Operation, outcome: Outcome) -> bool {
        let unknown = |machine: &StateMachine| !machine.participates_in(operation);
        self.ledger.has_bug(Mistake::AbortNotCounted)
            && outcome == Outcome::Abort
            && self.neighbour().is_some_and(unknown)
    }

    /// Proposes to begin a merge or repartition. The proposal uses the neighbour's state as reported by a possibly
    /// stale leader.
    fn begins(&self, entries: &mut Vec<Entry>) {
        let own = Versions { version: self.machine.version, configuration: self.machine.configuration };
        let in_flight =
            self.state.group(self.group).log.from(self.applied).iter().any(|e| matches!(e, Entry::Begin(_)));
        if self.machine.pending.is_some() || in_flight {
            return;
        }
        for theirs in self.inspected() {
            if theirs.members != self.machine.members
                || theirs.pending.is_some()
                || self.machine.range.intersects(theirs.range)
            {
                continue;
            }
            let seen = Versions { version: theirs.version, configuration: theirs.configuration };
            let begin = |kind, moves| Entry::Begin(Begin { kind, moves, own, theirs: seen, count: theirs.count });
            let budget = &self.state.budget;
            if budget.merges[self.group.index()] > 0 && theirs.outbox().next().is_none() {
                entries.push(begin(Kind::Merge, theirs.range));
            }
            let cuttable = theirs.range.covers(Positions::BOUNDARY) && theirs.range != Positions::BOUNDARY;
            if budget.repartitions[self.group.index()] > 0 && cuttable {
                entries.push(begin(Kind::Repartition, Positions::BOUNDARY));
            }
        }
        entries.dedup();
    }

    /// Returns the applied states of the other group's current and stale leaders.
    fn inspected(&self) -> impl Iterator<Item = &StateMachine> {
        let other = self.group.other();
        let leader = active_leader(self.ledger, self.state, other).map(|leader| leader.node);
        let stale = self.state.group(other).stale.iter();
        leader.into_iter().chain(stale).map(move |node| {
            let applied = self.state.replica(other, node).store.applied;
            self.ledger.machine(other, applied)
        })
    }

    fn writes(&self, entries: &mut Vec<Entry>) {
        for (place, position) in [Positions::BOUNDARY, Positions::LAST].into_iter().enumerate() {
            if self.state.budget.writes[place] == 0 || !self.machine.serves(position) {
                continue;
            }
            let number = GroupId::BOTH.iter().flat_map(|group| self.state.group(*group).log.from(0));
            let number = number.filter(|entry| matches!(entry, Entry::Write(w) if w.position() == position)).count();
            let write = u8::try_from(number).ok().and_then(|number| Data::write(position, number));
            entries.extend(write.map(Entry::Write));
        }
    }

    /// Proposes membership changes in which a learner becomes a member, either as an additional member or as a
    /// replacement. In a scenario with demotions, any of the initial members become the voters instead.
    fn changes(&self, entries: &mut Vec<Entry>) {
        let has_pending = self.machine.pending.is_some() && !self.ledger.has_bug(Mistake::ChangeWhilePending);
        let behind = self.applied < self.ledger.len(self.group) && !self.ledger.has_bug(Mistake::ChangeBeforeApplied);
        if self.state.budget.changes[self.group.index()] == 0 || has_pending || behind {
            return;
        }
        let members = self.machine.members;
        if self.ledger.rules.demotes {
            let initial = self.state.group(self.group).initial_members;
            let nexts = (1..1 << NODES).map(Members).filter(|next| next.within(initial) && *next != members);
            entries.extend(nexts.map(Entry::Configuration));
            return;
        }
        let joined = |node: &NodeIndex| {
            !members.contains(*node)
                && !self.ledger.was_removed(self.group, *node)
                && self.state.replica(self.group, *node).is_live()
        };
        // If the two groups have different members, they are being moved onto the same nodes for a transfer. The
        // policies then allow only a change that makes their members equal.
        let neighbours = self.ledger.decided(self.group.other()).members;
        let wanted = |next: &Members| members == neighbours || *next == neighbours;
        for learner in (0..NODES).filter(joined) {
            let grown = members.with(learner);
            let nexts = members.iter().map(|out| grown.without(out)).chain([grown]);
            entries.extend(nexts.filter(|next| wanted(next) && next.count() <= 3).map(Entry::Configuration));
        }
    }

    /// Returns every minimal quorum for `entry` that includes the leader. The quorum also receives all earlier entries
    /// from the leader.
    fn quorums(&self, entry: Entry) -> impl Iterator<Item = Members> {
        let members = self.ledger.decided(self.group).members;
        let next = match entry {
            Entry::Configuration(next) => next,
            _ => members,
        };
        let voters = (0..NODES).filter(|node| self.can_vote(*node, entry)).fold(Members::NONE, Members::with);
        let leader = self.node;
        let enough = move |set: Members| members.majority_in(set) && next.majority_in(set);
        (0..1 << NODES).map(Members).filter(move |set| {
            set.contains(leader)
                && set.within(voters)
                && enough(*set)
                && set.iter().all(|node| node == leader || !enough(set.without(node)))
        })
    }

    fn can_vote(&self, node: NodeIndex, entry: Entry) -> bool {
        let (own, leader) = (self.state.replica(self.group, node), self.state.replica(self.group, self.node));
        let members = self.machine.members;
        let is_demotion = matches!(entry, Entry::Configuration(next) if next.within(members));
        let counts = !matches!(entry, Entry::Configuration(_))
            || self.ledger.has_bug(Mistake::CountsBeforeImport)
            || self.ledger.has_bug(Mistake::DemotesBeforeImport) && is_demotion
            || self.ledger.has_bug(Mistake::PromotesBeforeImport) && self.ledger.is_demoted(self.group, node)
            || self.ledger.has_imported(&self.state.nodes, self.group, node);
        own.is_live()
            && own.log_end >= leader.log_start
            && counts
            && !self.ledger.is_retired(&self.state.nodes, self.group, node)
    }
}
