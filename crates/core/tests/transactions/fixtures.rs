//! Builders for keys, transactions and commands.

use bytes::Bytes;
use scatter_core::attributes::Lifetime;
use scatter_core::command::{Command, Condition, Operation};
use scatter_core::ring::Key;
use scatter_core::txn::{Action, Commit, Contents, Part, Prepare, Test, Transaction, TxnCommand, TxnId, Vote};
use scatter_core::types::{ClientId, Version};
use std::sync::LazyLock;

/// Returns one of 1,000 keys. The indexes follow the ring order, which differs from the order of the keys' bytes.
pub(crate) fn key(index: usize) -> Key {
    static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
        let mut keys: Vec<Key> = (0..1_000).map(|index| Key::new(format!("k{index}")).unwrap()).collect();
        keys.sort_by_cached_key(Key::position);
        keys
    });
    KEYS[index].clone()
}

pub(crate) fn keys(indexes: &[usize]) -> Vec<Key> {
    indexes.iter().copied().map(key).collect()
}

pub(crate) fn id(client: u64) -> TxnId {
    TxnId { client_id: ClientId(client.into()), lane: 0, sequence: 1, revision: Version(1) }
}

pub(crate) fn put(value: impl Into<Bytes>) -> Action {
    Action::Put { value: value.into(), ttl_ms: None }
}

pub(crate) fn extended(value: impl Into<Bytes>, meta: impl Into<Bytes>, lifetime: Lifetime) -> Action {
    Action::ExtendedPut { value: value.into(), meta: meta.into(), lifetime }
}

pub(crate) fn add(by: i64) -> Action {
    Action::Add { by, ttl_ms: None }
}

/// Returns a transaction that runs `action` on each key.
pub(crate) fn each(indexes: &[usize], action: Action) -> Transaction {
    Transaction { then: indexes.iter().map(|index| (key(*index), action.clone())).collect(), ..Transaction::default() }
}

/// Returns a key in the folder `d/`.
pub(crate) fn file(name: &str) -> Key {
    Key::new(format!("d/{name}")).unwrap()
}

/// Returns a transaction that puts these files.
pub(crate) fn put_files(names: &[&str]) -> Transaction {
    Transaction { then: names.iter().map(|name| (file(name), put("v"))).collect(), ..Transaction::default() }
}

/// Returns a transaction that puts these files if the folder has these contents.
pub(crate) fn if_folder(contents: Contents, names: &[&str]) -> Transaction {
    let test = Test::Range { end: Key::new("d0").unwrap(), contents };
    Transaction { conditions: vec![(file(""), test)], ..put_files(names) }
}

/// Returns a `Prepare` whose anchor is key 9.
pub(crate) fn prepare(client: u64, transaction: Transaction) -> TxnCommand {
    let prepare = Prepare { id: id(client), anchor: key(9), timeout_ms: 1_000, part: Part::whole(transaction) };
    TxnCommand::Prepare { prepare }
}

/// Returns a `Prepare` that adds 1 to each key.
pub(crate) fn lock(client: u64, indexes: &[usize]) -> TxnCommand {
    prepare(client, each(indexes, add(1)))
}

/// Returns a `Commit` that adds 1 to each of its `own` keys. Its revision is above that of any intent in a short test.
pub(crate) fn commit(id: TxnId, prepared: &[usize], own: &[usize]) -> TxnCommand {
    let commit = Commit {
        id,
        anchor: key(*own.last().unwrap()),
        idempotency: None,
        part: Part::whole(each(own, add(1))),
        prepared: if prepared.is_empty() { Vec::new() } else { vec![keys(prepared)] },
        revision: Version(10_000),
        vote: Vote::default(),
    };
    TxnCommand::Commit { commit }
}

pub(crate) fn release(client: u64, indexes: &[usize]) -> TxnCommand {
    TxnCommand::Resolve { id: id(client), decision: None, keys: keys(indexes) }
}

pub(crate) fn plain_put(index: usize, value: impl Into<Bytes>) -> Command {
    let operation = Operation::Put { key: key(index), value: value.into(), ttl_ms: None, condition: Condition::Always };
    Command { lane: None, idempotency: None, operation }
}
