//! Admission control: the priority and cost of a request, and the queue in which requests wait.
//!
//! Nodes and clients use the same [`FairQueue`]. A node's queues are in front of its adaptive windows, and a client's
//! queues are in front of its lanes and write windows.

mod limiter;
mod queue;

pub use limiter::Limiter;
pub use queue::{FairQueue, SHEDDING_FOR, Waiting, shedding_wait};

use crate::command::{Condition, Operation, Write};
use crate::scan::MAX_PAGE_ROWS;
use crate::txn::{Action, ReadPart, ReadPurpose, Step, StepKind, Test, Transaction, TxnCommand};

/// This many bytes cost as much as one key.
const BYTES_PER_COST: usize = 1 << 10;

/// A write of at least this cost has [`Priority::Bulk`].
pub const BULK_COST: u32 = 128;

/// A transaction that costs more than this does not count as a lock release.
const MAX_RELEASE_COST: u32 = 8;

/// This many rows of a scan page's limit cost as much as one key. Most pages end before their limit.
const ROWS_PER_COST: u32 = 256;

/// The order in which a busy node or client serves requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Priority {
    /// Keep-alives, and commands that end a session or release a transaction's locks. They never wait for admission.
    Urgent,
    /// Lock releases, and requests of transactions that already hold locks.
    High,
    /// All other requests.
    Normal,
    /// Large writes and the pages of backups. Only those of a declared job yield to small requests.
    Bulk,
}

/// The resource that a request uses. Each has its own queue and window on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Resource {
    /// Commands for the log.
    Writes,
    /// Reads of named keys.
    Reads,
    /// Scan pages.
    Scans,
}

/// The properties of a request that decide its admission.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Demand {
    /// The resource that the request uses.
    pub resource: Resource,
    /// The request's priority.
    pub priority: Priority,
    /// An estimate of the work: one unit per key, and one per KiB. It is at least 1.
    pub cost: u32,
    /// The size of the request's keys and values.
    pub bytes: usize,
}

impl Demand {
    /// The demand of a read of one key.
    pub const READ: Self = Self { resource: Resource::Reads, priority: Priority::Normal, cost: 1, bytes: 0 };

    /// The demand of a page of a cut.
    pub const CUT_PAGE: Self = Self { resource: Resource::Scans, priority: Priority::Bulk, cost: BULK_COST, bytes: 0 };

    /// Returns the demand of a scan page with up to `rows` rows.
    #[must_use]
    pub fn of_page(rows: u32) -> Self {
        Self { resource: Resource::Scans, cost: 1 + rows.min(MAX_PAGE_ROWS) / ROWS_PER_COST, ..Self::READ }
    }

    /// Returns the demand of writing one value of this size.
    #[must_use]
    pub fn of_bytes(bytes: usize) -> Self {
        Self::write(1, bytes, false)
    }

    /// Returns the demand of a plain write. A delete of a given version is how a lock is released.
    #[must_use]
    pub fn of_operation(operation: &Operation) -> Self {
        match operation {
            Operation::Put { key, value, .. } => Self::of_bytes(key.bytes().len() + value.len()),
            Operation::Delete { condition, .. } => Self::write(1, 0, matches!(condition, Condition::VersionIs { .. })),
            Operation::Batch { conditions, writes } => {
                let bytes = writes.iter().map(|write| match write {
                    Write::Put { key, value, .. } => key.bytes().len() + value.len(),
                    Write::Delete { key } => key.bytes().len(),
                });
                Self::write(conditions.len() + writes.len(), bytes.sum(), false)
            }
        }
    }

    /// Returns the demand of a whole transaction. A small conditional transaction that deletes a key counts as a lock
    /// release.
    #[must_use]
    pub fn of_transaction(transaction: &Transaction) -> Self {
        let deletes = transaction.then.iter().any(|(_, action)| *action == Action::Delete);
        let rows = transaction.conditions.iter().map(|(_, test)| range_cost(test)).sum::<usize>();
        Self::write(transaction.steps() + rows, transaction.bytes(), deletes && !transaction.conditions.is_empty())
    }

    /// Returns the demand of a command of the transaction protocol, whose encoded form is `encoded`.
    #[must_use]
    pub fn of_command(command: &TxnCommand, encoded: &[u8]) -> Self {
        let steps = command.part().map_or(&[][..], |part| &part.steps);
        let has_condition = steps.iter().any(|step| matches!(step.kind, StepKind::If { .. }));
        let deletes = steps.iter().any(|step| matches!(step.kind, StepKind::Do { action: Action::Delete, .. }));
        let demand = Self::write(steps.len(), encoded.len(), has_condition && deletes);
        let priority = match command {
            _ if TxnCommand::is_finishing(encoded) => Priority::Urgent,
            TxnCommand::Commit { commit } if !commit.prepared.is_empty() => Priority::High,
            _ => demand.priority,
        };
        Self { priority, ..demand }
    }

    /// Returns the demand of a transaction's read.
    #[must_use]
    pub fn of_read(read: &ReadPart) -> Self {
        let priority = if read.purpose == ReadPurpose::Prepared { Priority::High } else { Priority::Normal };
        let bytes = read.part.steps.iter().map(Step::bytes).sum();
        let tests =
            read.part.steps.iter().map(|it| if let StepKind::If { test } = &it.kind { range_cost(test) } else { 0 });
        Self { resource: Resource::Reads, priority, cost: cost(read.part.steps.len() + tests.sum::<usize>(), 0), bytes }
    }

    fn write(keys: usize, bytes: usize, is_conditional_delete: bool) -> Self {
        let cost = cost(keys, bytes);
        let priority = match cost {
            BULK_COST.. => Priority::Bulk,
            ..=MAX_RELEASE_COST if is_conditional_delete => Priority::High,
            _ => Priority::Normal,
        };
        Self { resource: Resource::Writes, priority, cost, bytes }
    }
}

/// Returns the cost of scanning the keys that a range condition expects.
const fn range_cost(test: &Test) -> usize {
    if let Test::Range { contents, .. } = test { (contents.keys / ROWS_PER_COST) as usize } else { 0 }
}

fn cost(keys: usize, bytes: usize) -> u32 {
    u32::try_from(keys + bytes / BYTES_PER_COST).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Encode as _;
    use crate::ring::Key;
    use crate::types::Version;

    #[test]
    fn priority_follows_the_size_and_the_purpose() {
        let (key, version) = (Key::new("a").unwrap(), Version(1));
        let put = |bytes| {
            let value = vec![0; bytes].into();
            Operation::Put { key: key.clone(), value, ttl_ms: None, condition: Condition::Always }
        };
        let delete = |condition| Operation::Delete { key: key.clone(), condition };
        let operations = [put(10), put(1 << 20), delete(Condition::Always), delete(Condition::VersionIs { version })];
        let priorities = operations.map(|operation| Demand::of_operation(&operation).priority);
        assert_eq!(priorities, [Priority::Normal, Priority::Bulk, Priority::Normal, Priority::High]);

        let priorities = [1, 20, 1000].map(|deletes| {
            let conditions = vec![(key.clone(), Test::Version { version })];
            let then = vec![(key.clone(), Action::Delete); deletes];
            Demand::of_transaction(&Transaction { conditions, then, otherwise: Vec::new() }).priority
        });
        assert_eq!(priorities, [Priority::High, Priority::Normal, Priority::Bulk]);

        assert_eq!(Demand::of_page(u32::MAX), Demand::of_page(MAX_PAGE_ROWS));

        let forget = TxnCommand::Forget { records: Vec::new() };
        assert_eq!(Demand::of_command(&forget, &forget.to_bytes()).priority, Priority::Urgent);
    }
}
