//! The room that one server lends to a full prefix, for locks and for transactions that replace keys by others.

use super::meters::Amount;
use scatter_auth::Quota;
use scatter_protocol::ring::Key;
use std::collections::HashMap;

/// The growth at which a server lends no more.
const RESERVE: Amount = Amount { keys: 100, bytes: 512 << 10 };

/// The state of a reserve. It starts afresh once its prefix is below the quota.
#[derive(Default)]
pub(super) struct Reserve {
    /// The usage that the loans cannot explain. It rises while other servers have yet to notice that the prefix is
    /// full, and falls with the usage.
    baseline: Amount,
    /// The sum of all loans, whether or not their keys still exist.
    lent: Amount,
    /// The growth of each key of a lock since the latest measurement.
    recent: HashMap<Key, Amount>,
}

impl Reserve {
    /// Takes a measurement of the full prefix.
    pub(super) fn measured(&mut self, usage: Amount) {
        let unexplained = usage.minus(self.lent);
        self.baseline.keys = self.baseline.keys.max(unexplained.keys).min(usage.keys);
        self.baseline.bytes = self.baseline.bytes.max(unexplained.bytes).min(usage.bytes);
        self.recent.clear();
    }

    /// Returns false if the reserve is used up. `usage` is the latest measurement.
    ///
    /// `growth` is the most that the write can add. `locks` has the share of each key of a lock, and is empty if no
    /// growth is expected. A key that is locked repeatedly counts once.
    pub(super) fn lend(&mut self, quota: Quota, usage: Amount, growth: Amount, locks: &[(Key, Amount)]) -> bool {
        if self.lent == Amount::default() {
            // A lowered quota makes a prefix full without a measurement.
            self.measured(usage);
        }
        let known =
            locks.iter().filter_map(|(key, _)| self.recent.get(key)).fold(Amount::default(), |sum, it| sum.plus(*it));
        let others = self.recent.values().fold(Amount::default(), |sum, it| sum.plus(*it)).minus(known);
        let used = usage.minus(self.baseline).limited_by(quota).plus(others);
        if used.keys >= RESERVE.keys || used.bytes >= RESERVE.bytes {
            return false;
        }
        let mut further = growth;
        for (key, amount) in locks {
            let known = self.recent.entry(key.clone()).or_default();
            let new = amount.minus(*known);
            further = further.minus(amount.minus(new));
            *known = known.plus(new);
        }
        self.lent = self.lent.plus(further);
        true
    }
}
