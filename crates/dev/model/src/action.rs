//! The model's transitions: which actions are enabled in a state, and their effects.

use crate::ledger::Ledger;
use crate::mistake::Mistake;
use crate::replicas;
use crate::sets::{Members, NODES, NodeIndex, Positions, node_name};
use crate::state::{Entry, Group, GroupId, Kind, Leader, Presence, State};
use std::fmt;

/// One transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// The leader proposes an entry and a quorum persists it, in one atomic step.
    Decide {
        /// The group whose log gets the entry.
        group: GroupId,
        /// The decided entry.
        entry: Entry,
        /// The nodes that persist this entry and all earlier entries.
        quorum: Members,
    },
    /// A replica fetches missing log entries from its peers and applies as many entries as possible.
    Advance(GroupId, NodeIndex),
    /// A replica fetches missing log entries from its peers.
    CatchUp(GroupId, NodeIndex),
    /// A replica applies its next slot.
    Apply(GroupId, NodeIndex),
    /// The replica on the first node installs a snapshot from the second node.
    Snapshot(GroupId, NodeIndex, NodeIndex),
    /// The first node becomes a learner by installing a snapshot from the second node.
    Join(GroupId, NodeIndex, NodeIndex),
    /// A node flushes its store to disk.
    Flush(NodeIndex),
    /// A node flushes its store and truncates a group's log up to the flushed slot.
    Truncate(GroupId, NodeIndex),
    /// A node crashes and restarts.
    Crash(NodeIndex),
    /// A replica is elected leader.
    Elect(GroupId, NodeIndex),
    /// A removed replica is destroyed.
    DestroyRemoved(GroupId, NodeIndex),
    /// A replica of a group that was merged into the other group is destroyed.
    Tombstone(GroupId, NodeIndex),
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = |node: &NodeIndex| node_name(*node);
        match self {
            Action::Decide { group, entry, quorum } => write!(f, "{group:?} decides {entry} on {quorum:?}"),
            Action::Advance(group, node) => write!(f, "{group:?} on {} catches up and applies", on(node)),
            Action::CatchUp(group, node) => write!(f, "{group:?} on {} catches up", on(node)),
            Action::Apply(group, node) => write!(f, "{group:?} on {} applies a slot", on(node)),
            Action::Snapshot(group, node, from) => {
                write!(f, "{group:?} on {} installs a snapshot from {}", on(node), on(from))
            }
            Action::Join(group, node, from) => {
                write!(f, "{} joins {group:?} with a snapshot from {}", on(node), on(from))
            }
            Action::Flush(node) => write!(f, "{} flushes its store", on(node)),
            Action::Truncate(group, node) => write!(f, "{group:?} on {} truncates its log", on(node)),
            Action::Crash(node) => write!(f, "{} crashes and restarts", on(node)),
            Action::Elect(group, node) => write!(f, "{group:?} elects {}", on(node)),
            Action::DestroyRemoved(group, node) => {
                write!(f, "{group:?} on {} is destroyed after its removal", on(node))
            }
            Action::Tombstone(group, node) => write!(f, "{} tombstones its replica of {group:?}", on(node)),
        }
    }
}

/// Selects which actions are generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActionSet {
    /// All actions, including faults, admin operations, writes and long-delayed messages.
    All,
    /// Only the actions that need no fault or external request. Long-delayed messages are excluded: a message arrives
    /// only while its sender is still resending it.
    ProgressOnly,
}

/// Adds the enabled local actions of all replicas.
pub fn replica_steps(ledger: &Ledger, state: &State, actions: &mut Vec<Action>) {
    let nodes = &state.nodes;
    for node in 0..NODES {
        for group in GroupId::BOTH {
            if !state.replica(group, node).is_live() {
                continue;
            }
            let can_apply = ledger.can_apply(nodes, group, node);
            let can_catch_up = ledger.catch_up_to(nodes, group, node) > state.replica(group, node).log_end;
            if ledger.rules.single_steps {
                actions.extend(can_apply.then_some(Action::Apply(group, node)));
                actions.extend(can_catch_up.then_some(Action::CatchUp(group, node)));
            } else if can_apply || can_catch_up {
                actions.push(Action::Advance(group, node));
            }
            if ledger.can_tombstone(nodes, group, node) {
                actions.push(Action::Tombstone(group, node));
            } else if ledger.can_destroy_removed(nodes, group, node) {
                actions.push(Action::DestroyRemoved(group, node));
            }
            let sources = (0..NODES).filter(|from| ledger.can_install_snapshot(nodes, group, node, *from));
            actions.extend(sources.map(|from| Action::Snapshot(group, node, from)));
        }
        let awaited = GroupId::BOTH.into_iter().any(|group| ledger.flush_is_awaited(nodes, group, node));
        if awaited || (ledger.rules.single_steps && replicas::is_unflushed(nodes, node)) {
            actions.push(Action::Flush(node));
        }
    }
}

/// Adds the enabled elections. A leaderless group can always hold an election; deposing a leader counts against the
/// scenario's limited budget of faults.
pub fn elections(ledger: &Ledger, state: &State, action_set: ActionSet, actions: &mut Vec<Action>) {
    for group in GroupId::BOTH {
        let members = ledger.decided(group).members;
        let leader = state.group(group).leader;
        if leader.is_some() && (action_set == ActionSet::ProgressOnly || state.budget.elections == 0) {
            continue;
        }
        // A group that was merged into the other group has nothing left to decide.
        if ledger.merged_away(group).is_some() {
            continue;
        }
        let votes = |node: &NodeIndex| state.replica(group, *node).is_live();
        let voters = members.iter().filter(votes).fold(Members::NONE, Members::with);
        if !members.majority_in(voters) {
            continue;
        }
        for node in voters.iter() {
            let has_all = state.replica(group, node).log_end == ledger.len(group);
            if has_all && leader.is_none_or(|leader| usize::from(leader.node) != node) {
                actions.push(Action::Elect(group, node));
            }
        }
    }
}

/// Adds the crashes, log truncations and learner joins that the scenario's remaining budget of such events allows.
pub fn faults(ledger: &Ledger, state: &State, nodes: usize, actions: &mut Vec<Action>) {
    for node in 0..nodes {
        let leads = |group: &GroupId| {
            let group = state.group(*group);
            group.stale.contains(node) || group.leader.is_some_and(|leader| usize::from(leader.node) == node)
        };
        let matters = replicas::is_unflushed(&state.nodes, node) || GroupId::BOTH.iter().any(leads);
        if state.budget.crashes > 0 && matters {
            actions.push(Action::Crash(node));
        }
        for group in GroupId::BOTH {
            let own = state.replica(group, node);
            let longer = own.is_live() && own.store.applied > own.log_start;
            if state.budget.truncations > 0 && longer && !ledger.is_retired(&state.nodes, group, node) {
                actions.push(Action::Truncate(group, node));
            }
            if state.budget.changes[group.index()] > 0 && own.presence == Presence::Absent {
                joins(ledger, state, group, node, actions);
            }
        }
    }
}

fn joins(ledger: &Ledger, state: &State, group: GroupId, node: NodeIndex, actions: &mut Vec<Action>) {
    if ledger.merged_away(group).is_some() {
        return;
    }
    for from in state.live(group).filter(|from| ledger.decided(group).members.contains(*from)) {
        actions.push(Action::Join(group, node, from));
    }
}

impl State {
    /// Returns the state after `action`, which must be enabled.
    pub fn after(&self, ledger: &Ledger, action: Action) -> State {
        let mut next = *self;
        match action {
            Action::Decide { group, entry, quorum } => next.decide(ledger, group, entry, quorum),
            Action::Advance(group, node) => ledger.advance(&mut next.nodes, group, node),
            Action::CatchUp(group, node) => ledger.catch_up(&mut next.nodes, group, node),
            Action::Apply(group, node) => ledger.apply_next(&mut next.nodes, group, node),
            Action::Snapshot(group, node, from) => ledger.install_snapshot(&mut next.nodes, group, node, from),
            Action::Join(group, node, from) => ledger.install_snapshot(&mut next.nodes, group, node, from),
            Action::Flush(node) => replicas::flush(&mut next.nodes, node),
            Action::Truncate(group, node) => {
                replicas::flush(&mut next.nodes, node);
                let own = next.replica_mut(group, node);
                own.log_start = own.flushed.applied;
                next.budget.truncations -= 1;
            }
            Action::Crash(node) => {
                replicas::lose_unflushed(&mut next.nodes, node);
                next.budget.crashes -= 1;
                GroupId::BOTH.into_iter().for_each(|group| next.stop_leading(group, node));
            }
            Action::Elect(group, node) => next.elect(ledger, group, node),
            Action::DestroyRemoved(group, node) | Action::Tombstone(group, node) => {
                ledger.destroy(&mut next.nodes, group, node);
                next.stop_leading(group, node);
            }
        }
        if let Action::Decide { .. } = action {
            next.normalize(&Ledger::of(&next.groups, ledger.rules));
        } else {
            next.normalize(ledger);
        }
        next
    }

    fn decide(&mut self, ledger: &Ledger, group: GroupId, entry: Entry, quorum: Members) {
        let index = group.index();
        match entry {
            Entry::Write(write) => {
                let place = usize::from(write.position() == Positions::LAST);
                self.budget.writes[place] -= 1;
            }
            Entry::Begin(begin) => match begin.kind {
                Kind::Merge => self.budget.merges[index] -= 1,
                Kind::Repartition => self.budget.repartitions[index] -= 1,
            },
            Entry::Resolve { .. } if self.groups[index].log.from(0).contains(&entry) => {
                self.budget.duplicates = self.budget.duplicates.saturating_sub(1);
            }
            Entry::Configuration(members) => {
                self.budget.changes[index] -= 1;
                // A leader that is not in the new configuration steps down.
                for node in (0..NODES).filter(|node| !members.contains(*node)) {
                    if self.groups[index].leader.is_some_and(|leader| usize::from(leader.node) == node) {
                        self.groups[index].leader = None;
                    }
                }
            }
            _ => {}
        }
        self.groups[index].log.push(entry);
        for node in quorum.iter() {
            self.replica_mut(group, node).log_end = ledger.len(group) + 1;
        }
    }

    fn elect(&mut self, ledger: &Ledger, group: GroupId, node: NodeIndex) {
        let barrier = ledger.len(group);
        let former = self.group(group).leader;
        if let Some(former) = former {
            self.budget.elections -= 1;
            if self.replica(group, usize::from(former.node)).store.applied >= former.barrier {
                let stale = self.group(group).stale.with(usize::from(former.node));
                self.group_mut(group).stale = stale;
            }
        }
        let stale = self.group(group).stale.without(node);
        let own = self.group_mut(group);
        own.stale = stale;
        own.leader = Some(Leader { node: u8::try_from(node).unwrap_or(u8::MAX), barrier });
    }

    fn stop_leading(&mut self, group: GroupId, node: NodeIndex) {
        let own = self.group_mut(group);
        own.stale = own.stale.without(node);
        if own.leader.is_some_and(|leader| usize::from(leader.node) == node) {
            own.leader = None;
        }
    }

    /// Normalizes details that no later step can observe, which reduces the number of distinct states.
    fn normalize(&mut self, ledger: &Ledger) {
        let transfers_left = self.budget.merges.iter().chain(&self.budget.repartitions).any(|left| *left > 0);
        let may_lag = ledger.has_bug(Mistake::LaggingLeaderAborts) || ledger.rules.single_steps;
        for group in GroupId::BOTH {
            if !transfers_left && !may_lag {
                self.group_mut(group).stale = Members::NONE;
            }
            let Group { leader, stale, .. } = *self.group(group);
            for node in 0..NODES {
                let leads = leader.is_some_and(|leader| usize::from(leader.node) == node);
                if !leads && !stale.contains(node) && !may_lag {
                    ledger.pass_inert(&mut self.nodes, group, node);
                }
            }
            if let Some(leader) = leader {
                let reached = self.replica(group, usize::from(leader.node)).store.applied >= leader.barrier;
                let barrier = if reached { 0 } else { leader.barrier };
                self.group_mut(group).leader = Some(Leader { barrier, ..leader });
            }
        }
    }
}
