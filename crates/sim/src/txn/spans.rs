//! The keys, range conditions and splits of the `spans` profile.
//!
//! The keys lie in two *folders*, which contain no key of another workload. The reference therefore knows all contents
//! of a span, and only transaction clients wait for its lock.

use super::generator::Job;
use super::specification::contents_of;
use crate::history::KeyIndex;
use crate::invariants::CheckResult;
use crate::workload::key_of;
use crate::world::World;
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ring::Key;
use scatter_core::txn::{Action, Contents, Seen, Span, Test, Transaction};

const FOLDERS: KeyIndex = 2;

/// Returns the transaction clients' key with this index.
pub(super) fn adjacent_key(index: KeyIndex) -> Key {
    extended(&key_of(index % FOLDERS), &format!(".t{index:02}"))
}

fn extended(key: &Key, suffix: &str) -> Key {
    Key::new([&key.bytes()[..], suffix.as_bytes()].concat()).expect("the key is short")
}

fn folder_of(key: &Key) -> Span {
    let folder = |index| Span { start: extended(&key_of(index), ".t"), end: extended(&key_of(index), ".u") };
    (0..FOLDERS).map(folder).find(|span| span.contains(key)).expect("every key is in a folder")
}

impl World {
    /// Sometimes adds range conditions to a transaction. They often overlap each other and the transaction's keys.
    pub(super) fn add_range_conditions(&mut self, transaction: &mut Transaction) {
        if !self.plan.has_spans() || self.txn.random.permille(600) {
            return;
        }
        for _ in 0..self.txn.random.between(1, 3) {
            let (condition, at) = (self.draw_range(), self.txn.random.index(transaction.conditions.len() + 1));
            transaction.conditions.insert(at, condition);
        }
    }

    /// Returns a range condition that is usually true at present.
    fn draw_range(&mut self) -> (Key, Test) {
        let folder = folder_of(self.txn.random.pick(&self.txn.keys));
        let inside = self.txn.keys.iter().filter(|key| folder.contains(key));
        let mut bounds = Vec::from_iter(inside.flat_map(|key| [key.clone(), extended(key, "+")]));
        bounds.extend([folder.start.clone(), folder.end.clone()]);
        let [a, b] = [(); 2].map(|()| self.txn.random.pick(&bounds).clone());
        let drawn = Span { start: a.clone().min(b.clone()), end: a.max(b) };
        let span = if self.txn.random.permille(300) { folder } else { drawn };
        let expects_none = self.txn.random.permille(200);
        let contents = if expects_none { Contents::default() } else { contents_of(self.txn.oracle.rows(), &span) };
        Seen { span, contents }.condition()
    }

    /// Returns a transaction that holds a shared lock on `key`: a span, or else an intent with another `anchor`.
    pub(super) fn shared_lock_job(&mut self, key: &Key, anchor: &Key) -> Job {
        if self.plan.has_spans() && self.txn.random.permille(800) {
            let conditions = vec![Seen { span: folder_of(key), contents: Contents::default() }.condition()];
            return Job::Txn(Transaction { conditions, ..Transaction::default() }, None);
        }
        Job::unconditional([(key.clone(), Action::Get), (anchor.clone(), Action::Delete)])
    }

    /// Sometimes splits a folder while locks are held. The nemesis splits only near the keys of the workload.
    pub(super) fn split_folder(&mut self) -> CheckResult {
        if !self.plan.has_spans() || !self.txn_fault(30) || self.groups().len() >= self.plan.max_groups {
            return Ok(());
        }
        let key = self.txn.random.pick(&self.txn.keys).clone();
        let at = extended(&key, if self.txn.random.permille(500) { "" } else { "+" }).position();
        self.server_of(&at).map_or(Ok(()), |group| self.request_operation(group, AdminOperation::Split { at }))
    }
}
