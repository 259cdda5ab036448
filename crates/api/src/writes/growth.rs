//! Decides whether a write would enlarge a prefix, or only takes a small lock.

use super::meters::Amount;
use crate::backend::{Backend, Consistency, Failure, ReadReply, ReadRequest, TxnRequest, WriteRequest};
use futures::future::try_join_all;
use scatter_auth::{Authorized, Caller, Permission, Quota};
use scatter_protocol::attributes::Lifetime;
use scatter_protocol::command::{Condition, Operation};
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{Action, Test, Transaction};

/// The most that a lock may add, with its key, value and metadata.
const MAX_LOCK_BYTES: u64 = 4 << 10;

/// The most keys that a lock may add. A lock on the Consul port has two.
const MAX_LOCK_KEYS: u64 = 2;

/// The number of keys that are read at once.
const CONCURRENT_READS: usize = 16;

/// The effect of a branch on a prefix.
pub(super) enum Growth {
    /// No key is created or enlarged.
    None,
    /// The branch removes as much as it adds. It still adds this much if another writer removes those keys first.
    Offset(Amount),
    /// The branch adds only this much, for a lock. The list has the share of each key.
    Lock(Amount, Vec<(Key, Amount)>),
    /// The prefix grows.
    Other,
}

/// Returns true if a put of `amount` is a small lock: it has a session, or it has a TTL and creates its key.
pub(super) fn is_small_lock(request: &WriteRequest, amount: Amount) -> bool {
    let is_bound = request.extras.as_ref().is_some_and(|extras| extras.options.session().is_some());
    let is_lease = matches!(request.operation, Operation::Put { ttl_ms: Some(_), condition: Condition::Absent, .. });
    (is_bound || is_lease) && amount.bytes <= MAX_LOCK_BYTES
}

fn is_lock(transaction: &Transaction, key: &Key, action: &Action) -> bool {
    let is_absent = |(tested, test): &(Key, Test)| tested == key && *test == Test::Exists { exists: false };
    match action.lifetime() {
        Some(Lifetime::Bound { .. }) => true,
        Some(Lifetime::Unbound { ttl_ms: Some(_) }) => transaction.conditions.iter().any(is_absent),
        _ => false,
    }
}

/// Reads the keys that `branch` writes below `prefix`, and returns its effect on the quantities that `quota` limits.
pub(super) async fn of_branch(
    backend: &impl Backend,
    caller: &Caller,
    request: &Authorized<TxnRequest>,
    branch: &[(Key, Action)],
    prefix: &str,
    quota: Quota,
) -> Result<Growth, Failure> {
    let read = |key: &Key| {
        let (consistency, deadline) = (Consistency::Linearizable, request.deadline);
        backend.read(request.derive(ReadRequest { key: key.clone(), consistency, deadline }))
    };
    let writes = branch.iter().filter(|(key, action)| action.writes() && key.bytes().starts_with(prefix.as_bytes()));
    let (deletes, stores): (Vec<_>, Vec<_>) = writes.partition(|(_, action)| *action == Action::Delete);
    let (mut added, mut removed) = (Amount::default(), Amount::default());
    let (mut grown, mut has_growth, mut has_only_locks) = (Vec::new(), false, true);
    let is_offset = |added: Amount, removed| added.minus(removed).limited_by(quota) == Amount::default();
    let chunks = Vec::from_iter(stores.chunks(CONCURRENT_READS).chain(deletes.chunks(CONCURRENT_READS)));
    for chunk in chunks {
        if chunk[0].1 == Action::Delete && is_offset(added, removed) {
            break;
        }
        let reads = Vec::from_iter(chunk.iter().map(|(key, _)| read(key)));
        for (reply, (key, action)) in try_join_all(reads).await?.iter().zip(chunk) {
            let (before, after) = (size_before(caller, key, reply), size_after(key, action, reply));
            (added, removed) = (added.plus(after.minus(before)), removed.plus(before.minus(after)));
            if !is_offset(after, before) {
                has_only_locks &= is_lock(&request.transaction, key, action);
                has_growth = true;
            }
            if after.minus(before) != Amount::default() {
                grown.push((key.clone(), after.minus(before)));
            }
        }
    }
    Ok(if !has_growth {
        Growth::None
    } else if is_offset(added, removed) {
        Growth::Offset(added)
    } else if has_only_locks && added.bytes <= MAX_LOCK_BYTES && added.keys <= MAX_LOCK_KEYS {
        Growth::Lock(added, grown)
    } else {
        Growth::Other
    })
}

/// A key that the caller may not read counts as empty, or else refusals would reveal its size.
fn size_before(caller: &Caller, key: &Key, reply: &ReadReply) -> Amount {
    let Some(found) = &reply.found else { return Amount::default() };
    let may_read = caller.may(Permission::Read(key.bytes()));
    Amount::of_put(key, if may_read { found.value.len() + reply.attributes.meta().len() } else { 0 })
}

fn size_after(key: &Key, action: &Action, before: &ReadReply) -> Amount {
    match action {
        Action::Delete => Amount::default(),
        Action::Add { by, .. } => {
            // An add to a value that is no number fails, and changes nothing.
            let number = before.found.as_ref().and_then(|found| str::from_utf8(&found.value).ok()?.parse().ok());
            Amount::of_put(key, by.saturating_add(number.unwrap_or(0)).to_string().len())
        }
        put => Amount::of_put(key, put.value_bytes()),
    }
}
