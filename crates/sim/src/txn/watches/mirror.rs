//! Checks the events that one reader receives.

use crate::history::Time;
use crate::invariants::{CheckResult, require};
use crate::txn::oracle::Oracle;
use scatter_core::attributes::Attributes;
use scatter_core::ring::Key;
use scatter_core::types::Version;
use scatter_core::watch::{Change, ChangeKind, Event, EventKind, WatchSpec};
use std::collections::{BTreeMap, BTreeSet};

/// The knowledge that a reader has gained from its events.
#[derive(Clone, Debug)]
pub(super) struct Mirror {
    pub(super) spec: WatchSpec,
    /// The last change of each key since the last reset.
    changes: BTreeMap<Key, Change>,
    /// The places in each key's history that are consistent with the events.
    places: BTreeMap<Key, Vec<usize>>,
    /// True once `live` has followed the start or the last reset.
    is_anchored: bool,
    pub(super) resets: usize,
    /// True from the resumption of a whole watch until its `live`.
    pub(super) may_repeat: bool,
    /// The keys that a repeated change has taken back to an older state.
    outdated: BTreeSet<Key>,
    /// The number of the journal's oldest transactions of which the reader lacks nothing.
    settled: usize,
}

impl Mirror {
    pub(super) const fn new(spec: WatchSpec) -> Self {
        Self {
            spec,
            changes: BTreeMap::new(),
            places: BTreeMap::new(),
            is_anchored: false,
            resets: 0,
            may_repeat: false,
            outdated: BTreeSet::new(),
            settled: 0,
        }
    }

    /// Checks an event. A `live` or `progress` must cover the writes that committed before `since`.
    pub(super) fn on_event(&mut self, oracle: &Oracle, event: &Event, since: Time) -> CheckResult {
        self.may_repeat &= event.kind != EventKind::Live;
        match event.kind {
            EventKind::Reset => *self = Self { resets: self.resets + 1, ..Self::new(self.spec.clone()) },
            EventKind::Changes => {
                for (index, change) in event.changes.iter().enumerate() {
                    self.on_change(oracle, change, event.attributes(index))?;
                }
            }
            EventKind::Live | EventKind::Progress if oracle.is_suspended => {}
            EventKind::Live | EventKind::Progress => self.on_current(oracle, since)?,
            EventKind::Whole => {}
        }
        Ok(())
    }

    /// I92: a change is the next one of its key.
    fn on_change(&mut self, oracle: &Oracle, change: &Change, attributes: &Attributes) -> CheckResult {
        let (journal, key) = (&oracle.journal, &change.key);
        if let Some(last) = self.changes.get(key).filter(|last| self.may_repeat && change.version <= last.version) {
            if change.version < last.version {
                self.outdated.insert(key.clone());
            } else {
                self.outdated.remove(key);
            }
            return Ok(());
        }
        let last = self.changes.insert(key.clone(), change.clone());
        let needs_value = matches!(change.kind, ChangeKind::Put { .. }) && !self.spec.keys_only();
        let is_wanted = self.spec.scan().contains(key) && change.value().is_some() == needs_value;
        require(92, is_wanted, || format!("{change:?} does not belong to {:?}", self.spec))?;
        if oracle.is_suspended {
            return Ok(());
        }
        let before = match self.places.remove(key) {
            Some(places) => places,
            None if self.is_anchored => vec![0],
            // A listing may begin with any value. The following `live` checks that it was recent enough.
            None => (0..journal.history(key).len()).map(|put| 2 * put).filter(|_| self.resets > 0).collect(),
        };
        let after: Vec<usize> = before.iter().filter_map(|place| journal.follow(*place, change, attributes)).collect();
        require(92, !after.is_empty() && last.as_ref().is_none_or(|last| last.version < change.version), || {
            let puts = journal.history(key).iter().skip(before.last().map_or(0, |place| place / 2)).take(2);
            format!("{change:?} follows {last:?} at {before:?}, but the history has {:?}", puts.collect::<Vec<_>>())
        })?;
        self.places.insert(key.clone(), after);
        Ok(())
    }

    /// I94: the reader has all writes before `since`. The first `live` also fixes the places of the unreported keys.
    fn on_current(&mut self, oracle: &Oracle, since: Time) -> CheckResult {
        let (journal, was_anchored) = (&oracle.journal, std::mem::replace(&mut self.is_anchored, true));
        let starts_now = !was_anchored && self.resets == 0;
        for key in journal.keys().filter(|key| self.spec.scan().contains(key)) {
            let is_possible =
                |place: &usize| if was_anchored { *place == 0 } else { starts_now || place.is_multiple_of(2) };
            let places = self.places.entry(key.clone());
            let places = places.or_insert_with(|| journal.places(key).filter(is_possible).collect());
            // A watch from now may still deliver the last earlier write, if that was an intent.
            let due = journal.place_before(key, since).saturating_sub(if starts_now { 2 } else { 0 });
            require(94, places.last() >= Some(&due), || {
                format!("a watch claims to be current as of {since} ns, but has {key:?} at {places:?}, not at {due}")
            })?;
            places.retain(|place| *place >= due);
        }
        Ok(())
    }

    /// I93: after an event, the reader has all writes of the event's commands to the keys that the reply covers.
    pub(super) fn check_whole(&self, oracle: &Oracle, event: &Event, is_covered: impl Fn(&Key) -> bool) -> CheckResult {
        for (key, place) in event.changes.iter().flat_map(|change| oracle.journal.tied_to(change)) {
            let is_missing = self.places.get(key).is_some_and(|places| places.last() < Some(place)) && is_covered(key);
            require(93, oracle.is_suspended || !is_missing, || {
                format!("{event:?} lacks a command's write of {key:?}")
            })?;
        }
        Ok(())
    }

    /// I153: the reader has all or none of each transaction's writes to its range, and no key has gone back.
    pub(super) fn check_transactions(&mut self, oracle: &Oracle) -> CheckResult {
        require(153, self.outdated.is_empty(), || format!("a whole state has older values of {:?}", self.outdated))?;
        let places = |key: &Key| self.places.get(key).map_or((0, 0), |all| (all[0], all[all.len() - 1]));
        let mut settled = self.settled;
        for (number, writes) in oracle.journal.transactions.iter().enumerate().skip(self.settled) {
            let watched = || writes.iter().filter(|(key, _)| self.spec.scan().contains(key));
            let had = watched().find(|(key, place)| places(key).0 >= *place);
            let lacked = watched().find(|(key, place)| places(key).1 < *place);
            require(153, had.is_none() || lacked.is_none(), || {
                format!("a whole state has a transaction's write {had:?}, but not its write {lacked:?}")
            })?;
            settled += usize::from(settled == number && lacked.is_none());
        }
        self.settled = settled;
        Ok(())
    }

    /// Returns true if the reader has all changes of a key whose stored version is `stored`.
    pub(super) fn agrees(&self, oracle: &Oracle, key: &Key, stored: Option<Version>) -> bool {
        let place = self.places.get(key).and_then(|places| places.last()).copied().unwrap_or_default();
        let is_equal = match self.changes.get(key) {
            Some(change) => stored == matches!(change.kind, ChangeKind::Put { .. }).then_some(change.version),
            None => stored.is_none() || self.resets == 0,
        };
        is_equal && (oracle.is_suspended || place >= oracle.journal.place_before(key, Time::MAX))
    }
}
