//! Generates the operations of transaction clients.

use super::calls::Request;
use super::specification::{meta_of, number};
use crate::world::World;
use bytes::Bytes;
use scatter_core::attributes::{Lifetime, MAX_META_BYTES, OnEnd};
use scatter_core::command::{Condition, Operation, Write};
use scatter_core::ring::{Key, Position};
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::txn::{Action, MAX_INLINE_BYTES, Test, Transaction};
use scatter_core::types::Version;
use scatter_core::wait::{Ask, Until};

/// The range of generated numbers. It is so large that a sum is practically never 0. The result of an `add` would not
/// show whether the key held 0 or had expired.
const NUMBERS: u64 = 1 << 48;

/// An operation that a client is about to start.
#[derive(Clone, Debug)]
pub(super) enum Job {
    /// A transaction. If it has an idempotency key, the second field is the first invocation with that key.
    Txn(Transaction, Option<usize>),
    Write(Operation),
    Read(Position, Request),
}

impl Job {
    /// Returns a transaction without conditions.
    pub(super) fn unconditional(then: impl IntoIterator<Item = (Key, Action)>) -> Self {
        Self::Txn(Transaction { then: then.into_iter().collect(), ..Transaction::default() }, None)
    }
}

impl World {
    pub(super) fn draw_job(&mut self) -> Job {
        if self.plan.txn.moves_token {
            return self.draw_token_job();
        }
        let key = self.txn.random.pick(&self.txn.keys).clone();
        match self.txn.random.below(100) {
            0..40 => {
                let keyed_permille = if self.plan.has_spans() { 600 } else { 250 };
                let original = self.txn.random.permille(keyed_permille).then_some(self.txn.oracle.invocations.len());
                Job::Txn(self.draw_transaction(true), original)
            }
            40..45 => self.draw_repeat(),
            45..58 => Job::Txn(self.draw_transaction(false), None),
            58..72 => Job::Write(self.draw_write(key)),
            72..84 => Job::Read(key.position(), Request::Get(key)),
            84..91 => Job::Read(key.position(), Request::BoundedGet(key)),
            91..97 => self.draw_page(&key),
            _ => {
                let until = Until::Differs { seen: self.txn.oracle.rows().get(&key).map(|row| row.version) };
                let (position, waiter) = (key.position(), self.txn.random.next());
                Job::Read(position, Request::Poll(Ask { waiter, key, until, ticket: None, patience_ms: 700 }))
            }
        }
    }

    /// Moves a token between two keys, or reads both. A reader that finds neither key has seen two different moments.
    fn draw_token_job(&mut self) -> Job {
        let [here, there] = [0, self.txn.keys.len() / 2].map(|index| self.txn.keys[index].clone());
        if self.txn.random.permille(600) {
            return Job::unconditional([(here, Action::Get), (there, Action::Get)]);
        }
        let put = Action::Put { value: Bytes::from_static(b"token"), ttl_ms: None };
        let moved = |from: &Key, to: &Key| vec![(from.clone(), Action::Delete), (to.clone(), put.clone())];
        let (then, otherwise) = (moved(&here, &there), moved(&there, &here));
        Job::Txn(Transaction { conditions: vec![(here, Test::Exists { exists: true })], then, otherwise }, None)
    }

    /// Reuses a recent idempotency key, sometimes for a different transaction on the same keys.
    fn draw_repeat(&mut self) -> Job {
        let mut keyed = self.txn.oracle.invocations.iter().rev().filter(|it| it.original.is_some());
        let Some(earlier) = keyed.nth(self.txn.random.index(3)) else { return self.draw_job() };
        let mut transaction = earlier.transaction.clone();
        if self.txn.random.permille(200) {
            transaction.conditions.push((transaction.then[0].0.clone(), Test::Exists { exists: true }));
        }
        Job::Txn(transaction, earlier.original)
    }

    /// Returns up to `most` distinct keys in random order. They are often neighbours, which tend to share a group.
    pub(super) fn draw_keys(&mut self, least: u64, most: u64) -> Vec<Key> {
        let (mut keys, random) = (self.txn.keys.clone(), &mut self.txn.random);
        keys.rotate_left(random.index(self.txn.keys.len()));
        if random.permille(600) {
            random.shuffle(&mut keys);
        }
        keys.truncate(random.between(least, most) as usize);
        random.shuffle(&mut keys);
        keys
    }

    fn draw_transaction(&mut self, may_write: bool) -> Transaction {
        let mut transaction = Transaction::default();
        for key in self.draw_keys(1, 5) {
            if self.txn.random.permille(300) {
                transaction.conditions.push((key.clone(), self.draw_test(&key)));
            }
            let then_permille = if transaction.then.is_empty() { 1_000 } else { 800 };
            for (branch, permille) in [(&mut transaction.then, then_permille), (&mut transaction.otherwise, 350)] {
                if self.txn.random.permille(permille) {
                    branch.push((key.clone(), if may_write { self.draw_action() } else { Action::Get }));
                }
                if self.txn.random.permille(100) {
                    branch.push((key.clone(), Action::Get));
                }
            }
        }
        self.bind_puts(&mut transaction);
        if self.plan.has_ranges() && self.txn.random.permille(750) {
            self.extend_transaction(&mut transaction);
        }
        self.add_range_conditions(&mut transaction);
        transaction
    }

    /// Turns the puts into extended puts, and some conditions into tests of metadata.
    fn extend_transaction(&mut self, transaction: &mut Transaction) {
        for (key, test) in &mut transaction.conditions {
            match self.txn.random.below(6) {
                0 => *test = Test::Meta { meta: self.draw_meta() },
                1 | 2 => *test = Test::Meta { meta: meta_of(self.txn.oracle.rows().get(key)) },
                _ => {}
            }
        }
        for (key, action) in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
            self.extend_put(action, &[OnEnd::Delete, OnEnd::Keep, OnEnd::Keep]);
            let is_bound = self.txn.oracle.session_of(key).is_some();
            if action.writes() && self.txn.random.permille(if is_bound { 600 } else { 50 }) {
                let (value, meta) = (self.draw_value(), self.draw_meta());
                *action = Action::ExtendedPut { value, meta, lifetime: Lifetime::Retained };
            }
        }
    }

    /// Gives a put metadata. If the put is bound, the end of its session starts a TTL or causes one of `others`.
    pub(super) fn extend_put(&mut self, action: &mut Action, others: &[OnEnd]) {
        let (Some(value), Some(mut lifetime)) = (action.value().cloned(), action.lifetime()) else { return };
        if let Lifetime::Bound { on_end, .. } = &mut lifetime {
            let expire = OnEnd::Expire { ttl_ms: self.txn.random.spread(1, 1_000) };
            *on_end = *self.txn.random.pick(&[others, &[expire]].concat());
        }
        *action = Action::ExtendedPut { value, meta: self.draw_meta(), lifetime };
    }

    /// Returns digits, which would change a number if they were taken for a part of the value.
    fn draw_meta(&mut self) -> Bytes {
        vec![*self.txn.random.pick(b"123"); *self.txn.random.pick(&[0, 1, 1, 16, MAX_META_BYTES])].into()
    }

    /// Returns a condition that is usually true at present.
    fn draw_test(&mut self, key: &Key) -> Test {
        let (row, random) = (self.txn.oracle.rows().get(key), &mut self.txn.random);
        let bound = number(row).unwrap_or_default().saturating_add(random.below(3) as i64 - 1);
        match random.below(5) {
            0 => Test::Version { version: row.map_or(Version(1), |row| row.version) },
            1 => Test::Value { value: row.map(|row| row.value.clone()).unwrap_or_default() },
            2 => Test::AtLeast { bound },
            3 => Test::AtMost { bound },
            _ => Test::Exists { exists: random.permille(700) },
        }
    }

    fn draw_action(&mut self) -> Action {
        let ttl_ms = self.draw_ttl();
        match self.txn.random.below(100) {
            0..25 => Action::Get,
            25..60 => Action::Put { value: self.draw_value(), ttl_ms },
            60..75 => Action::Delete,
            75..77 => Action::Add { by: i64::MAX, ttl_ms },
            _ => Action::Add { by: self.txn.random.below(2 * NUMBERS) as i64 - NUMBERS as i64, ttl_ms },
        }
    }

    fn draw_ttl(&mut self) -> Option<u64> {
        self.txn.random.permille(self.plan.txn.ttl_permille).then(|| self.txn.random.spread(20, 1_500))
    }

    pub(super) fn draw_value(&mut self) -> Bytes {
        let mut value = self.txn.random.between(1, NUMBERS).to_string().into_bytes();
        if self.txn.random.permille(self.plan.txn.large_permille) {
            value.resize(MAX_INLINE_BYTES / 2 + self.txn.random.index(MAX_INLINE_BYTES), b'x');
        }
        value.into()
    }

    fn draw_write(&mut self, key: Key) -> Operation {
        let condition = match self.draw_test(&key) {
            Test::Version { version } => Condition::VersionIs { version },
            Test::Exists { exists: true } => Condition::Exists,
            Test::Exists { exists: false } => Condition::Absent,
            _ => Condition::Always,
        };
        let (value, ttl_ms) = (self.draw_value(), self.draw_ttl());
        match self.txn.random.below(5) {
            0 | 1 => Operation::Put { key, value, ttl_ms, condition },
            2 => Operation::Delete { key, condition },
            _ => {
                let owner = self.server_of(&key.position());
                let mut near = self.txn.keys.clone();
                near.retain(|other| self.server_of(&other.position()) == owner);
                let [deleted, put] = [(); 2].map(|()| self.txn.random.pick(&near).clone());
                let writes = vec![Write::Delete { key: deleted }, Write::Put { key: put, value, ttl_ms }];
                Operation::Batch { conditions: vec![(key, condition)], writes }
            }
        }
    }

    fn draw_page(&mut self, key: &Key) -> Job {
        let random = &mut self.txn.random;
        let scan = Scan::prefix(key.bytes().slice(..*random.pick(&[0, 2, 3]))).expect("the prefix is short");
        let scan = if random.permille(500) { scan.reversed() } else { scan };
        let [rows, bytes, records] = [24, 16_000, 24].map(|most| random.between(1, most) as u32);
        Job::Read(scan.edge(), Request::Page(scan, PageLimits { rows, bytes, records, keys_only: false }))
    }
}
