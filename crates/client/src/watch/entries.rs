//! A sorted map whose copies share their unchanged parts.
//!
//! It is a treap: a search tree in which each node has a higher random priority than its children, so that its expected
//! depth is logarithmic. A change copies only those nodes on its path that another copy also uses.

use scatter_protocol::command::Found;
use scatter_protocol::ring::Key;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

type Tree = Option<Arc<Node>>;

#[derive(Clone)]
struct Node {
    key: Key,
    found: Found,
    priority: u32,
    /// The trees of the lower and of the higher keys.
    children: [Tree; 2],
}

/// The keys and values of a [`Mirror`](super::Mirror) at one moment, in the order of the keys. Clones are cheap.
#[derive(Clone, Default)]
pub struct Entries {
    root: Tree,
    len: usize,
}

impl Entries {
    /// Returns the number of keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there is no key.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Found> {
        let mut node = self.root.as_deref()?;
        loop {
            match key.cmp(&node.key) {
                Ordering::Equal => return Some(&node.found),
                order => node = node.children[usize::from(order.is_gt())].as_deref()?,
            }
        }
    }

    /// Returns true if the key exists.
    #[must_use]
    pub fn contains_key(&self, key: &Key) -> bool {
        self.get(key).is_some()
    }

    /// Iterates over the keys within `bounds`, and their values.
    pub fn range(&self, bounds: impl RangeBounds<Key>) -> impl Iterator<Item = (&Key, &Found)> {
        let (mut next, mut ancestors) = (self.root.as_deref(), Vec::new());
        std::iter::from_fn(move || {
            while let Some(node) = next {
                let is_too_low = match bounds.start_bound() {
                    Bound::Included(start) => node.key < *start,
                    Bound::Excluded(start) => node.key <= *start,
                    Bound::Unbounded => false,
                };
                if !is_too_low {
                    ancestors.push(node);
                }
                next = node.children[usize::from(is_too_low)].as_deref();
            }
            let node: &Node = ancestors.pop()?;
            next = node.children[1].as_deref();
            bounds.contains(&node.key).then_some((&node.key, &node.found))
        })
    }

    /// Iterates over all keys and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Found)> {
        self.range(..)
    }

    /// Iterates over the keys.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values.
    pub fn values(&self) -> impl Iterator<Item = &Found> {
        self.iter().map(|(_, found)| found)
    }

    pub(super) fn insert(&mut self, key: Key, found: Found) {
        self.len += usize::from(insert(&mut self.root, key, found));
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.len -= usize::from(remove(&mut self.root, key));
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Entries {}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Returns true if the key is new.
fn insert(tree: &mut Tree, key: Key, found: Found) -> bool {
    let Some(node) = tree.as_mut().map(Arc::make_mut) else {
        *tree = Some(Arc::new(Node { key, found, priority: rand::random(), children: [None, None] }));
        return true;
    };
    let (order, priority) = (key.cmp(&node.key), node.priority);
    if order.is_eq() {
        node.found = found;
        return false;
    }
    let side = usize::from(order.is_gt());
    let is_new = insert(&mut node.children[side], key, found);
    if let Some(mut child) = node.children[side].take_if(|child| child.priority > priority) {
        let raised = Arc::make_mut(&mut child);
        node.children[side] = raised.children[1 - side].take();
        raised.children[1 - side] = tree.take();
        *tree = Some(child);
    }
    is_new
}

/// Returns true if the key existed.
fn remove(tree: &mut Tree, key: &Key) -> bool {
    let Some(node) = tree.as_mut().map(Arc::make_mut) else { return false };
    let order = key.cmp(&node.key);
    if order.is_ne() {
        return remove(&mut node.children[usize::from(order.is_gt())], key);
    }
    let children = std::mem::take(&mut node.children);
    *tree = join(children);
    true
}

/// Joins two trees. All keys of the first are lower than those of the second.
fn join(mut trees: [Tree; 2]) -> Tree {
    let [lower, higher] = trees.each_ref().map(|tree| tree.as_ref().map(|node| node.priority));
    let side = usize::from(lower < higher);
    let mut root = trees[side].take()?;
    if trees[1 - side].is_some() {
        let inner = &mut Arc::make_mut(&mut root).children[1 - side];
        trees[side] = inner.take();
        *inner = join(trees);
    }
    Some(root)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use scatter_protocol::time::LogTime;
    use scatter_protocol::types::Version;
    use std::collections::BTreeMap;

    fn key(number: u16) -> Key {
        Key::new(number.to_be_bytes().to_vec()).unwrap()
    }

    fn found(version: u64) -> Found {
        Found { version: Version(version), modified: LogTime(0), value: bytes::Bytes::new() }
    }

    /// Returns the number of nodes that belong to no other copy.
    fn own_nodes(tree: &Tree) -> usize {
        let own = tree.as_ref().filter(|node| Arc::strong_count(node) == 1);
        own.map_or(0, |node| 1 + node.children.iter().map(own_nodes).sum::<usize>())
    }

    proptest! {
        #[test]
        fn every_copy_keeps_its_contents(steps in vec((0..30u16, any::<bool>()), 0..60), from in 0..30u16) {
            let (mut entries, mut model, mut copies) = (Entries::default(), BTreeMap::new(), Vec::new());
            for (version, (number, is_put)) in (0..).zip(steps) {
                if is_put {
                    entries.insert(key(number), found(version));
                    model.insert(key(number), found(version));
                } else {
                    entries.remove(&key(number));
                    model.remove(&key(number));
                }
                copies.push((entries.clone(), model.clone()));
            }
            for (entries, model) in copies {
                let bounds = key(from)..key(from + 9);
                prop_assert!(entries.iter().eq(model.iter()));
                prop_assert!(entries.range(bounds.clone()).eq(model.range(bounds)));
                prop_assert_eq!((entries.len(), entries.get(&key(from))), (model.len(), model.get(&key(from))));
            }
        }
    }

    #[test]
    fn change_of_a_large_map_copies_few_nodes() {
        let mut entries = Entries::default();
        (0..10_000).for_each(|number| entries.insert(key(number), found(1)));
        let _published = entries.clone();
        entries.insert(key(10_000), found(2));
        entries.remove(&key(5_000));
        assert!((1..300).contains(&own_nodes(&entries.root)));
    }
}
