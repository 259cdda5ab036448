//! The permissions that data API requests require. They are derived from the same values that the backend executes.

use crate::backend::{ReadRequest, ScanRequest, WriteRequest};
use scatter_auth::{Need, Needs};
use scatter_core::command::{Condition, Operation, Write};
use scatter_core::ring::Key;

impl Needs for ReadRequest {
    fn needs<E>(&self, mut check: impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { key, consistency: _, deadline: _ } = self;
        check(Need::Read(key.bytes()))
    }
}

impl Needs for WriteRequest {
    fn needs<E>(&self, mut check: impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { operation, idempotency: _, deadline: _ } = self;
        needs_of(operation, &mut check)
    }
}

impl Needs for ScanRequest {
    fn needs<E>(&self, mut check: impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { scan, limit: _, keys_only: _, consistency: _, deadline: _ } = self;
        check(Need::List(scan.bounds().into()))
    }
}

/// Calls `check` for each permission that `operation` requires.
pub fn needs_of<E>(operation: &Operation, check: &mut impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
    match operation {
        Operation::Put { key, value: _, ttl_ms: _, condition } | Operation::Delete { key, condition } => {
            check(condition_permission(key, condition))
        }
        Operation::Batch { conditions, writes } => {
            conditions.iter().try_for_each(|(key, condition)| check(condition_permission(key, condition)))?;
            writes.iter().try_for_each(|write| {
                let (Write::Put { key, value: _, ttl_ms: _ } | Write::Delete { key }) = write;
                check(Need::Write(key.bytes()))
            })
        }
    }
}

/// Returns the permission needed to evaluate a condition. Write permission is enough, because any write also reveals a
/// key's existence and version. A condition on the value would need read permission.
fn condition_permission<'a>(key: &'a Key, condition: &Condition) -> Need<'a> {
    match condition {
        Condition::Always | Condition::VersionIs { version: _ } | Condition::Exists | Condition::Absent => {
            Need::Write(key.bytes())
        }
    }
}
