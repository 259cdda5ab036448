//! Applies the commands of the transaction protocol.

use super::spans::first_unserved;
use super::{CommitRecord, Intent, TxnRecord};
use crate::codec::{Decode, Encode};
use crate::command::{CommandOutcome, Idempotency, Operation, Outcome};
use crate::group::apply::ApplyContext;
use crate::group::session::MAX_REWRITTEN_BYTES;
use crate::group::value::{Extras, NewValue};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::session::SessionCommand;
use crate::store::{Batch, Store, StoreError};
use crate::txn::{
    Action, Branch, Commit, Decision, KeySteps, MAX_INLINE_BYTES, Part, Prepare, TxnCommand, TxnId, TxnOutcome,
    Verdict, evaluate, sum,
};
use crate::types::{MAX_CLOCK, Version};
use crate::watch::DeleteCause;
use bytes::Bytes;
use std::collections::VecDeque;

impl<S: Store> ApplyContext<'_, S> {
    /// Applies an encoded [`TxnCommand`].
    pub(in crate::group) fn txn_command(&mut self, bytes: Bytes) -> Result<CommandOutcome, StoreError> {
        let command = TxnCommand::from_all(bytes.clone()).ok();
        let command = command.filter(|it| it.is_well_formed() && self.state.knows_txn_command(it));
        // The cap prevents overflow. It rises with the clock, so a group that has reached it is soon below it again.
        let command = command.filter(|it| it.highest_revision().0 <= MAX_CLOCK.0 + self.clock.0);
        let Some(command) = command else { return Ok(Outcome::Malformed.into()) };
        // A keep-alive reports each session that is not served, so that a sealed one does not hold up the others.
        let is_keep_alive = matches!(command, TxnCommand::Session { command: SessionCommand::KeepAlive { .. } });
        if !is_keep_alive && !command.routing_key().map_or(Ok(false), |key| self.locate(&key))? {
            return Ok(Outcome::NotOwner.into());
        }
        let outcome = match command {
            TxnCommand::Prepare { prepare: Prepare { id, .. } }
            | TxnCommand::Claim { prepare: Prepare { id, .. }, .. }
            | TxnCommand::Commit { commit: Commit { id, .. } }
                if self.is_reserved(&id) =>
            {
                return Ok(Outcome::Malformed.into());
            }
            TxnCommand::Prepare { prepare } => self.prepare(&prepare)?,
            TxnCommand::Claim { prepare, idempotency } => match self.claim(&prepare, &idempotency)? {
                Some(outcome) => outcome,
                None => return Ok(CommandOutcome::IdempotencyFull),
            },
            TxnCommand::Commit { commit } => match self.commit(commit)? {
                Some(outcome) => outcome,
                None => return Ok(CommandOutcome::IdempotencyFull),
            },
            TxnCommand::Resolve { id, decision, keys } => self.resolve(id, decision, keys)?,
            TxnCommand::Abort { id, anchor } => self.abort(id, &anchor),
            TxnCommand::Forget { records } => self.forget(records)?,
            TxnCommand::Session { command } => TxnOutcome::Session { outcome: self.session_command(command)? },
        };
        Ok(if outcome == TxnOutcome::Blocked { CommandOutcome::Blocked(bytes) } else { CommandOutcome::Txn(outcome) })
    }

    /// Returns true if a put, delete or batch names a locked key.
    pub(in crate::group) fn is_blocked(&self, operation: &Operation) -> bool {
        let table = &*self.transactions;
        let is_blocked = table.has_intents() && operation.keys().into_iter().any(|key| table.conflicts(key, true));
        let is_blocked =
            is_blocked.or_bug(Bug::BatchIgnoresIntent, || is_blocked && table.conflicts(operation.keys()[0], true));
        is_blocked.or_bug(Bug::WriteIgnoresIntent, || false)
    }

    fn prepare(&mut self, prepare: &Prepare) -> Result<TxnOutcome, StoreError> {
        let Prepare { id, anchor, timeout_ms, part } = prepare;
        if part.has_ranges()
            && let Some(at) = first_unserved(part, |position| self.state.served_until(position))
        {
            return Ok(TxnOutcome::Divide { at });
        }
        if let Some(at) = part.steps.iter().position(|step| !self.serves(&step.key)) {
            if planted::on(Bug::PrepareNotCut) {
                return self.prepare(&Prepare { part: Part { steps: part.steps[..at].to_vec() }, ..prepare.clone() });
            }
            return Ok(TxnOutcome::Cut { at: at as u16 });
        }
        // A repeated `Prepare` keeps its intents and their revisions.
        let is_held = |key: &Key| self.transactions.holds(key, *id).or_bug(Bug::OwnIntentBlocks, || false);
        let wanted: Vec<KeySteps<'_>> = part.by_key().filter(|steps| !is_held(steps.key())).collect();
        let mut spans = part.spans();
        spans.retain(|span| !is_held(&span.start));
        if let Some(refusal) = self.refuse_spans(&spans, *id) {
            return Ok(refusal);
        }
        let (mut expired, mut rewritten_bytes) = (Vec::new(), self.rewritten_bytes);
        for steps in &wanted {
            // A locked key does not expire. To keep a stream of transactions from extending a key's life, an overdue
            // key must become free, and is then deleted or unbound before it is locked again.
            let overdue = self.overdue_cause(steps.key())?;
            if self.transactions.conflicts(steps.key(), steps.is_exclusive() || overdue.is_some()) {
                return Ok(TxnOutcome::Blocked);
            }
            if overdue == Some(DeleteCause::Session) {
                let kept_bytes = self.kept_bytes(steps.key())?;
                if kept_bytes > 0 && rewritten_bytes >= MAX_REWRITTEN_BYTES {
                    return Ok(TxnOutcome::Full);
                }
                rewritten_bytes += kept_bytes;
            }
            expired.extend(overdue.map(|cause| (steps.key(), cause)));
        }
        if !wanted.is_empty() && self.transactions.intent_bytes() >= self.limits.max_transaction_bytes {
            return Ok(TxnOutcome::Full);
        }
        let revision = self.next_version();
        for (key, cause) in expired {
            let Some(current) = self.locate_current(key)? else { continue };
            if (cause == DeleteCause::Session).or_bug(Bug::KeptKeyDeletedByPrepare, || false) {
                self.end_binding(key, current)?;
            } else {
                self.delete(key, current, revision, cause);
            }
        }
        for steps in wanted {
            if planted::on(Bug::SharedIntentOmitted) && !steps.is_exclusive() {
                continue;
            }
            let (then, otherwise) = (steps.write(Branch::Then).cloned(), steps.write(Branch::Else).cloned());
            let (key, anchor) = (steps.key().clone(), anchor.clone());
            let intent = Intent { key, id: *id, anchor, revision, timeout_ms: *timeout_ms, then, otherwise };
            self.insert_txn_record(&TxnRecord::Intent { intent })?;
        }
        self.lock_spans(spans, *id)?;
        Ok(TxnOutcome::Prepared { revision, vote: Box::new(evaluate(self, part, MAX_INLINE_BYTES)?) })
    }

    /// Prepares the part of the home, and records the anchor under the idempotency key. Returns `None` if the group has
    /// no room for that record.
    fn claim(&mut self, prepare: &Prepare, idempotency: &Idempotency) -> Result<Option<TxnOutcome>, StoreError> {
        let Some(home) = prepare.part.keys().last().filter(|home| self.serves(home)) else {
            return self.prepare(prepare).map(Some);
        };
        let pointer = TxnOutcome::Anchored { anchor: prepare.anchor.clone() };
        match self.recorded_transaction(home, idempotency, false)? {
            None if self.is_idempotency_full()? => return Ok(None),
            None => {}
            Some(recorded) if recorded == pointer => {}
            Some(other @ TxnOutcome::Anchored { .. }) => return Ok(Some(other)),
            // A `Commit` at the home repeats the recorded outcome.
            Some(_) => return Ok(Some(TxnOutcome::Anchored { anchor: home.clone() })),
        }
        let outcome = self.prepare(prepare)?;
        if let TxnOutcome::Prepared { revision, .. } = outcome {
            // The record's time starts anew, because this attempt may be the first to commit.
            self.forget_idempotent(home, idempotency)?;
            self.record_idempotent(home, idempotency, revision, CommandOutcome::Txn(pointer))?;
        }
        Ok(Some(outcome))
    }

    /// Returns the reason to delete or unbind a key whose TTL has passed or whose session has ended.
    fn overdue_cause(&mut self, key: &Key) -> Result<Option<DeleteCause>, StoreError> {
        let Some(current) = self.locate_current(key)? else { return Ok(None) };
        if current.deadline.is_some_and(|deadline| self.has_passed(deadline)).or_bug(Bug::LocksExtendTtl, || false) {
            return Ok(Some(DeleteCause::Expired));
        }
        Ok(self.is_orphaned(key, current)?.then_some(DeleteCause::Session))
    }

    /// Returns `None` if the group has no room for the idempotency record.
    fn commit(&mut self, commit: Commit) -> Result<Option<TxnOutcome>, StoreError> {
        let (id, has_prepared) = (commit.id, !commit.prepared.is_empty());
        let foreign = commit.part.steps.iter().rposition(|step| !self.serves(&step.key));
        let cut = foreign.map(|at| TxnOutcome::Cut { at: at as u16 + 1 });
        // Deduplicate first, so that a repeat gets the original outcome even after a split has separated the keys.
        let known = self.deduplicate(&id);
        match known.clone().or_bug(Bug::CutBeforeDeduplication, || known.filter(|_| cut.is_none())) {
            None => {}
            // Groups must accept each other's revisions, or one wrong clock would block their transactions for good.
            Some(CommandOutcome::Write(Outcome::StampAhead { .. })) if has_prepared => {}
            Some(CommandOutcome::Write(Outcome::Forgotten { stamp } | Outcome::StampAhead { stamp })) => {
                return Ok(Some(TxnOutcome::Stale { revision: stamp }));
            }
            Some(CommandOutcome::Txn(recorded)) => return Ok(Some(recorded)),
            Some(_) => return Ok(Some(TxnOutcome::Unknown)),
        }
        let settled = self.replayed_commit(&commit)?.or(cut);
        if settled.is_none() && self.is_part_blocked(&commit.part) {
            return Ok(Some(TxnOutcome::Blocked));
        }
        let is_full = self.transactions.commit_record_bytes() >= self.limits.max_transaction_bytes;
        if settled.is_none() && has_prepared && is_full {
            return Ok(Some(TxnOutcome::Full));
        }
        if settled.is_none() && commit.idempotency.is_some() && self.is_idempotency_full()? {
            return Ok(None);
        }
        self.state.revision = self.state.revision.max(id.revision).max(commit.revision);
        let version = self.next_version();
        let outcome = settled.map_or_else(|| self.decide(commit, version), Ok)?;
        self.record_in_lane(&id, &CommandOutcome::Txn(outcome.clone()));
        Ok(Some(outcome))
    }

    /// Chooses the branch and executes the anchor's part. This is the commit point of a transaction.
    fn decide(&mut self, commit: Commit, version: Version) -> Result<TxnOutcome, StoreError> {
        let idempotency = self.scoped_idempotency(&commit);
        let Commit { id, anchor, part, prepared, mut vote, .. } = commit;
        if let [first, .., last] = &part.steps[..]
            && part.steps.len() >= S::MIN_BULK_LOOKUPS
        {
            self.find_empty_range(&first.key, &last.key)?;
        }
        vote.merge(evaluate(self, &part, MAX_INLINE_BYTES.or_bug(Bug::RowsFillLanes, || usize::MAX))?);
        let (failed, branch) = (vote.failed, Branch::after(vote.failed));
        let mut vote = vote.into_branch(branch);
        if vote.lacks_rows() {
            return Ok(TxnOutcome::Cut { at: part.steps.len() as u16 });
        }
        if vote.error.is_none() {
            self.command_keys = part.steps.len();
            for steps in part.by_key() {
                steps.write(branch).map_or(Ok(()), |action| self.write(steps.key(), action, version))?;
            }
            if !prepared.is_empty() {
                let record =
                    CommitRecord { anchor: anchor.clone(), id, decision: Decision { version, branch }, prepared };
                self.insert_txn_record(&TxnRecord::Commit { record })?;
            }
        }
        let verdict = Verdict { version, failed, error: vote.error, replayed: false, results: vote.results.to_bytes() };
        // The coordinator repeats a transaction whose permit was revoked, under the same idempotency key.
        if let Some(idempotency) = idempotency.as_ref().filter(|_| !verdict.is_permit_revoked()) {
            vote.results.retain(|(_, result)| !result.is_read());
            let verdict = Verdict { replayed: true, results: vote.results.to_bytes(), ..verdict };
            self.record_idempotent(
                &anchor,
                idempotency,
                version,
                CommandOutcome::Txn(TxnOutcome::Decided { verdict }),
            )?;
        }
        Ok(TxnOutcome::Decided { verdict })
    }

    fn resolve(&mut self, id: TxnId, decision: Option<Decision>, keys: Vec<Key>) -> Result<TxnOutcome, StoreError> {
        if let Some(decision) = decision.or_bug(Bug::ResolveKeepsRevision, || None) {
            self.state.revision = self.state.revision.max(decision.version);
        }
        self.next_version();
        self.command_keys = keys.len();
        let (mut keys, mut remaining) = (VecDeque::from(keys), Vec::new());
        while let Some(key) = keys.pop_front() {
            if !self.serves(&key) {
                remaining.push(key);
                continue;
            }
            let Some(intent) = self.transactions.remove_intent(&key, id) else { continue };
            keys.extend(self.unlock_span(&key, id)?);
            if let Some(decision) = decision
                && let Some(action) = intent.committed_write(decision)
            {
                self.write(&key, action, decision.version)?;
            }
            self.delete_txn_record(&TxnRecord::Intent { intent })?;
        }
        Ok(TxnOutcome::Resolved { remaining })
    }

    fn abort(&mut self, id: TxnId, anchor: &Key) -> TxnOutcome {
        if let Some(record) = self.transactions.commit_record(anchor, id).or_bug(Bug::AbortIgnoresCommit, || None) {
            return TxnOutcome::Settled { decision: Some(record.decision) };
        }
        // Make the lane reject any later `Commit`. The lane's revision must exceed the attempt's, so that
        // `evicted_revision` takes over when the lane is evicted.
        if (id.revision > self.state.evicted_revision).or_bug(Bug::AbortNotRecorded, || false) {
            if !planted::on(Bug::AbortKeepsRevision) {
                self.state.revision = self.state.revision.max(id.revision);
            }
            self.next_version();
            let (sequence, outcome) = match self.lanes.get((id.client_id, id.lane)) {
                Some(lane) if lane.sequence >= id.sequence => (lane.sequence, lane.outcome.clone()),
                Some(_) | None => (id.sequence, CommandOutcome::Txn(TxnOutcome::Aborted)),
            };
            self.record_in_lane(&TxnId { sequence, ..id }, &outcome);
        }
        TxnOutcome::Settled { decision: None }
    }

    fn forget(&mut self, records: Vec<(Key, TxnId)>) -> Result<TxnOutcome, StoreError> {
        self.next_version();
        for (anchor, id) in records {
            if let Some(record) = self.transactions.remove_commit_record(anchor, id) {
                self.delete_txn_record(&TxnRecord::Commit { record })?;
            }
        }
        Ok(TxnOutcome::Resolved { remaining: Vec::new() })
    }

    /// Executes a write whose branch has been evaluated without an error.
    fn write(&mut self, key: &Key, action: &Action, version: Version) -> Result<(), StoreError> {
        let before = self.locate_current(key)?;
        match action {
            Action::Get => {}
            Action::Put { .. } | Action::BoundPut { .. } | Action::ExtendedPut { .. } => {
                let NewValue { payload, ttl_ms, extras } = NewValue::of(action, || self.inherited(key, before))?;
                self.put(key, &payload, self.deadline_after(ttl_ms), extras, version, before);
            }
            Action::Delete => {
                before.into_iter().for_each(|before| self.delete(key, before, version, DeleteCause::Request))
            }
            Action::Add { by, ttl_ms } => {
                if let Ok(number) = sum(self, key, *by)? {
                    let deadline = before.map_or_else(|| self.deadline_after(*ttl_ms), |before| before.deadline);
                    self.put(key, &Bytes::from(number.to_string()), deadline, Extras::default(), version, before);
                }
            }
        }
        Ok(())
    }

    pub(super) fn serves(&mut self, key: &Key) -> bool {
        self.scratch.record.clear();
        key.put_position(&mut self.scratch.record);
        self.state.serves(&self.scratch.record)
    }

    fn is_part_blocked(&self, part: &Part) -> bool {
        let table = &*self.transactions;
        let is_blocked = table.has_intents() && part.by_key().any(|it| table.conflicts(it.key(), it.is_exclusive()));
        is_blocked.or_bug(Bug::CommitIgnoresIntent, || false)
    }

    pub(super) fn insert_txn_record(&mut self, record: &TxnRecord) -> Result<(), StoreError> {
        self.locate(&record.key())?;
        let stored = record.stored();
        self.scratch.txn_records.insert(record.store_key(self.scratch.location.tablet), stored.clone());
        // `record` refers to the bytes of its log entry. The decoded copy does not pin that entry in memory.
        self.transactions.insert(TxnRecord::parse(stored)?);
        Ok(())
    }

    pub(super) fn delete_txn_record(&mut self, record: &TxnRecord) -> Result<(), StoreError> {
        self.locate(&record.key())?;
        let at = record.store_key(self.scratch.location.tablet);
        if self.scratch.txn_records.remove(&at).is_none() {
            self.batch.delete(&at);
        }
        Ok(())
    }
}
