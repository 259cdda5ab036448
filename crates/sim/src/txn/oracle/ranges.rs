//! Checks the results of range reads.

use super::Oracle;
use crate::invariants::{InvariantViolation, require};
use crate::txn::specification::{Rows, listed_rows};
use bytes::Bytes;
use scatter_core::scan::Scan;
use scatter_core::txn::KeyRow;
use scatter_core::types::Version;
use scatter_core::watch::WatchSpec;
use scatter_protocol::range::Snapshot;

impl Oracle {
    /// Returns true if a key of `scan` was written, deleted or unbound after `moment`.
    pub(in crate::txn) fn has_changed(&self, scan: &Scan, moment: usize) -> bool {
        !self.is_suspended && self.changed_at.iter().any(|(key, at)| *at > moment && scan.contains(key))
    }

    /// Records that a client has received `index`, so all later writes to `scan` need higher versions.
    pub(in crate::txn) fn record_index(&mut self, scan: &Scan, index: Version) {
        self.indexes.retain(|(other, older)| other != scan || *older > index);
        self.indexes.push((scan.clone(), index));
    }

    /// I105: a snapshot equals the reference at one moment from `since` on. Returns the last such moment.
    /// I106: it has exactly the writes up to its index.
    pub(in crate::txn) fn check_snapshot(
        &self,
        spec: &WatchSpec,
        snapshot: &Snapshot,
        since: usize,
    ) -> Result<usize, InvariantViolation> {
        if self.is_suspended {
            return Ok(self.moment());
        }
        let (listed, index) = (Vec::from_iter(listed_rows(&snapshot.rows)), snapshot.index);
        require(105, listed.is_sorted_by(|a, b| a.0.ring_cmp(&b.0).is_lt()), || format!("{listed:?} is unsorted"))?;
        let rows = Rows::from_iter(listed);
        let shown = |(key, row)| (key, if spec.keys_only() { KeyRow { value: Bytes::new(), ..row } } else { row });
        let is_equal = |all: Rows| all.into_iter().filter(|it| spec.scan().contains(&it.0)).map(shown).eq(rows.clone());
        let moment = (since..=self.moment()).rfind(|moment| self.state(*moment).possibilities().any(is_equal));
        require(105, moment.is_some(), || {
            format!("no state from {since} on has {rows:?} in {spec:?}; the last is {:?}", self.current)
        })?;
        for key in self.journal.keys().filter(|key| spec.scan().contains(key)) {
            let version = rows.get(key).map(|row| row.version);
            require(106, self.journal.has_version_at(key, version, index), || {
                format!("{key:?} is at {version:?} for index {index}, but has {:?}", self.journal.history(key))
            })?;
        }
        Ok(moment.unwrap_or(since))
    }
}
