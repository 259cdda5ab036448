//! The forms in which release 0.4.0 sends a quarantine and a declined snapshot.
//!
//! | message | legacy form |
//! | --- | --- |
//! | `QuarantinedAccepted` | An `Accepted` whose freshness request consists only of the boot counter |
//! | `SnapshotDeclined` | A `SnapshotPull` whose cursor is a zero byte and the big-endian size |
//!
//! The I/O layer calls [`PeerMessage::downgrade`] unless its connection has wire version [`REPLACED_IN`]. A node
//! upgrades every message that it receives, so no other code sees these forms. Each message stays one message, so loss,
//! duplication and reordering affect both forms alike.

use super::{Message, PeerMessage};
use crate::durable::{BOOT_BITS, numbers_after};
use bytes::Bytes;

/// The first wire version that needs no legacy form.
pub const REPLACED_IN: u16 = 11;

/// The tag of the cursor that declines a snapshot. No section has this tag, so no release sends data for it.
const DECLINED: u8 = 0;

/// The snapshot ID with which a receiver declines if it has no open snapshot at the recipient.
const NO_SNAPSHOT: u64 = u64::MAX;

impl PeerMessage {
    /// Returns true if a peer below wire version [`REPLACED_IN`] understands this message only after
    /// [`Self::downgrade`].
    #[must_use]
    pub const fn needs_downgrade(&self) -> bool {
        let Self::Replica { envelope } = self else { return false };
        matches!(envelope.message, Message::QuarantinedAccepted { .. } | Message::SnapshotDeclined { .. })
    }

    /// Converts the message to its legacy form, if it has one. Every release can decode the result.
    pub fn downgrade(&mut self) {
        let Self::Replica { envelope } = self else { return };
        envelope.message = match envelope.message {
            Message::QuarantinedAccepted { ack, boot, disk_space } => {
                Message::Accepted { ack, freshness_request: numbers_after(boot), disk_space }
            }
            Message::SnapshotDeclined { snapshot, needed_bytes } => Message::SnapshotPull {
                snapshot: snapshot.unwrap_or(NO_SNAPSHOT),
                cursor: Some(Bytes::from([&[DECLINED][..], &needed_bytes.to_be_bytes()].concat())),
            },
            _ => return,
        };
    }

    /// Reverses [`Self::downgrade`].
    pub fn upgrade(&mut self) {
        let Self::Replica { envelope } = self else { return };
        envelope.message = match &envelope.message {
            &Message::Accepted { ack, freshness_request: number, disk_space }
                if number != 0 && number == numbers_after(number >> BOOT_BITS) =>
            {
                Message::QuarantinedAccepted { ack, boot: number >> BOOT_BITS, disk_space }
            }
            Message::SnapshotPull { snapshot, cursor: Some(cursor) }
                if let Some(needed_bytes) = declined_bytes(cursor) =>
            {
                Message::SnapshotDeclined { snapshot: (*snapshot != NO_SNAPSHOT).then_some(*snapshot), needed_bytes }
            }
            _ => return,
        };
    }
}

/// Returns the space that the receiver needs, if `cursor` declines a snapshot.
fn declined_bytes(cursor: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(cursor.strip_prefix(&[DECLINED])?.try_into().ok()?))
}
