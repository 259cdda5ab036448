//! The meaning of Consul's verbs: a pure function from operations and the state of their keys to native writes.

#[cfg(test)]
mod tests;

use crate::layout::{self, Entry};
use bytes::Bytes;
use scatter_auth::{Permission, RequiresPermissions};
use scatter_protocol::attributes::{Lifetime, OnEnd};
use scatter_protocol::ring::Key;
use scatter_protocol::session::SessionId;
use scatter_protocol::txn::Action;
use scatter_protocol::types::Version;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    Set,
    Cas(Version),
    Lock(SessionId),
    Unlock(SessionId),
    Delete,
    DeleteCas(Version),
    Get,
    GetOrEmpty,
    CheckIndex(Version),
    CheckSession(Option<SessionId>),
    CheckNotExists,
    /// Has the conditions and needs the permission of `Lock`, but changes nothing. Clients cannot name it.
    CheckLockable(SessionId),
}

impl Verb {
    pub(crate) const fn gets(self) -> bool {
        matches!(self, Self::Get | Self::GetOrEmpty)
    }

    /// Returns the name of a write in the audit log.
    pub(crate) const fn operation(self) -> Option<&'static str> {
        match self {
            Self::Set | Self::Cas(_) => Some("put"),
            Self::Lock(_) => Some("lock"),
            Self::Unlock(_) => Some("unlock"),
            // A delete at index 0 only checks that the key is absent.
            Self::Delete | Self::DeleteCas(Version(1..)) => Some("delete"),
            _ => None,
        }
    }

    pub(crate) const fn writes(self) -> bool {
        !self.gets() && !matches!(self, Self::CheckIndex(_) | Self::CheckSession(_) | Self::CheckNotExists)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub(crate) verb: Verb,
    pub(crate) key: Key,
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
}

impl Op {
    pub(crate) const fn new(verb: Verb, key: Key) -> Self {
        Self { verb, key, value: Bytes::new(), flags: 0 }
    }

    /// Returns the keys on which the effect depends.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = Key> {
        let needs_marker =
            matches!(self.verb, Verb::Lock(_) | Verb::CheckLockable(_) | Verb::Delete | Verb::DeleteCas(_));
        let key = (self.verb != Verb::Delete).then(|| self.key.clone());
        key.into_iter().chain(needs_marker.then(|| layout::marker(&self.key)))
    }
}

/// The operations of one request.
pub(crate) struct Ops<'a>(pub(crate) &'a [Op]);

impl RequiresPermissions for Ops<'_> {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        self.0.iter().try_for_each(|Op { verb, key, value: _, flags: _ }| {
            check(if verb.writes() { Permission::Write(key.bytes()) } else { Permission::Read(key.bytes()) })
        })
    }
}

/// The release behaviour and lock delay that apply to the locks of a session when it ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    pub(crate) on_end: OnEnd,
    pub(crate) delay_ms: Option<u64>,
}

/// The reason why an operation fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the key does not exist")]
    Absent,
    #[error("the key exists")]
    Exists,
    #[error("the key has another index")]
    Index,
    #[error("another session holds the lock")]
    Held,
    #[error("the session does not hold the lock")]
    NotHolder,
    #[error("the lock delay of the previous holder has not passed")]
    Delayed,
    #[error("invalid session: it has ended or never existed")]
    InvalidSession,
}

/// Keys with their entries, or with `None` if they are absent.
pub(crate) type State = BTreeMap<Key, Option<Entry>>;

/// The effect of a list of operations. It has either refusals, or writes and results.
#[derive(Default, Debug)]
pub(crate) struct Plan {
    pub(crate) writes: BTreeMap<Key, Action>,
    pub(crate) results: Vec<(Key, Entry)>,
    pub(crate) refusals: Vec<(usize, Refusal)>,
    /// The version of the commit, once it has written a key.
    pub(crate) version: Option<Version>,
}

/// Runs `ops` in order. `before` has all their [inputs](Op::inputs), and `sessions` has the live sessions.
pub(crate) fn plan(ops: &[Op], before: &State, sessions: &BTreeMap<SessionId, Terms>) -> Plan {
    let mut run = Run { before, sessions, changed: State::new(), plan: Plan::default() };
    for (index, op) in ops.iter().enumerate() {
        match run.check(op).map(|()| run.apply(op)) {
            Ok(result) => run.plan.results.extend(result.map(|entry| (op.key.clone(), entry))),
            Err(refusal) => run.plan.refusals.push((index, refusal)),
        }
    }
    if run.plan.refusals.is_empty() { run.plan } else { Plan { refusals: run.plan.refusals, ..Plan::default() } }
}

struct Run<'a> {
    before: &'a State,
    sessions: &'a BTreeMap<SessionId, Terms>,
    changed: State,
    plan: Plan,
}

impl Run<'_> {
    fn entry(&self, key: &Key) -> Option<&Entry> {
        self.changed.get(key).or_else(|| self.before.get(key))?.as_ref()
    }

    fn holder(&self, key: &Key) -> Option<SessionId> {
        self.entry(key)?.session
    }

    fn check(&self, op: &Op) -> Result<(), Refusal> {
        let require = |holds: bool, refusal| if holds { Ok(()) } else { Err(refusal) };
        let entry = self.entry(&op.key).ok_or(Refusal::Absent);
        match op.verb {
            Verb::Set | Verb::Delete | Verb::GetOrEmpty => Ok(()),
            Verb::Get => entry.map(drop),
            Verb::Cas(Version(0)) | Verb::CheckNotExists => require(entry.is_err(), Refusal::Exists),
            Verb::DeleteCas(_) if entry.is_err() => Ok(()),
            Verb::Cas(index) | Verb::DeleteCas(index) | Verb::CheckIndex(index) => {
                require(entry?.modified == Some(index), Refusal::Index)
            }
            Verb::CheckSession(session) => require(entry?.session == session, Refusal::NotHolder),
            Verb::Unlock(id) => {
                require(entry?.session == Some(id) && self.sessions.contains_key(&id), Refusal::NotHolder)
            }
            Verb::Lock(id) | Verb::CheckLockable(id) => {
                require(self.sessions.contains_key(&id), Refusal::InvalidSession)?;
                require(self.holder(&op.key).is_none_or(|holder| holder == id), Refusal::Held)?;
                // A permanent marker stems from an import, and would block the lock for ever.
                let marker = self.entry(&layout::marker(&op.key)).filter(|marker| !marker.is_permanent);
                // The marker of another live session remains after a native write has removed the lock.
                let is_live = |marker: &Entry| marker.session.is_some_and(|id| self.sessions.contains_key(&id));
                require(marker.is_none_or(is_live), Refusal::Delayed)
            }
        }
    }

    /// Applies an operation that has passed its check, and returns its result.
    fn apply(&mut self, op: &Op) -> Option<Entry> {
        let marker = || layout::marker(&op.key);
        match op.verb {
            Verb::Get | Verb::GetOrEmpty => {
                let empty = || Entry { created: Some(Version(0)), modified: Some(Version(0)), ..Entry::default() };
                return Some(self.entry(&op.key).cloned().unwrap_or_else(empty));
            }
            Verb::CheckIndex(_) | Verb::CheckSession(_) | Verb::CheckNotExists | Verb::CheckLockable(_) => {}
            Verb::Set | Verb::Cas(_) => {
                let lifetime = match self.plan.writes.get(&op.key) {
                    Some(Action::ExtendedPut { lifetime, .. }) => *lifetime,
                    Some(_) => Lifetime::Unbound { ttl_ms: None },
                    None => Lifetime::Retained,
                };
                self.put(op, self.holder(&op.key), lifetime);
            }
            Verb::Lock(session) => {
                let bound = |on_end| Lifetime::Bound { session, permit: Version(0), on_end };
                let Terms { on_end, delay_ms } = self.sessions[&session];
                self.put(op, Some(session), bound(on_end));
                if self.holder(&marker()).is_some_and(|holder| holder != session) {
                    self.delete(marker());
                }
                if let Some(ttl_ms) = delay_ms.filter(|_| self.holder(&marker()).is_none()) {
                    self.put(&Op::new(op.verb, marker()), Some(session), bound(OnEnd::Expire { ttl_ms }));
                }
            }
            Verb::Unlock(_) => {
                self.put(op, None, Lifetime::Unbound { ttl_ms: None });
                self.delete(marker());
            }
            Verb::Delete | Verb::DeleteCas(_) => {
                self.delete(op.key.clone());
                // A marker without a live session is a running lock delay, which outlasts the key.
                if self.holder(&marker()).is_some_and(|id| self.sessions.contains_key(&id)) {
                    self.delete(marker());
                }
            }
        }
        self.entry(&op.key).map(|entry| Entry { value: None, ..entry.clone() })
    }

    fn put(&mut self, op: &Op, session: Option<SessionId>, lifetime: Lifetime) {
        let old = self.entry(&op.key);
        let is_acquired = session.is_some() && session != self.holder(&op.key);
        let meta = layout::meta(op.flags, old.map_or(0, |old| old.numbers().1).saturating_add(is_acquired.into()));
        if old.is_some_and(|old| old.session == session && old.meta == meta && old.value.as_ref() == Some(&op.value)) {
            return;
        }
        // The store sees only a key's last write, so an earlier delete in the same list does not reset `created`.
        let created = self.before.get(&op.key).and_then(|entry| entry.as_ref()?.created);
        let entry = Entry { value: Some(op.value.clone()), meta: meta.clone(), session, created, ..Entry::default() };
        self.changed.insert(op.key.clone(), Some(entry));
        self.plan.writes.insert(op.key.clone(), Action::ExtendedPut { value: op.value.clone(), meta, lifetime });
    }

    fn delete(&mut self, key: Key) {
        self.changed.insert(key.clone(), None);
        self.plan.writes.insert(key, Action::Delete);
    }
}
