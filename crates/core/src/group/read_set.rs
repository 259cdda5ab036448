//! Predicts the store keys that applying an entry will look up, so that the I/O layer can read them in advance.
//!
//! For the applier, the prediction is only a hint. A [salvage](crate::salvage) relies on it to include every key that
//! an entry can change, unless a transaction has locked that key.

use super::layout::{self, Keyspace};
use super::{Expiry, TabletMap, idempotency, kv, value};
use crate::codec::Decode;
use crate::command::{Command, Idempotency};
use crate::entry::{Entry, EntryKind};
use crate::ring::Key;
use crate::session::SessionCommand;
use crate::store::Summary;
use crate::txn::{Action, Part, StepKind, Test, TxnCommand};
use bytes::Bytes;

/// A predicted lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lookup {
    /// The store key.
    pub key: Vec<u8>,
    /// False if the applier needs only the key's metadata, for example to overwrite the key.
    pub needs_value: bool,
}

impl Lookup {
    /// Returns the lookup of a user key, or `None` if the key is outside `tablets`.
    #[must_use]
    pub fn of_key(tablets: &TabletMap, key: &Key, needs_value: bool) -> Option<Self> {
        kv::store_key(tablets, key).map(|(key, _)| Self { key, needs_value })
    }

    /// Returns true if the applier does not read the record when it has this summary of it.
    #[must_use]
    pub fn is_answered_by(&self, summary: Summary) -> bool {
        !self.needs_value && value::is_plain(summary.head[0])
    }
}

/// Returns the lookups that applying `entries` may need, in the order of the commands. A key can occur repeatedly.
pub fn read_set<'a>(tablets: &TabletMap, entries: impl IntoIterator<Item = &'a Entry>) -> Vec<Lookup> {
    let mut set = ReadSet { tablets, lookups: Vec::new() };
    for Entry { kind, body, .. } in entries {
        if *kind == EntryKind::Commands {
            Vec::from_all(body.clone()).into_iter().flatten().for_each(|command| set.command(command));
        } else if *kind == EntryKind::Expire {
            Vec::from_all(body.clone()).into_iter().flatten().for_each(|expiry| set.expiry(expiry));
        }
    }
    set.lookups
}

/// Like [`read_set`], for one encoded command.
pub(super) fn of_command(tablets: &TabletMap, command: &Bytes) -> Vec<Lookup> {
    let mut set = ReadSet { tablets, lookups: Vec::new() };
    set.command(command.clone());
    set.lookups
}

/// Returns the store key of the record that an expiry deletes. Sessions are in memory.
pub(super) fn of_expiry(tablets: &TabletMap, expiry: &Expiry) -> Option<Vec<u8>> {
    let mut set = ReadSet { tablets, lookups: Vec::new() };
    set.expiry(expiry.clone());
    set.lookups.pop().map(|lookup| lookup.key)
}

struct ReadSet<'a> {
    tablets: &'a TabletMap,
    lookups: Vec<Lookup>,
}

impl ReadSet<'_> {
    fn command(&mut self, bytes: Bytes) {
        if TxnCommand::is_encoded_in(&bytes) {
            TxnCommand::from_all(bytes).into_iter().for_each(|command| self.txn_command(command));
        } else if let Ok(command) = Command::from_all(bytes) {
            for key in command.operation.keys() {
                self.idempotency(key, command.idempotency.as_ref());
                self.key(key, false);
            }
        }
    }

    fn txn_command(&mut self, command: TxnCommand) {
        match command {
            TxnCommand::Prepare { prepare } => self.part(&prepare.part),
            TxnCommand::Claim { prepare, idempotency } => {
                if let Some(home) = prepare.part.keys().last() {
                    self.idempotency(home, Some(&idempotency));
                    self.record(home, idempotency::PUT, &idempotency.key);
                }
                self.part(&prepare.part);
            }
            TxnCommand::Commit { commit } => {
                self.idempotency(&commit.anchor, commit.idempotency.as_ref());
                commit.idempotency.iter().for_each(|it| self.record(&commit.anchor, idempotency::PUT, &it.key));
                self.part(&commit.part);
            }
            TxnCommand::Resolve { keys, .. } | TxnCommand::Session { command: SessionCommand::Revoke { keys, .. } } => {
                keys.iter().for_each(|key| self.key(key, false));
            }
            TxnCommand::Abort { .. } | TxnCommand::Forget { .. } | TxnCommand::Session { .. } => {}
        }
    }

    fn part(&mut self, part: &Part) {
        for step in &part.steps {
            let needs_value = match &step.kind {
                StepKind::If { test } => {
                    !matches!(test, Test::Version { .. } | Test::Exists { .. } | Test::Meta { .. } | Test::Range { .. })
                }
                StepKind::Do { action, .. } => matches!(action, Action::Get | Action::Add { .. }),
            };
            self.key(&step.key, needs_value);
        }
    }

    fn expiry(&mut self, expiry: Expiry) {
        match expiry {
            Expiry::Key { key, .. } => self.key(&key, false),
            Expiry::Idempotency { key, method, idempotency_key, .. } => self.record(&key, method, &idempotency_key),
            Expiry::Session { .. } | Expiry::Surplus => {}
        }
    }

    fn key(&mut self, key: &Key, needs_value: bool) {
        self.lookups.extend(Lookup::of_key(self.tablets, key, needs_value));
    }

    fn idempotency(&mut self, key: &Key, idempotency: Option<&Idempotency>) {
        if let Some(idempotency) = idempotency {
            self.record(key, idempotency.method, &idempotency.key);
        }
    }

    fn record(&mut self, key: &Key, method: u8, idempotency_key: &[u8]) {
        let Some(piece) = self.tablets.find(&key.position().0) else { return };
        let suffix = idempotency::key_suffix(key, method, idempotency_key);
        let key = layout::data_key(piece.tablet, Keyspace::Idempotency, &suffix);
        self.lookups.push(Lookup { key, needs_value: true });
    }
}
