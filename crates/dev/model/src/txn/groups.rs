//! The commands that groups apply. A method returns `None` if no group serves its routing key, or if it has no effect.

use super::actions::Step;
use super::state::{Discard, Id, Keys, Lane, Outcome, Request, first, last, members};
use super::{Mistake, Violation, Witness};

impl Step<'_> {
    pub(super) fn apply(&mut self, request: Request) -> Option<Outcome> {
        if self.is_commit(request) { self.commit(request) } else { self.prepare(request) }
    }

    pub(super) fn is_commit(&self, request: Request) -> bool {
        last(request.part) == last(self.program(request.id).keys)
    }

    /// Returns an attempt whose intent prevents an exclusive or shared use of `key`.
    pub(super) fn holder(&self, key: usize, is_exclusive: bool) -> Option<Id> {
        let mut holders = self.state.attempts().filter(|(_, attempt)| attempt.intents[key] > 0).map(|(id, _)| id);
        holders.find(|id| is_exclusive || self.program(*id).writes(key))
    }

    fn is_blocked(&self, id: Id, keys: Keys) -> bool {
        members(keys).any(|key| self.holder(key, self.program(id).writes(key)).is_some())
    }

    fn prepare(&mut self, Request { id, part, .. }: Request) -> Option<Outcome> {
        let group = self.state.server(first(part))?;
        if let Some(at) = members(part).find(|key| self.state.server(*key) != Some(group)) {
            return Some(Outcome::Cut { at: at as u8 });
        }
        let attempt = *self.state.attempt(id);
        let wanted = members(part).filter(|key| attempt.intents[*key] == 0).map(|key| 1 << key).sum();
        if self.is_blocked(id, if self.has(Mistake::OwnIntentBlocks) { part } else { wanted }) {
            return Some(Outcome::Blocked);
        }
        self.witness(Witness::LatePrepare, wanted != 0 && attempt.decision.is_some());
        let revision = self.next_revision(group, 0);
        for key in members(wanted) {
            if self.program(id).writes(key) || !self.has(Mistake::SharedIntentOmitted) {
                self.state.attempt(id).intents[key] = revision;
            }
        }
        self.state.attempt(id).has_locked = true;
        Some(Outcome::Prepared { revision })
    }

    fn commit(&mut self, request: Request) -> Option<Outcome> {
        let Request { id, part, vote } = request;
        let group = self.state.server(last(part))?;
        let foreign = members(part).filter(|key| self.state.server(*key) != Some(group)).last();
        let cut = members(part).find(|key| foreign.is_some_and(|it| *key > it)).map(|at| Outcome::Cut { at: at as u8 });
        let (known, id_revision) = (self.state.groups[group], self.state.attempt(id).revision);
        match known.lanes[usize::from(id.client)] {
            _ if cut.is_some() && self.has(Mistake::CutBeforeDeduplication) => {}
            Some(lane) if lane.sequence == id.sequence => return Some(lane.outcome),
            Some(lane) if lane.sequence > id.sequence => return Some(Outcome::Unknown),
            _ if id_revision <= known.evicted_revision => {
                return Some(Outcome::Stale { revision: known.revision.max(known.evicted_revision + 1) });
            }
            _ => {}
        }
        if cut.is_none() && self.is_blocked(id, part) && !self.has(Mistake::CommitIgnoresIntent) {
            return Some(Outcome::Blocked);
        }
        let prepared_revision = if self.has(Mistake::VersionBelowIntents) { 0 } else { vote.revision };
        let revision = self.next_revision(group, id_revision.max(prepared_revision));
        let outcome = cut.unwrap_or_else(|| self.decide(request, revision));
        self.state.groups[group].lanes[usize::from(id.client)] =
            Some(Lane { sequence: id.sequence, revision, outcome });
        Some(outcome)
    }

    fn decide(&mut self, Request { id, part, mut vote }: Request, version: u8) -> Outcome {
        for key in members(part) {
            vote.values[key] = self.state.values[key];
            self.write(id, key, version);
        }
        let prepared = self.program(id).keys & !part;
        if prepared != 0 {
            self.state.attempt(id).record = Some(prepared);
            self.state.attempt(id).decision = Some(version);
        }
        self.run_serially(id, vote.values);
        Outcome::Decided
    }

    pub(super) fn resolve(&mut self, id: Id, key: usize, decision: Option<u8>) -> Option<()> {
        let group = self.state.server(key)?;
        self.next_revision(group, decision.filter(|_| !self.has(Mistake::ResolveKeepsRevision)).unwrap_or(0));
        let intent = std::mem::take(&mut self.state.attempt(id).intents[key]);
        if let Some(version) = decision {
            if intent > 0 && (intent < version || self.has(Mistake::LatePrepareApplied)) {
                self.write(id, key, version);
            }
            self.state.attempt(id).record.iter_mut().for_each(|unresolved| *unresolved &= !(1 << key));
        }
        Some(())
    }

    pub(super) fn abort(&mut self, id: Id) -> Option<()> {
        let (group, attempt) = (self.state.server(last(self.program(id).keys))?, *self.state.attempt(id));
        if attempt.record.is_some() && !self.has(Mistake::AbortIgnoresCommit) {
            // The reply would lead to a `Resolve` with the decision. The model already lets that `Resolve` arrive at
            // any time, so this `Abort` changes nothing.
            return None;
        }
        self.witness(Witness::AbortAfterForget, attempt.decision.is_some());
        if attempt.revision > self.state.groups[group].evicted_revision && !self.has(Mistake::AbortNotRecorded) {
            let floor = if self.has(Mistake::AbortKeepsRevision) { 0 } else { attempt.revision };
            let revision = self.next_revision(group, floor);
            let lane = &mut self.state.groups[group].lanes[usize::from(id.client)];
            *lane = Some(match *lane {
                Some(lane) if lane.sequence >= id.sequence => Lane { revision, ..lane },
                _ => Lane { sequence: id.sequence, revision, outcome: Outcome::Aborted },
            });
        }
        self.state.attempt(id).discard = Discard::ByResolver;
        Some(())
    }

    /// Completes a range transfer. Intents and commit records belong to the key, so they move with it.
    pub(super) fn import(&mut self) -> Option<()> {
        let (key, mut source) = self.state.sealed.take()?;
        let key = usize::from(key);
        let is_anchor = |id| last(self.program(id).keys) == key;
        self.witness(Witness::RecordMoves, self.state.attempts().any(|(id, it)| it.record.is_some() && is_anchor(id)));
        self.witness(Witness::IntentMoves, self.holder(key, true).is_some());
        if self.has(Mistake::LanesNotImported) {
            source.lanes = Default::default();
        }
        if self.has(Mistake::RevisionNotImported) {
            source.revision = 0;
        }
        let target = &mut self.state.groups[usize::from(self.state.owners[key])];
        target.revision = target.revision.max(source.revision);
        target.evicted_revision = target.evicted_revision.max(source.evicted_revision);
        for (own, theirs) in target.lanes.iter_mut().zip(source.lanes) {
            *own = own.iter().copied().chain(theirs).reduce(|own, theirs| {
                let newer = if own.sequence >= theirs.sequence { own } else { theirs };
                Lane { revision: own.revision.max(theirs.revision), ..newer }
            });
        }
        Some(())
    }

    fn write(&mut self, id: Id, key: usize, version: u8) {
        if self.program(id).writes(key) {
            self.require(version >= self.state.versions[key], Violation::VersionFalls);
            self.state.values[key] = self.program(id).written(id, key, self.state.values[key]);
            self.state.versions[key] = version;
        }
    }

    fn next_revision(&mut self, group: usize, floor: u8) -> u8 {
        let revision = &mut self.state.groups[group].revision;
        *revision = floor.max(*revision) + 1;
        *revision
    }
}
