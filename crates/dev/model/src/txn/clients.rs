//! The coordinators and readers. A call and its reply are one step. A method returns `None` while the client must wait.

use super::actions::Step;
use super::state::{ATTEMPTS, Client, Discard, Id, Keys, Outcome, Phase, Request, Vote, first, last, members};
use super::{Mistake, Violation, Witness};

impl Client {
    /// Iterates over the parts of `keys` for which the client may send a call now.
    pub(super) fn sendable(&self, keys: Keys) -> impl Iterator<Item = Keys> {
        let (open, starts) = (keys & !self.done, self.starts);
        let parts = members(starts & open).map(move |start| {
            let end = members(starts).find(|next| *next > start).unwrap_or(last(keys) + 1);
            keys & ((1 << end) - (1 << start))
        });
        let is_parallel = move |part| self.phase != Phase::Lock || !self.is_ordered && last(part) != last(keys);
        parts.filter(move |part| first(*part) == first(open) || is_parallel(*part))
    }
}

impl Step<'_> {
    const fn client(&mut self, id: Id) -> &mut Client {
        &mut self.state.clients[id.client as usize]
    }

    /// Leaves a copy of a request in the network. The client never receives the reply to this copy.
    pub(super) fn copy(&mut self, id: Id, part: Keys) {
        let mut request = Request { id, part, vote: Vote::default() };
        if self.is_commit(request) {
            request.vote = self.client(id).vote;
            self.client(id).in_doubt = !self.program(id).is_read_only();
        }
        assert!(self.state.copies[0].replace(request).is_none(), "the budget has too many copies");
        self.state.copies.sort_unstable();
    }

    pub(super) fn call(&mut self, id: Id, part: Keys) -> Option<()> {
        let client = *self.client(id);
        if client.phase != Phase::Lock {
            return self.read(id, part);
        }
        let request = Request { id, part, vote: client.vote };
        let (is_commit, outcome) = (self.is_commit(request), self.apply(request)?);
        self.witness(Witness::CommitAborted, outcome == Outcome::Aborted);
        self.witness(Witness::CommitStale, matches!(outcome, Outcome::Stale { .. }));
        match outcome {
            Outcome::Prepared { revision } => {
                members(part).for_each(|key| self.client(id).vote.values[key] = self.state.values[key]);
                self.client(id).vote.revision = client.vote.revision.max(revision);
                self.client(id).done |= part;
            }
            Outcome::Blocked if is_commit || client.is_ordered || self.has(Mistake::WaitsOutOfOrder) => return None,
            Outcome::Blocked => self.restart_in_order(id),
            Outcome::Cut { at } => {
                self.witness(Witness::CommitCut, is_commit);
                self.client(id).starts |= 1 << at;
                if is_commit {
                    self.restart(id, None);
                }
            }
            Outcome::Decided => self.end(id, Phase::Applied),
            Outcome::Aborted => self.restart(id, None),
            Outcome::Stale { revision } if !client.in_doubt || self.has(Mistake::StaleCommitRepeated) => {
                self.restart(id, Some(revision));
            }
            Outcome::Stale { .. } | Outcome::Unknown => self.end(id, Phase::Gone),
        }
        Some(())
    }

    fn read(&mut self, id: Id, part: Keys) -> Option<()> {
        let (group, before, keys) = (self.state.server(first(part))?, *self.client(id), self.program(id).keys);
        self.client(id).allowed[0] = Some(self.state.serial);
        if let Some(at) = members(part).find(|key| self.state.server(*key) != Some(group)) {
            self.client(id).starts |= 1 << at;
            if before.phase == Phase::Validate {
                self.restart(id, None);
            }
            return Some(());
        }
        let writer = members(part).find_map(|key| self.holder(key, false));
        match (before.phase, writer.filter(|_| !self.has(Mistake::ReadIgnoresIntent))) {
            (Phase::Await(met), writer) if writer == Some(met) => return None,
            (Phase::Await(_), _) | (_, None) => {
                self.witness(Witness::ReadPassesIntent, writer.is_some());
                self.read_values(id, group, part);
            }
            (_, Some(writer)) if keys.count_ones() == 1 => self.client(id).phase = Phase::Await(writer),
            (_, Some(_)) => self.restart_in_order(id),
        }
        Some(())
    }

    fn read_values(&mut self, id: Id, group: usize, part: Keys) {
        let (before, keys) = (*self.client(id), self.program(id).keys);
        let mut after = Client { done: before.done | part, ..before };
        let mut has_changed = false;
        for key in members(part) {
            let value = self.state.values[key];
            after.digest[key] = if value == 0 { self.state.groups[group].revision } else { self.state.versions[key] };
            has_changed |= after.digest[key] != before.digest[key] || (value == 0) != (before.vote.values[key] == 0);
            if before.phase != Phase::Validate {
                after.vote.values[key] = value;
            }
        }
        let is_final = before.phase == Phase::Validate || part == keys || self.has(Mistake::ReadsNotValidated);
        if before.phase == Phase::Validate && has_changed {
            self.witness(Witness::ValidationFails, true);
            self.restart(id, None);
        } else if after.done != keys {
            *self.client(id) = after;
        } else if is_final {
            let is_serial =
                after.allowed.iter().flatten().any(|it| members(keys).all(|key| it[key] == after.vote.values[key]));
            self.require(is_serial, Violation::WrongRead);
            self.end(id, Phase::Gone);
        } else {
            *self.client(id) = Client { phase: Phase::Validate, done: 0, ..after };
        }
    }

    /// Ends the transaction after a timeout. This also models a coordinator that dies, because the message that
    /// releases the intents may be lost.
    pub(super) fn give_up(&mut self, id: Id) {
        let in_doubt = self.client(id).in_doubt;
        if !in_doubt || self.has(Mistake::IntentsReleasedInDoubt) {
            self.release(id);
        }
        self.end(id, if in_doubt && !self.has(Mistake::DoubtNotReported) { Phase::Gone } else { Phase::NotApplied });
    }

    fn restart_in_order(&mut self, id: Id) {
        self.witness(Witness::RestartsInOrder, true);
        self.client(id).is_ordered = true;
        self.restart(id, None);
    }

    fn restart(&mut self, id: Id, revision: Option<u8>) {
        let Client { phase, starts, is_ordered, .. } = *self.client(id);
        // An attempt that only read has left no trace, so the model reuses its ID.
        let sequence = id.sequence + u8::from(phase == Phase::Lock);
        if phase == Phase::Lock {
            self.release(id);
        }
        if usize::from(sequence) == ATTEMPTS {
            return self.end(id, Phase::NotApplied);
        }
        self.state.attempt(Id { sequence, ..id }).revision = revision.unwrap_or(self.state.attempt(id).revision);
        *self.client(id) = Client { phase: Phase::Lock, sequence, starts, is_ordered, ..Client::default() };
    }

    fn release(&mut self, id: Id) {
        let attempt = self.state.attempt(id);
        attempt.discard = attempt.discard.max(Discard::ByCoordinator);
    }

    fn end(&mut self, id: Id, phase: Phase) {
        let phase = if self.program(id).is_read_only() { Phase::Gone } else { phase };
        *self.client(id) = Client { phase, ..Client::default() };
    }
}
