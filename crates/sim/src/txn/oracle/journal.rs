//! The history of each key in the reference, against which watches are checked.
//!
//! A *place* is a point in a key's history. At place `2n + 1` the key has the value of put number `n`, and at place
//! `2n` it is absent before that put.

use crate::history::Time;
use scatter_core::attributes::{Attributes, OnEnd};
use scatter_core::ring::Key;
use scatter_core::txn::KeyRow;
use scatter_core::types::Version;
use scatter_core::watch::{Change, ChangeKind, DeleteCause};
use std::collections::BTreeMap;

/// One value of a key, from its commit point to its end.
#[derive(Debug)]
pub(in crate::txn) struct Put {
    row: KeyRow,
    /// `None` if the key is not bound.
    on_end: Option<OnEnd>,
    at: Time,
    /// True if an entry may have removed the value because of its TTL or its session.
    pub(super) may_have_vanished: bool,
    /// The version of the request that deleted the value.
    deleted: Option<Version>,
    /// The time from which the key is known to have been absent.
    pub(super) gone_at: Option<Time>,
}

impl Put {
    fn is_reported_by(&self, change: &Change, attributes: &Attributes) -> bool {
        let ChangeKind::Put { value, bytes, ttl_ms, .. } = &change.kind else { return false };
        (change.version, *bytes as usize) == (self.row.version, self.row.value.len())
            && *attributes == self.row.attributes.clone().with_on_end(self.on_end)
            && ttl_ms.is_some() == self.row.ttl_ms.is_some()
            && value.as_ref().is_none_or(|value| *value == self.row.value)
    }

    fn is_ended_by(&self, change: &Change) -> bool {
        match change.kind {
            ChangeKind::Put { .. } => false,
            ChangeKind::Deleted { cause: DeleteCause::Request } => self.deleted == Some(change.version),
            ChangeKind::Deleted { cause: DeleteCause::Expired } => self.may_have_vanished && self.on_end.is_none(),
            ChangeKind::Deleted { cause: DeleteCause::Session } => self.may_have_vanished && self.on_end.is_some(),
        }
    }
}

#[derive(Default, Debug)]
pub(in crate::txn) struct Journal {
    puts: BTreeMap<Key, Vec<Put>>,
    /// For each write of a command with several writes, the places to which that command has moved its keys.
    commands: BTreeMap<(Key, Version), Vec<(Key, usize)>>,
    /// For each transaction that has changed several keys, the places to which it has moved them.
    pub(in crate::txn) transactions: Vec<Vec<(Key, usize)>>,
}

impl Journal {
    pub(super) fn put(&mut self, key: &Key, row: KeyRow, on_end: Option<OnEnd>, at: Time) {
        let on_end = row.attributes.session().and(on_end);
        let put = Put { row, on_end, at, may_have_vanished: false, deleted: None, gone_at: None };
        self.puts.entry(key.clone()).or_default().push(put);
    }

    pub(super) fn delete(&mut self, key: &Key, version: Version, now: Time) {
        self.update(key, |put| (put.deleted, put.gone_at) = (Some(version), Some(now)));
    }

    /// Changes the record of a key's current value, if it has one.
    pub(super) fn update(&mut self, key: &Key, change: impl FnOnce(&mut Put)) {
        if let Some(put) = self.puts.get_mut(key).and_then(|puts| puts.last_mut()).filter(|it| it.gone_at.is_none()) {
            change(put);
        }
    }

    /// Records that one command has just applied these writes.
    pub(super) fn tie(&mut self, writes: Vec<(Key, Version)>) {
        if writes.len() > 1 {
            let places: Vec<_> =
                writes.iter().map(|(key, _)| (key.clone(), self.place_before(key, Time::MAX))).collect();
            self.commands.extend(writes.into_iter().map(|write| (write, places.clone())));
        }
    }

    /// Records that these writes have just committed together. The writes of a batch differ in their versions, and are
    /// ignored. So is a delete that may have found no value.
    pub(super) fn note_transaction(&mut self, writes: &[(Key, Version)]) {
        let has_changed = |key: &Key, version: Version| {
            let is_deleted = |put: &Put| put.deleted == Some(version) && !put.may_have_vanished;
            self.history(key).last().is_some_and(|put| put.row.version == version || is_deleted(put))
        };
        let changed = writes.iter().filter(|(key, version)| has_changed(key, *version));
        let places = Vec::from_iter(changed.map(|(key, _)| (key.clone(), self.place_before(key, Time::MAX))));
        if places.len() > 1 && writes.iter().all(|(_, version)| *version == writes[0].1) {
            self.transactions.push(places);
        }
    }

    pub(in crate::txn) fn tied_to(&self, change: &Change) -> &[(Key, usize)] {
        self.commands.get(&(change.key.clone(), change.version)).map_or(&[], Vec::as_slice)
    }

    /// Returns what the end of its session does to a value, if the value is bound.
    pub(in crate::txn) fn on_end(&self, key: &Key, version: Version) -> Option<OnEnd> {
        self.history(key).iter().rfind(|put| put.row.version == version)?.on_end
    }

    /// Returns true if the writes up to `index` can leave a key at `version`. The version of an expiry is unknown.
    pub(super) fn has_version_at(&self, key: &Key, version: Option<Version>, index: Version) -> bool {
        let put = self.history(key).iter().rfind(|put| put.row.version <= index);
        let put = put.filter(|put| put.deleted.is_none_or(|deleted| deleted > index));
        version == put.map(|put| put.row.version) || version.is_none() && put.is_some_and(|put| put.may_have_vanished)
    }

    pub(in crate::txn) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.puts.keys()
    }

    pub(in crate::txn) fn history(&self, key: &Key) -> &[Put] {
        self.puts.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the places at which a key may have been so far.
    pub(in crate::txn) fn places(&self, key: &Key) -> impl Iterator<Item = usize> {
        let puts = self.history(key);
        let may_have_ended = |put: &Put| put.may_have_vanished || put.gone_at.is_some();
        (0..=2 * puts.len()).filter(move |place| *place == 0 || place % 2 == 1 || may_have_ended(&puts[place / 2 - 1]))
    }

    /// Returns the place that a key is known to have reached before `time`.
    pub(in crate::txn) fn place_before(&self, key: &Key, time: Time) -> usize {
        let puts = self.history(key);
        let count = puts.partition_point(|put| put.at < time);
        2 * count - usize::from(puts[..count].last().is_some_and(|put| put.gone_at.is_none_or(|at| at >= time)))
    }

    /// Returns the place after `change`, or `None` if it is not the next change at `place`.
    pub(in crate::txn) fn follow(&self, place: usize, change: &Change, attributes: &Attributes) -> Option<usize> {
        let (puts, next) = (self.history(&change.key), place.div_ceil(2));
        match puts.get(place / 2).filter(|_| place % 2 == 1) {
            Some(current) if current.is_ended_by(change) => Some(place + 1),
            Some(current) if current.gone_at.is_some() => None,
            _ => puts.get(next)?.is_reported_by(change, attributes).then_some(2 * next + 1),
        }
    }
}
