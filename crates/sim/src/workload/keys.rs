//! Converts between the store's keys and values and the numbers used in the history.

use crate::history::{KeyIndex, ValueId};
use crate::linearizability::Applied;
use bytes::Bytes;
use scatter_core::codec::Decode;
use scatter_core::command::{Command, CommandOutcome, Operation as KvOperation, Outcome, Write};
use scatter_core::entry::Entry;
use scatter_core::ring::Key;

/// Returns the key with the given index. Several keys share a partition (the prefix before `/`), so that a range
/// boundary can fall inside a partition.
#[must_use]
pub fn key_of(index: KeyIndex) -> Key {
    Key::new(format!("p{}/{index}", index % 3)).unwrap_or_else(|_| unreachable!("a short string is a valid key"))
}

/// Returns the index of a workload key, or `KeyIndex::MAX` for any other key.
fn index_of(key: &Key) -> KeyIndex {
    let digits = key.bytes().split(|byte| *byte == b'/').nth(1).and_then(|digits| std::str::from_utf8(digits).ok());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(KeyIndex::MAX)
}

pub(super) fn value_of(bytes: &Bytes) -> ValueId {
    bytes.first_chunk().map_or(0, |head| u64::from_le_bytes(*head))
}

/// Returns the puts that an entry applied.
#[must_use]
pub fn puts_of(entry: &Entry, outcomes: &[CommandOutcome]) -> Vec<Applied> {
    let commands = Vec::<Bytes>::from_all(entry.body.clone()).unwrap_or_default();
    let mut puts = Vec::new();
    for (bytes, outcome) in commands.into_iter().zip(outcomes) {
        let (Ok(command), CommandOutcome::Write(outcome)) = (Command::from_all(bytes), outcome) else { continue };
        match (command.operation, outcome) {
            (KvOperation::Put { key, value, .. }, Outcome::Written { version, .. }) => {
                puts.push((index_of(&key), version.0, value_of(&value)));
            }
            (KvOperation::Batch { writes, .. }, Outcome::BatchWritten { versions }) => {
                for (write, version) in writes.iter().zip(versions) {
                    if let Write::Put { key, value, .. } = write {
                        puts.push((index_of(key), version.0, value_of(value)));
                    }
                }
            }
            _ => {}
        }
    }
    // The keys that scenarios write are not part of the history.
    puts.retain(|(key, ..)| *key != KeyIndex::MAX);
    puts
}
