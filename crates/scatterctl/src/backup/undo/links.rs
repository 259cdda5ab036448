//! Finds the keys that must be reverted together.
//!
//! The writes of a transaction share a version. An undo reverts all changes of a key at once, so two transactions that
//! share a key belong to one *set*. Unrelated writes can share a version too, which only makes a set larger.
//!
//! All keys that `--prefix` does not select count as one key, so their transactions need no memory.

use crate::backup::data_file::Selection;
use crate::backup::sorter::{MAX_BUFFER_BYTES, Row, Sorter};
use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::num::NonZeroU64;

/// The maximum number of keys in all sets. Their table needs about 70 MB.
const MAX_LINKED_KEYS: usize = 3_000_000;

/// The hash of one key of a set. A collision only joins two sets.
pub(super) type SetId = NonZeroU64;

/// The set of all keys that are linked to an unselected key. As the lowest ID, it is always a root.
pub(super) const UNSELECTED: SetId = SetId::MIN;

/// The empty key stands for all unselected keys.
fn hash(key: &[u8]) -> SetId {
    let hash = SetId::new(BuildHasherDefault::<DefaultHasher>::new().hash_one(key));
    hash.filter(|_| !key.is_empty()).unwrap_or(UNSELECTED)
}

/// The changes of a period, which are sorted by version on disk.
pub(super) struct Changes<'a> {
    sorter: Sorter,
    selections: &'a [Selection],
}

impl<'a> Changes<'a> {
    pub(super) const fn new(selections: &'a [Selection]) -> Self {
        Self { sorter: Sorter::new(MAX_BUFFER_BYTES), selections }
    }

    pub(super) fn push(&mut self, key: &[u8], version: u64) -> io::Result<()> {
        let key: &[u8] = if self.selections.iter().any(|it| key.starts_with(&it.from)) { key } else { &[] };
        self.sorter.push(Row { position: [&version.to_be_bytes(), key].concat(), version, ..Row::default() })
    }

    pub(super) fn link(self) -> io::Result<Links> {
        let (run, mut links) = (self.sorter.finish()?, Links::default());
        let mut reader = run.reader()?;
        while let Some(row) = reader.pop()? {
            if let Some(next) = reader.head.as_ref().filter(|next| next.version == row.version) {
                if links.parents.len() >= MAX_LINKED_KEYS {
                    return Ok(Links::unknown(
                        "too many keys that changed in transactions to keep them together".to_owned(),
                    ));
                }
                links.join(hash(row.key()), hash(next.key()));
            }
        }
        Ok(links)
    }
}

/// A union-find structure. The default links no keys.
#[derive(Default)]
pub(super) struct Links {
    /// For each key of a set, its parent. A root is its own parent.
    parents: HashMap<SetId, SetId>,
    /// The reason why the sets are unknown, if they are.
    pub(super) why_unknown: Option<String>,
    /// True if a gap in the backup has linked keys.
    pub(super) has_gap: bool,
}

impl Links {
    pub(super) fn unknown(why: String) -> Self {
        Self { why_unknown: Some(why), ..Self::default() }
    }

    /// Returns `None` if the key changed only on its own.
    pub(super) fn set_of(&self, key: &[u8]) -> Option<SetId> {
        Some(hash(key)).filter(|key| self.parents.contains_key(key)).map(|key| self.root(key))
    }

    fn root(&self, mut key: SetId) -> SetId {
        while let Some(parent) = self.parents.get(&key).filter(|parent| **parent != key) {
            key = *parent;
        }
        key
    }

    /// The lower root wins. Hashes are as good as random, so the trees have a logarithmic depth.
    fn join(&mut self, a: SetId, b: SetId) {
        let (a_root, b_root) = (self.root(a), self.root(b));
        self.parents.extend([a, b, a_root, b_root].map(|key| (key, a_root.min(b_root))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_that_share_a_key_form_one_set() {
        let everything = [Selection::default()];
        let mut changes = Changes::new(&everything);
        for (version, keys) in [(3, "bc"), (1, "ab"), (2, "de"), (4, "f"), (4, "f"), (5, "a"), (6, "gh"), (7, "hc")] {
            keys.bytes().for_each(|key| changes.push(&[key], version).unwrap());
        }
        let links = changes.link().unwrap();
        let [a, b, c, d, e, f, g, h] = b"abcdefgh".map(|key| links.set_of(&[key]));
        assert!(a.is_some() && d.is_some() && a != d);
        assert_eq!([b, c, g, h, e, f], [a, a, a, a, d, None]);
    }

    #[test]
    fn unselected_keys_mark_their_sets_and_need_no_memory() {
        let selections = [Selection { from: b"a".to_vec(), to: Vec::new() }];
        let mut changes = Changes::new(&selections);
        for (version, keys) in (1..).zip(["a1 a2", "a2 b1 b2", "a3 a4", "b1 b3", "b4 b5", "a5"]) {
            keys.split(' ').for_each(|key| changes.push(key.as_bytes(), version).unwrap());
        }
        let links = changes.link().unwrap();
        let is_marked = |key: &str| links.set_of(key.as_bytes()).map(|set| set == UNSELECTED);
        assert_eq!(["a1", "a2", "a3", "a5"].map(is_marked), [Some(true), Some(true), Some(false), None]);
        assert_eq!(links.parents.len(), 5);
    }
}
