//! Follows the life of each session through the outcomes of applied commands, and checks its keys.

use super::Oracle;
use crate::history::Time;
use crate::invariants::{CheckResult, require};
use crate::store::HostStore;
use crate::txn::specification::released;
use bytes::Bytes;
use scatter_core::attributes::OnEnd;
use scatter_core::group::StateMachine;
use scatter_core::ring::{Key, Position};
use scatter_core::session::{KeptAlive, SessionCommand, SessionId, SessionOutcome, SessionRef};
use scatter_core::types::Version;
use std::collections::{BTreeMap, BTreeSet};

/// The oracle's knowledge of one session.
#[derive(Default, Debug)]
pub(super) struct Life {
    owner: Bytes,
    position: Position,
    /// The time until which a client relies on the session.
    trusted_until: Time,
    ended_at: Option<Time>,
    /// True if a request ended the session before it expired.
    was_closed: bool,
    /// The keys that the final cleanup has released.
    released: BTreeSet<Key>,
}

impl Life {
    fn expired_before(&self, time: Time) -> bool {
        !self.was_closed && self.ended_at.is_some_and(|at| at < time)
    }

    /// I97: a session does not expire while a client relies on it.
    fn check_trust(&self, id: SessionId) -> CheckResult {
        require(97, !self.expired_before(self.trusted_until), || format!("session {id} expires early: {self:?}"))
    }

    /// I97: a session does not revive.
    fn observe(&mut self, id: SessionId, is_alive: bool, now: Time) -> CheckResult {
        require(97, !is_alive || self.ended_at.is_none(), || format!("session {id} revives: {self:?}"))?;
        self.ended_at = self.ended_at.or((!is_alive).then_some(now));
        self.check_trust(id)
    }
}

impl Oracle {
    /// Records that a client relies on a session until the given time.
    pub(in crate::txn) fn trust(&mut self, id: SessionId, until: Time) -> CheckResult {
        let Some(life) = self.sessions.get_mut(&id).filter(|_| !self.is_suspended) else { return Ok(()) };
        life.trusted_until = life.trusted_until.max(until);
        life.check_trust(id)
    }

    pub(in crate::txn) fn has_ended(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|life| life.ended_at.is_some())
    }

    /// Returns the session to which a key is bound in the reference.
    pub(in crate::txn) fn session_of(&self, key: &Key) -> Option<SessionId> {
        self.rows().get(key)?.attributes.session()
    }

    pub(super) fn on_end_of(&self, key: &Key) -> Option<OnEnd> {
        self.journal.on_end(key, self.rows().get(key)?.version)
    }

    /// Returns the action that is due for a key whose session has ended.
    pub(super) fn due_action(&self, key: &Key) -> Option<OnEnd> {
        self.session_of(key).filter(|id| self.has_ended(*id)).and_then(|_| self.on_end_of(key))
    }

    /// Unbinds a key that outlives its ended session. A `Revoke` must do so, and a `Prepare` may do so at its revision.
    /// I104: the key gets a new version.
    pub(super) fn release(&mut self, key: &Key, prepare: Option<Version>, store: &HostStore, now: Time) -> CheckResult {
        let Some(on_end) = self.due_action(key).filter(|on_end| *on_end != OnEnd::Delete) else { return Ok(()) };
        let before = &self.rows()[key];
        let version = store.version_after(key, before.version);
        let Some(version) = version.filter(|version| prepare.is_none_or(|revision| revision == *version)) else {
            return require(104, prepare.is_some(), || {
                format!("{key:?} is released without a successor of {before:?}")
            });
        };
        require(104, !self.is_locked(key), || format!("{key:?} is released while a transaction has locked it"))?;
        let change = (key.clone(), version, Some(released(before, on_end, version)));
        self.counts.count(if on_end == OnEnd::Keep { "kept keys" } else { "keys released with a TTL" }, 1);
        self.counts.count("keys released by a Prepare", usize::from(prepare.is_some()));
        self.change(self.last_writes[key].1, vec![change], &BTreeMap::new(), &[], now)
    }

    pub(super) fn on_session_command(
        &mut self,
        command: SessionCommand,
        outcome: &SessionOutcome,
        store: &HostStore,
        now: Time,
    ) -> CheckResult {
        match (command, outcome) {
            (
                SessionCommand::Create { owner, .. } | SessionCommand::Open { owner, .. },
                SessionOutcome::Alive { info },
            ) => {
                let new = Life { owner, position: info.id.key().position(), ..Life::default() };
                self.sessions.entry(info.id).or_insert(new).observe(info.id, true, now)
            }
            (SessionCommand::KeepAlive { sessions }, SessionOutcome::KeptAlive { results }) => {
                let mut served = sessions.iter().zip(results).filter(|(_, result)| **result != KeptAlive::NotServed);
                served.try_for_each(|(session, result)| self.on_lookup(session, *result != KeptAlive::NotFound, now))
            }
            (SessionCommand::Inspect { session } | SessionCommand::Bind { session, .. }, outcome) => {
                self.on_lookup(&session, *outcome != SessionOutcome::NotFound, now)
            }
            (SessionCommand::End { session }, outcome) => {
                if matches!(outcome, SessionOutcome::Ended { was_alive: true, .. }) {
                    self.on_lookup(&session, true, now)?;
                    self.sessions.entry(session.id).or_default().was_closed = true;
                }
                self.on_lookup(&session, false, now)
            }
            (SessionCommand::Revoke { id, has_ended: true, .. }, SessionOutcome::Revoked { released, .. }) => {
                let life = self.sessions.entry(id).or_default();
                life.observe(id, false, now)?;
                life.released.extend(released.iter().cloned());
                for key in released {
                    if self.session_of(key) == Some(id) {
                        self.allow_expiry(key, now);
                        self.release(key, None, store, now)?;
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// I97: only its owner finds a session.
    fn on_lookup(&mut self, session: &SessionRef, is_found: bool, now: Time) -> CheckResult {
        match self.sessions.get_mut(&session.id).filter(|life| life.owner == session.owner) {
            Some(life) => life.observe(session.id, is_found, now),
            None => require(97, !is_found, || format!("{session:?} finds the session of another user")),
        }
    }

    /// I99: a bound put commits neither after the cleanup of its key, nor if it began after its session had expired.
    pub(super) fn check_bound_put(&self, key: &Key, id: SessionId, since: Time) -> CheckResult {
        let life = self.sessions.get(&id);
        require(99, life.is_some_and(|life| !life.released.contains(key) && !life.expired_before(since)), || {
            format!("a request from {since} ns binds {key:?} to session {id}: {life:?}")
        })
    }

    /// Looks up the sessions in an up-to-date replica. I98: each bound key has a binding at its session.
    pub(super) fn compare_sessions(&mut self, machine: &StateMachine<HostStore>, now: Time) -> CheckResult {
        let table = machine.transactions().sessions();
        let is_served = |life: &Life| machine.state().serves(&life.position.0);
        for (id, life) in self.sessions.iter_mut().filter(|(_, life)| life.ended_at.is_none() && is_served(life)) {
            life.observe(*id, table.get(*id).is_some_and(|session| !session.record.has_ended), now)?;
        }
        for key in self.rows().keys().filter(|key| !self.current.maybe_expired.contains(key)) {
            if let Some(id) = self.session_of(key).filter(|id| is_served(&self.sessions[id])) {
                let has_binding = table.get(id).is_some_and(|session| session.bindings.contains_key(key));
                require(98, has_binding, || format!("{key:?} is bound to session {id}, which has no binding for it"))?;
            }
        }
        Ok(())
    }
}
