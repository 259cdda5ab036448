//! A client's memory of contended keys, from which a coordinator chooses the part that decides its transaction.
//!
//! A key is tracked from its first conflict. Its *heat* then counts its uses as well, because a key that decides meets
//! no more conflicts. Heat fades with the number of transactions, so the table needs no clock.

use crate::ring::Key;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use xxhash_rust::xxh3::xxh3_64;

/// The number of transactions after which all heat is halved.
const HALF_LIFE: u32 = 1_024;

/// The maximum number of tracked keys.
const MAX_KEYS: usize = 16_384;

/// The heat that a part needs to decide out of order.
const MIN_HEAT: u32 = 4;

/// An earlier part decides only if it is this many times as hot as all later ones. Clients with similar loads therefore
/// choose alike, and keys that are used together keep their ring order.
const MIN_LEAD: u32 = 4;

#[derive(Default, Debug)]
struct Table {
    /// The heat of each tracked key, by the key's hash.
    heat: BTreeMap<u64, u32>,
    transactions: u32,
}

/// The contended keys of one client. Wrong contents cost time, but do not affect the result of a transaction.
#[derive(Default, Debug)]
pub struct Contention(Mutex<Table>);

impl Contention {
    /// Counts a transaction with these keys.
    pub(super) fn note_use<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        let mut table = self.table();
        if table.heat.is_empty() {
            return;
        }
        table.transactions += 1;
        if table.transactions.is_multiple_of(HALF_LIFE) {
            table.transactions = 0;
            table.heat.retain(|_, heat| {
                *heat /= 2;
                *heat > 0
            });
        }
        keys.for_each(|key| _ = table.heat.entry(hash(key)).and_modify(|heat| *heat = heat.saturating_add(1)));
    }

    /// Counts a conflict on one of these keys. The innocent ones fade unless they are used as often.
    pub fn note_conflict<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        let mut table = self.table();
        for key in keys.map(hash) {
            if table.heat.len() < MAX_KEYS || table.heat.contains_key(&key) {
                let heat = table.heat.entry(key).or_default();
                *heat = heat.saturating_add(1);
            }
        }
    }

    /// Returns the highest heat among the keys.
    pub(super) fn heat<'a>(&self, keys: impl Iterator<Item = &'a Key>) -> u32 {
        let table = self.table();
        if table.heat.is_empty() {
            return 0;
        }
        keys.filter_map(|key| table.heat.get(&hash(key)).copied()).max().unwrap_or(0)
    }

    /// Returns the index of the part that should decide, given the heat of each part in ring order.
    pub(super) fn choose(heats: &[u32]) -> usize {
        let hottest = heats.iter().copied().max().filter(|heat| *heat >= MIN_HEAT).unwrap_or(0);
        heats.iter().rposition(|heat| heat.saturating_mul(MIN_LEAD) >= hottest).unwrap_or(0)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn hash(key: &Key) -> u64 {
    xxh3_64(key.bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter::once;

    #[test]
    fn an_earlier_part_decides_only_with_a_clear_lead() {
        for (heats, chosen) in [([0, 0, 0], 2), ([3, 0, 0], 2), ([4, 0, 0], 0), ([99, 30, 2], 1), ([99, 99, 99], 2)] {
            assert_eq!(Contention::choose(&heats), chosen, "{heats:?}");
        }
    }

    #[test]
    fn heat_follows_the_use_of_keys_that_have_had_a_conflict() {
        let (contention, keys) = (Contention::default(), ["hot", "once", "calm"].map(|key| Key::new(key).unwrap()));
        contention.note_conflict(keys[..2].iter());
        (0..HALF_LIFE).for_each(|_| contention.note_use([&keys[0], &keys[2]].into_iter()));
        assert_eq!(keys.each_ref().map(|key| contention.heat(once(key))), [HALF_LIFE / 2 + 1, 0, 0]);
    }
}
