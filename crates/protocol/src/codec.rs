//! Binary serialization for both the wire and the disk.
//!
//! Integers are fixed-width and little-endian. Byte strings have a `u32` length prefix. Lengths are checked before
//! anything is allocated, so a forged length cannot exhaust memory. Each message and record carries a format version in
//! its envelope, and the layout of a version never changes.

use crate::time::{Instant, LogTime, Wall};
use crate::types::{
    Ballot, ClientId, ClusterId, ConfigurationVersion, FeatureLevel, GroupId, Incarnation, LinksVersion, NodeId,
    OperationCounter, RangeVersion, ReplicaName, RequestId, Slot, TabletId, Version, WriteId,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::cell::Cell;

/// The maximum number of elements in a decoded list.
pub const MAX_LIST: usize = 1 << 20;

/// An error from decoding bytes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input ends in the middle of a value.
    #[error("unexpected end of input in a {0}")]
    Short(&'static str),
    /// A length exceeds its limit.
    #[error("{what}: length {length} exceeds the limit of {limit}")]
    TooLong {
        /// The type being decoded.
        what: &'static str,
        /// The length in the input.
        length: usize,
        /// The maximum length.
        limit: usize,
    },
    /// An enum tag is unknown to this release.
    #[error("{what}: unknown tag {tag}")]
    Tag {
        /// The type being decoded.
        what: &'static str,
        /// The tag in the input.
        tag: u64,
    },
    /// The input has trailing bytes.
    #[error("{0} trailing bytes")]
    Trailing(usize),
    /// A checksum does not match.
    #[error("{0}: checksum does not match")]
    Checksum(&'static str),
    /// The input is well-formed, but the value violates an invariant of its type.
    #[error("{0}")]
    Invalid(&'static str),
}

/// A value that can be serialized.
pub trait Encode {
    /// Appends the encoded value to `out`.
    fn encode(&self, out: &mut BytesMut);

    /// Encodes the value into a new buffer.
    fn to_bytes(&self) -> Bytes {
        build_bytes(|out| self.encode(out))
    }
}

/// Returns the bytes that `write` appends to an empty buffer. A short result costs one allocation of its exact size.
pub fn build_bytes(write: impl FnOnce(&mut BytesMut)) -> Bytes {
    /// The capacity of each thread's buffer. A result that fills more than half of it takes the buffer along.
    const BUFFER_BYTES: usize = 8 << 10;
    thread_local! {
        static BUFFER: Cell<Option<BytesMut>> = const { Cell::new(None) };
    }
    let mut out = BUFFER.take().unwrap_or_else(|| BytesMut::with_capacity(BUFFER_BYTES));
    write(&mut out);
    if out.len() > BUFFER_BYTES / 2 || out.capacity() > BUFFER_BYTES {
        return out.freeze();
    }
    let bytes = Bytes::copy_from_slice(&out);
    out.clear();
    BUFFER.set(Some(out));
    bytes
}

/// A value that can be deserialized. Decoded byte strings are slices of the input, not copies.
pub trait Decode: Sized {
    /// Decodes one value and advances `from` past it.
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError>;

    /// Decodes one value, and fails if `from` has trailing bytes.
    fn from_all(mut from: Bytes) -> Result<Self, DecodeError> {
        let value = Self::decode(&mut from)?;
        if from.has_remaining() { Err(DecodeError::Trailing(from.remaining())) } else { Ok(value) }
    }
}

macro_rules! integer {
    ($($type:ty, $get:ident, $put:ident;)*) => {$(
        impl Encode for $type {
            fn encode(&self, out: &mut BytesMut) {
                out.$put(*self);
            }
        }
        impl Decode for $type {
            fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
                if from.remaining() < size_of::<Self>() {
                    return Err(DecodeError::Short(stringify!($type)));
                }
                Ok(from.$get())
            }
        }
    )*};
}

integer! {
    u8, get_u8, put_u8;
    u16, get_u16_le, put_u16_le;
    u32, get_u32_le, put_u32_le;
    u64, get_u64_le, put_u64_le;
    u128, get_u128_le, put_u128_le;
    i64, get_i64_le, put_i64_le;
}

macro_rules! wrapped {
    ($($type:ident),*) => {$(
        impl Encode for $type {
            fn encode(&self, out: &mut BytesMut) {
                self.0.encode(out);
            }
        }
        impl Decode for $type {
            fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
                Decode::decode(from).map(Self)
            }
        }
    )*};
}

wrapped!(
    NodeId,
    GroupId,
    ClusterId,
    ClientId,
    Slot,
    Incarnation,
    ConfigurationVersion,
    RangeVersion,
    LinksVersion,
    OperationCounter,
    Version,
    TabletId,
    FeatureLevel,
    RequestId,
    WriteId,
    Instant,
    LogTime,
    Wall
);

/// Implements the codec for a struct. The order of the listed fields defines the layout.
///
/// The suffix `if FIELD >= LEVEL { … }` lists fields that are encoded only if an earlier field meets that condition.
/// Otherwise they have their default values.
#[macro_export]
macro_rules! codec_struct {
    ($type:ident { $($field:ident),* $(,)? } if $gate:ident >= $level:path { $($later:ident),* }) => {
        impl $crate::codec::Encode for $type {
            fn encode(&self, out: &mut ::bytes::BytesMut) {
                $($crate::codec::Encode::encode(&self.$field, out);)*
                if self.$gate >= $level {
                    $($crate::codec::Encode::encode(&self.$later, out);)*
                }
            }
        }
        impl $crate::codec::Decode for $type {
            fn decode(from: &mut ::bytes::Bytes) -> Result<Self, $crate::codec::DecodeError> {
                let mut value = Self {
                    $($field: $crate::codec::Decode::decode(from)?,)*
                    $($later: Default::default(),)*
                };
                if value.$gate >= $level {
                    $(value.$later = $crate::codec::Decode::decode(from)?;)*
                }
                Ok(value)
            }
        }
    };
    ($type:ident { $($field:ident),* $(,)? }) => {
        impl $crate::codec::Encode for $type {
            fn encode(&self, out: &mut ::bytes::BytesMut) {
                $($crate::codec::Encode::encode(&self.$field, out);)*
            }
        }
        impl $crate::codec::Decode for $type {
            fn decode(from: &mut ::bytes::Bytes) -> Result<Self, $crate::codec::DecodeError> {
                Ok(Self { $($field: $crate::codec::Decode::decode(from)?,)* })
            }
        }
    };
}

codec_struct!(Ballot { round, node, incarnation });
codec_struct!(ReplicaName { group, node, incarnation });

/// Implements the codec for an enum whose variants are units or structs of named fields: a `u8` tag, then the fields in
/// the order given. Tags are part of the format and are never reused.
#[macro_export]
macro_rules! codec_enum {
    ($type:ident { $($tag:literal => $variant:ident $({ $($field:ident),* $(,)? })?),* $(,)? }) => {
        impl $crate::codec::Encode for $type {
            fn encode(&self, out: &mut ::bytes::BytesMut) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        $crate::codec::Encode::encode(&($tag as u8), out);
                        $($($crate::codec::Encode::encode($field, out);)*)?
                    })*
                }
            }
        }
        impl $crate::codec::Decode for $type {
            fn decode(from: &mut ::bytes::Bytes) -> Result<Self, $crate::codec::DecodeError> {
                match <u8 as $crate::codec::Decode>::decode(from)? {
                    $($tag => Ok(Self::$variant $({ $($field: $crate::codec::Decode::decode(from)?),* })?),)*
                    tag => Err($crate::codec::DecodeError::Tag { what: stringify!($type), tag: u64::from(tag) }),
                }
            }
        }
    };
}

impl Encode for bool {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(*self));
    }
}

impl Decode for bool {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        match u8::decode(from)? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(DecodeError::Tag { what: "bool", tag: u64::from(tag) }),
        }
    }
}

impl Encode for Bytes {
    fn encode(&self, out: &mut BytesMut) {
        encode_bytes(self, out);
    }
}

impl Decode for Bytes {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let length = u32::decode(from)? as usize;
        if from.remaining() < length {
            return Err(DecodeError::Short("byte string"));
        }
        Ok(from.split_to(length))
    }
}

impl Encode for String {
    fn encode(&self, out: &mut BytesMut) {
        encode_bytes(self.as_bytes(), out);
    }
}

impl Decode for String {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let bytes = Bytes::decode(from)?;
        std::str::from_utf8(&bytes).map(str::to_owned).map_err(|_| DecodeError::Invalid("text is not UTF-8"))
    }
}

impl<T: Encode> Encode for Box<T> {
    fn encode(&self, out: &mut BytesMut) {
        T::encode(self, out);
    }
}

impl<T: Decode> Decode for Box<T> {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        T::decode(from).map(Self::new)
    }
}

impl<T: Encode> Encode for Option<T> {
    fn encode(&self, out: &mut BytesMut) {
        match self {
            None => out.put_u8(0),
            Some(value) => {
                out.put_u8(1);
                value.encode(out);
            }
        }
    }
}

impl<T: Decode> Decode for Option<T> {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(if bool::decode(from)? { Some(T::decode(from)?) } else { None })
    }
}

/// A last field that an older format lacks. Its default value takes no bytes, so older programs can still read that.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Trailing<T>(pub T);

impl<T: Encode + Default + PartialEq> Encode for Trailing<T> {
    fn encode(&self, out: &mut BytesMut) {
        if self.0 != T::default() {
            self.0.encode(out);
        }
    }
}

impl<T: Decode + Default + PartialEq> Decode for Trailing<T> {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        if from.is_empty() {
            return Ok(Self::default());
        }
        let value = T::decode(from)?;
        if value == T::default() { Err(DecodeError::Invalid("a default that takes bytes")) } else { Ok(Self(value)) }
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(length32(self.len()));
        for value in self {
            value.encode(out);
        }
    }
}

impl<T: Decode> Decode for Vec<T> {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let length = u32::decode(from)? as usize;
        // Every element takes at least one byte, so a valid list has no more elements than there are bytes left.
        let limit = MAX_LIST.min(from.remaining());
        if length > limit {
            return Err(DecodeError::TooLong { what: "list", length, limit });
        }
        let mut values = Vec::with_capacity(length.min(4096));
        for _ in 0..length {
            values.push(T::decode(from)?);
        }
        Ok(values)
    }
}

impl<A: Encode, B: Encode> Encode for (A, B) {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
        self.1.encode(out);
    }
}

impl<A: Decode, B: Decode> Decode for (A, B) {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok((A::decode(from)?, B::decode(from)?))
    }
}

/// Appends a byte string with its length prefix.
pub fn encode_bytes(bytes: &[u8], out: &mut BytesMut) {
    out.put_u32_le(length32(bytes.len()));
    out.put_slice(bytes);
}

fn length32(length: usize) -> u32 {
    u32::try_from(length).expect("a value built in this process is under 4 GiB")
}
