//! Keys and their positions on the ring.

use crate::codec::{Decode, DecodeError, Encode};
use bytes::{BufMut, Bytes, BytesMut};
use smallvec::SmallVec;
use std::fmt;
use std::ops::Deref;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum length of a key, in bytes.
pub const MAX_KEY_BYTES: usize = 4096;

/// The length of the partition hash that precedes the key in a [`Position`], in bytes.
pub const HASH_BYTES: usize = 8;

/// The maximum length of a position, in bytes: the partition hash plus the longest key.
pub const MAX_POSITION_BYTES: usize = HASH_BYTES + MAX_KEY_BYTES;

/// The reason why a key is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyError {
    /// The key is empty.
    #[error("a key must have at least 1 byte")]
    Empty,
    /// The key is longer than [`MAX_KEY_BYTES`].
    #[error("a key may have at most {MAX_KEY_BYTES} bytes, not {0}")]
    TooLong(usize),
}

/// A user's key: 1 to [`MAX_KEY_BYTES`] arbitrary bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    /// Creates a key, or fails if its length is invalid.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, KeyError> {
        let bytes = bytes.into();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            length if length > MAX_KEY_BYTES => Err(KeyError::TooLong(length)),
            _ => Ok(Self(bytes)),
        }
    }

    /// Returns the key's bytes.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns a copy that does not keep the buffer of a message or log entry in memory.
    #[doc(hidden)]
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Returns the part of the key before its first `/`, or the whole key. Keys of a partition are adjacent on the
    /// ring.
    #[must_use]
    pub fn partition(&self) -> &[u8] {
        let end = self.0.iter().position(|byte| *byte == b'/').unwrap_or(self.0.len());
        &self.0[..end]
    }

    /// Returns the key's position on the ring: `xxh3_64(partition)` as 8 big-endian bytes, followed by the key.
    #[must_use]
    pub fn position(&self) -> Position {
        let mut bytes = BytesMut::with_capacity(HASH_BYTES + self.0.len());
        self.put_position(&mut bytes);
        Position(bytes.freeze())
    }

    /// Returns the bytes of [`Key::position`]. They need no allocation unless the key is long.
    #[must_use]
    pub fn position_bytes(&self) -> impl Deref<Target = [u8]> + use<> {
        let mut bytes = SmallVec::<u8, 128>::from(&xxh3_64(self.partition()).to_be_bytes());
        bytes.extend_from_slice_copy(&self.0);
        bytes
    }

    /// Compares the positions of two keys without building them.
    #[must_use]
    pub fn ring_cmp(&self, other: &Self) -> std::cmp::Ordering {
        let (ours, theirs) = (self.partition(), other.partition());
        if ours == theirs { self.0.cmp(&other.0) } else { (xxh3_64(ours), &self.0).cmp(&(xxh3_64(theirs), &other.0)) }
    }

    /// Appends the bytes of [`Key::position`], for callers that build a longer byte string around them.
    pub fn put_position(&self, out: &mut impl BufMut) {
        out.put_u64(xxh3_64(self.partition()));
        out.put_slice(&self.0);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.0.escape_ascii())
    }
}

impl Encode for Key {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl Decode for Key {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Self::new(Bytes::decode(from)?).map_err(|_| DecodeError::Invalid("invalid key length"))
    }
}

/// A point on the ring. Positions are byte strings in lexicographic order, and the ring wraps to the empty string.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position(pub Bytes);

impl Position {
    /// Returns the first position, which is the empty byte string.
    #[must_use]
    pub const fn first() -> Self {
        Self(Bytes::new())
    }

    /// Parses the hexadecimal form that `Display` writes.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
        let bytes = text.as_bytes().chunks(2).map(|pair| Some(digit(&pair[0])? * 16 + digit(pair.get(1)?)?));
        bytes.collect::<Option<Bytes>>().filter(|bytes| bytes.len() <= MAX_POSITION_BYTES).map(Self)
    }

    /// Like [`Key::detached`].
    #[doc(hidden)]
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Returns the key at this position, or `None` if no key maps to the position. Most range boundaries have no key.
    #[must_use]
    pub fn key(&self) -> Option<Key> {
        let key = Key::new(self.0.get(HASH_BYTES..).map(|_| self.0.slice(HASH_BYTES..))?).ok()?;
        (key.position() == *self).then_some(key)
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for Position {
    /// Formats the position in hexadecimal, which all APIs use for range boundaries.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Encode for Position {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl Decode for Position {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        // Routing caches retain positions, and a slice would pin the whole receive buffer.
        Bytes::decode(from).map(|bytes| Self(bytes).detached())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_bytes_are_those_of_the_position() {
        for key in ["a".to_owned(), "team/key".to_owned(), "long/".repeat(100)] {
            let key = Key::new(key).unwrap();
            assert_eq!(*key.position_bytes(), key.position().0);
        }
    }

    #[test]
    fn decoded_position_does_not_pin_its_buffer() {
        let position = Position(Bytes::from_static(b"boundary"));
        let buffer = position.to_bytes();
        let decoded = Position::from_all(buffer.clone()).unwrap();
        assert!(buffer.is_unique());
        assert_eq!(decoded, position);
    }
}
