//! The wire format of snapshots: their ID, header and checksummed chunks.

use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::group::GroupState;
use crate::ops::{OperationId, Pending};
use crate::types::{FeatureLevel, GroupId, Slot};
use bytes::{BufMut, Bytes, BytesMut};

/// The format byte of a chunk.
const CHUNK_FORMAT: u8 = 3;

/// The length of a chunk's trailer: the metadata length, the format byte and the checksum.
const TRAILER_BYTES: usize = 4 + 1 + 4;

/// The tags of a snapshot's sections, in the order in which they are sent. Every cursor starts with a tag.
pub(super) const LANES: u8 = 1;
pub(super) const VALUES: u8 = 2;
pub(super) const IDEMPOTENCY: u8 = 3;
pub(super) const TRANSACTIONS: u8 = 4;

/// Identifies a snapshot. Two snapshots with the same ID can differ: one can include a range that is sealed (frozen)
/// for a range transfer, while the other omits it. A receiver must therefore fetch all chunks from the same pinned
/// view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotId {
    /// The group.
    pub group: GroupId,
    /// The last slot that the snapshot includes.
    pub applied: Slot,
    /// The state machine's fingerprint at `applied`.
    pub fingerprint: u64,
}

codec_struct!(SnapshotId { group, applied, fingerprint });

/// A snapshot's metadata, which is sent in the first chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHeader {
    /// The group state, including the applied slot and the highest revision of any evicted deduplication lane.
    pub state: GroupState,
    /// The number of lanes in the snapshot.
    pub lanes: u64,
    /// The group's counter of idempotency records.
    pub idempotency_records: u64,
    /// The fingerprint at the applied slot.
    pub fingerprint: u64,
    /// True if the snapshot omits the range that is sealed (frozen) for a range transfer. The range is omitted once the
    /// target group's replica on the sender's node has taken over its data.
    pub omits_sealed: bool,
}

codec_struct!(SnapshotHeader { state, lanes, idempotency_records, fingerprint, omits_sealed });

impl SnapshotHeader {
    /// Returns the pending range transfer if the snapshot omits the range that is being transferred.
    #[must_use]
    pub fn omitted_operation(&self) -> Option<OperationId> {
        self.state.pending.as_ref().map(Pending::operation).filter(|_| self.omits_sealed)
    }

    /// Returns the snapshot's ID.
    #[must_use]
    pub fn id(&self) -> SnapshotId {
        SnapshotId { group: self.state.group, applied: self.state.applied, fingerprint: self.fingerprint }
    }
}

/// One chunk of a snapshot.
///
/// The encoding starts with the items, so that their buffer can be reused without a copy. The metadata follows. The
/// trailer holds the metadata length, a format byte, and a checksum of all preceding bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk {
    /// The snapshot that the chunk belongs to.
    pub id: SnapshotId,
    /// The header, in the first chunk only.
    pub header: Option<SnapshotHeader>,
    /// The cursor with which the receiver requested this chunk; `None` for the first chunk.
    pub from: Option<Bytes>,
    /// The cursor for the next chunk.
    pub after: Bytes,
    /// Lanes, keys and idempotency records, each preceded by its section tag.
    pub(super) items: Bytes,
    /// True if this is the last chunk.
    pub done: bool,
}

impl Chunk {
    /// Encodes the chunk. A large chunk reuses its item buffer without a copy, unless the buffer is shared.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        let mut out = match self.items.try_into_mut() {
            Ok(own) if own.len() * 2 >= own.capacity() => own,
            // Copy a small chunk, so that it does not keep a large allocation alive.
            Ok(own) => BytesMut::from(&own[..]),
            Err(shared) => BytesMut::from(&shared[..]),
        };
        let start = out.len();
        self.id.encode(&mut out);
        self.header.encode(&mut out);
        self.from.encode(&mut out);
        self.after.encode(&mut out);
        self.done.encode(&mut out);
        out.put_u32_le(u32::try_from(out.len() - start).expect("a chunk is far under 4 GiB"));
        out.put_u8(CHUNK_FORMAT);
        let checksum = crc32fast::hash(&out);
        out.put_u32_le(checksum);
        out.freeze()
    }

    /// Returns the group's feature level if `bytes` encode the first chunk of a snapshot.
    pub(crate) fn feature_level(bytes: &Bytes) -> Option<FeatureLevel> {
        Self::from_bytes(bytes).ok()?.header.map(|header| header.state.feature_level)
    }

    /// Verifies the checksum and then decodes the chunk. The result shares the buffer of `bytes`.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let Some(end) = bytes.len().checked_sub(TRAILER_BYTES) else {
            return Err(DecodeError::Short("snapshot chunk"));
        };
        let covered = &bytes[..bytes.len() - 4];
        let mut last = bytes.slice(end..);
        let length = u32::decode(&mut last)? as usize;
        let format = u8::decode(&mut last)?;
        if u32::decode(&mut last)? != crc32fast::hash(covered) {
            return Err(DecodeError::Checksum("snapshot chunk"));
        }
        if format != CHUNK_FORMAT {
            return Err(DecodeError::Tag { what: "snapshot chunk", tag: u64::from(format) });
        }
        let start = end.checked_sub(length).ok_or(DecodeError::Short("snapshot chunk"))?;
        let mut metadata = bytes.slice(start..end);
        let chunk = Self {
            id: Decode::decode(&mut metadata)?,
            header: Decode::decode(&mut metadata)?,
            from: Decode::decode(&mut metadata)?,
            after: Decode::decode(&mut metadata)?,
            done: Decode::decode(&mut metadata)?,
            items: bytes.slice(..start),
        };
        if metadata.is_empty() { Ok(chunk) } else { Err(DecodeError::Trailing(metadata.len())) }
    }
}
