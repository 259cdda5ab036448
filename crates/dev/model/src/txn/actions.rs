//! The transitions of the transaction model.

use super::check::Exploration;
use super::cut::Cut;
use super::scenario::Program;
use super::state::{Attempt, CLIENTS, Discard, GROUPS, Id, KEYS, Keys, Phase, Request, State, last};
use super::{Mistake, Witness};
use std::sync::atomic::Ordering;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// A client sends the next request for a part, and handles the reply.
    Call {
        id: Id,
        part: Keys,
    },
    Copy {
        id: Id,
        part: Keys,
    },
    DeliverCopy(Request),
    GiveUp(Id),
    /// `is_needed` is true if the coordinator has left intents behind.
    Abort {
        id: Id,
        is_needed: bool,
    },
    /// `is_retried` is true if a resolver sends the command until it arrives.
    Resolve {
        id: Id,
        key: usize,
        decision: Option<u8>,
        is_retried: bool,
    },
    Forget(Id),
    Evict {
        group: usize,
        client: usize,
    },
    Split,
    Seal {
        key: usize,
        target: u8,
    },
    Import,
    Hold {
        group: usize,
    },
    Pin {
        group: usize,
    },
}

impl Action {
    /// Returns true if the protocol may rely on the action to happen.
    pub(super) const fn is_progress(self) -> bool {
        matches!(
            self,
            Self::Call { .. }
                | Self::Abort { is_needed: true, .. }
                | Self::Resolve { is_retried: true, .. }
                | Self::Forget(_)
                | Self::Import
        )
    }
}

/// A state together with the rules for changing it.
#[derive(Clone, Copy)]
pub(super) struct Step<'a> {
    pub(super) exploration: &'a Exploration,
    pub(super) state: State,
}

impl Step<'_> {
    pub(super) fn has(&self, mistake: Mistake) -> bool {
        self.exploration.mistake == Some(mistake)
    }

    pub(super) const fn program(&self, id: Id) -> Program {
        self.exploration.scenario.programs[id.client as usize]
    }

    pub(super) fn witness(&self, witness: Witness, is_seen: bool) {
        if is_seen && !self.exploration.has_seen(witness) {
            self.exploration.seen.fetch_or(1 << witness as u32, Ordering::Relaxed);
        }
    }

    /// Adds the actions that may be enabled. [`Self::after`] rejects those that have to wait.
    pub(super) fn actions(&self, actions: &mut Vec<Action>) {
        let State { budget, owners, .. } = self.state;
        for (id, attempt) in self.state.attempts() {
            let client = &self.state.clients[usize::from(id.client)];
            let is_running = !client.has_ended() && client.sequence == id.sequence;
            if is_running {
                let locks = client.phase == Phase::Lock;
                for part in client.sendable(self.program(id).keys) {
                    actions.push(Action::Call { id, part });
                    actions.extend((locks && budget.copies > 0).then_some(Action::Copy { id, part }));
                }
                actions.extend((locks && budget.failures > 0).then_some(Action::GiveUp(id)));
            }
            self.resolver_actions(id, attempt, is_running, actions);
        }
        actions.extend(self.state.copies.into_iter().flatten().map(Action::DeliverCopy));
        for group in (0..GROUPS).filter(|_| budget.evictions > 0) {
            actions.extend((0..CLIENTS).map(|client| Action::Evict { group, client }));
        }
        if self.state.cut.is_some() {
            actions.extend(Cut::actions());
        }
        if self.state.sealed.is_some() {
            return actions.push(Action::Import);
        }
        actions.extend(budget.split.then_some(Action::Split));
        for key in (0..KEYS).filter(|_| budget.transfer) {
            let targets = (0..GROUPS as u8).filter(|target| *target != owners[key] && owners.contains(target));
            actions.extend(targets.map(|target| Action::Seal { key, target }));
        }
    }

    fn resolver_actions(&self, id: Id, attempt: &Attempt, is_running: bool, actions: &mut Vec<Action>) {
        let Attempt { intents, has_locked, record, decision, discard, .. } = *attempt;
        let is_settled = discard == Discard::ByResolver;
        let is_needed = !is_running && intents != [0; KEYS] && !is_settled && !self.has(Mistake::IntentsNeverTimeOut);
        if is_needed || has_locked && self.state.budget.aborts > 0 {
            actions.push(Action::Abort { id, is_needed });
        }
        for (key, intent) in intents.into_iter().enumerate() {
            let is_retried = record.is_some_and(|unresolved| unresolved >> key & 1 == 1);
            if is_retried || intent > 0 && decision.is_some() {
                actions.push(Action::Resolve { id, key, decision, is_retried });
            }
            if intent > 0 && discard != Discard::NotSent {
                actions.push(Action::Resolve { id, key, decision: None, is_retried: is_settled });
            }
        }
        if record.is_some_and(|unresolved| unresolved == 0 || self.has(Mistake::ForgetsEarly)) {
            actions.push(Action::Forget(id));
        }
    }

    /// Returns the state after an action, or `None` if the action has to wait.
    pub(super) fn after(mut self, action: Action) -> Option<State> {
        match action {
            Action::Call { id, part } => self.call(id, part)?,
            Action::Copy { id, part } => {
                self.state.budget.spend(|budget| &mut budget.copies);
                self.copy(id, part);
            }
            Action::DeliverCopy(request) => {
                *self.state.copies.iter_mut().find(|copy| **copy == Some(request))? = None;
                self.state.copies.sort_unstable();
                self.apply(request)?;
            }
            Action::GiveUp(id) => {
                self.state.budget.spend(|budget| &mut budget.failures);
                self.give_up(id);
            }
            Action::Abort { id, is_needed } => {
                if !is_needed {
                    self.state.budget.spend(|budget| &mut budget.aborts);
                }
                self.abort(id)?;
            }
            Action::Resolve { id, key, decision, .. } => self.resolve(id, key, decision)?,
            Action::Forget(id) => {
                self.state.server(last(self.program(id).keys))?;
                self.state.attempt(id).record = None;
            }
            Action::Evict { group, client } => {
                self.state.budget.spend(|budget| &mut budget.evictions);
                let group = &mut self.state.groups[group];
                group.evicted_revision = group.evicted_revision.max(group.lanes[client].take()?.revision);
            }
            Action::Split => {
                self.state.budget.split = false;
                let parent = std::mem::replace(&mut self.state.owners[KEYS - 1], GROUPS as u8 - 1);
                self.state.groups[GROUPS - 1] = self.state.groups[usize::from(parent)];
            }
            Action::Seal { key, target } => {
                self.state.budget.transfer = false;
                let source = std::mem::replace(&mut self.state.owners[key], target);
                self.state.sealed = Some((key as u8, self.state.groups[usize::from(source)]));
            }
            Action::Import => self.import()?,
            Action::Hold { group } => self.hold(group)?,
            Action::Pin { group } => self.pin(group)?,
        }
        Some(self.state)
    }
}
