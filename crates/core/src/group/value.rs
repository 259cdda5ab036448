//! The format of value records. A record consists of a header and a *payload*: the metadata, and then the value.
//!
//! ```text
//! format u8 | version u64 | modified u64 | fields | payload
//!
//! format 1: no fields        format 2: deadline u64        format 3: session u128
//! format 4: flags u8 | metadata length u8 | as flagged: deadline u64, session u128, created u64, TTL after the end u64
//! ```
//!
//! A record has the first format that can hold it. Only extended puts lead to format 4. The highest bit of the format
//! is set if `modified` is [absolute](StoredDate). The four bits below it hold the deadline's expiry [`Queue`].

use super::date::StoredDate;
use super::expiry::Queue;
use super::tablets::{Location, shifted};
use crate::attributes::{Attributes, Lifetime, OnEnd};
use crate::planted::{self, Bug};
use crate::session::SessionId;
use crate::time::LogTime;
use crate::txn::{Action, KeyRow};
use crate::types::Version;
use bytes::{Buf, BufMut, Bytes};

const FORMAT: u8 = 1;
const FORMAT_WITH_DEADLINE: u8 = 2;
const FORMAT_WITH_SESSION: u8 = 3;
const FORMAT_WITH_FLAGS: u8 = 4;
const FORMAT_BITS: u32 = 3;
const ABSOLUTE_DATE: u8 = 0x80;

/// The header length of a [`FORMAT`] record, in bytes.
pub(super) const HEADER_BYTES: usize = 17;

const HAS_DEADLINE: u8 = 1;
const HAS_SESSION: u8 = 2;
const HAS_CREATED: u8 = 4;
const KEPT_ON_END: u8 = 8;
const EXPIRES_ON_END: u8 = 16;

/// Returns true if a record that begins with this byte has neither a deadline nor [`Extras`].
pub(super) const fn is_plain(format: u8) -> bool {
    format & !ABSOLUTE_DATE == FORMAT
}

/// The header of a value record. It holds the deadline as stored. Adding the tablet's clock offset converts it to the
/// group's log time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ValueHeader {
    pub(super) version: Version,
    pub(super) modified: StoredDate,
    pub(super) deadline: Option<LogTime>,
    /// The queue that has the index entry of the deadline. It is the default if there is no deadline.
    pub(super) queue: Queue,
    pub(super) extras: Extras,
}

/// The fields of a header that a plain put leaves at their defaults.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Extras {
    /// The session that the key is bound to. Such a key has no deadline.
    pub(super) session: Option<SessionId>,
    pub(super) on_end: OnEnd,
    pub(super) created: Option<Version>,
    pub(super) meta_bytes: u8,
}

impl Extras {
    /// Returns the same fields without the binding.
    pub(super) fn unbound(self) -> Self {
        Self { session: None, on_end: OnEnd::Delete, ..self }
    }

    /// Returns the fields that a later version inherits from a record at `version`.
    pub(super) fn inherited(self, version: Version) -> Self {
        Self { created: self.created.or(Some(version)), ..self }
    }
}

/// The data that a transaction's put stores.
pub(super) struct NewValue {
    pub(super) payload: Bytes,
    pub(super) ttl_ms: Option<u64>,
    pub(super) extras: Extras,
}

impl NewValue {
    /// Interprets a put of any kind. `inherited` is called only if the put depends on the key's previous record.
    pub(super) fn of<E>(put: &Action, inherited: impl FnOnce() -> Result<Extras, E>) -> Result<Self, E> {
        let (mut payload, mut ttl_ms, mut extras) = (put.value().cloned().unwrap_or_default(), None, Extras::default());
        if let Some(meta) = put.meta() {
            extras = Extras { meta_bytes: meta.len() as u8, ..inherited()? };
            if !meta.is_empty() {
                payload = [&meta[..], &payload].concat().into();
            }
        }
        match put.lifetime() {
            Some(Lifetime::Unbound { ttl_ms: given }) => (extras, ttl_ms) = (extras.unbound(), given),
            Some(Lifetime::Bound { session, on_end, .. }) => (extras.session, extras.on_end) = (Some(session), on_end),
            Some(Lifetime::Retained) if planted::on(Bug::RetainedPutUnbinds) => extras = extras.unbound(),
            Some(Lifetime::Retained) | None => {}
        }
        Ok(Self { payload, ttl_ms, extras })
    }
}

impl ValueHeader {
    /// Appends a record with this header and `payload`.
    pub(super) fn put_record(&self, payload: &[u8], out: &mut Vec<u8>) {
        let Extras { session, on_end, created, meta_bytes } = self.extras;
        let flags = self.deadline.map_or(0, |_| HAS_DEADLINE)
            | session.map_or(0, |_| HAS_SESSION)
            | created.map_or(0, |_| HAS_CREATED)
            | if on_end == OnEnd::Keep { KEPT_ON_END } else { on_end.ttl_ms().map_or(0, |_| EXPIRES_ON_END) };
        let format = match (flags, meta_bytes) {
            (0, 0) => FORMAT,
            (HAS_DEADLINE, 0) => FORMAT_WITH_DEADLINE,
            (HAS_SESSION, 0) => FORMAT_WITH_SESSION,
            _ => FORMAT_WITH_FLAGS,
        };
        let (date_bit, modified) = match self.modified {
            StoredDate::Absolute(date) => (ABSOLUTE_DATE, date),
            StoredDate::Relative(date) => (0, date),
        };
        out.push(format | self.queue.number() << FORMAT_BITS | date_bit);
        out.put_u64_le(self.version.0);
        out.put_u64_le(modified.0);
        if format == FORMAT_WITH_FLAGS {
            out.extend([flags, meta_bytes]);
        }
        let mut put = |number| out.put_u64_le(number);
        self.deadline.into_iter().for_each(|deadline| put(deadline.0));
        session.into_iter().flat_map(|id| [id.nonce, id.created.0]).for_each(&mut put);
        created.map(|created| created.0).into_iter().chain(on_end.ttl_ms()).for_each(put);
        out.extend_from_slice(payload);
    }

    /// Parses a record's header. Also returns the offset of the payload.
    #[inline]
    pub(super) fn parse(record: &[u8]) -> Option<(Self, usize)> {
        let (mut fixed, mut rest) = record.split_at_checked(HEADER_BYTES)?;
        let (format, version, modified) = (fixed.get_u8(), Version(fixed.get_u64_le()), LogTime(fixed.get_u64_le()));
        let modified =
            if format & ABSOLUTE_DATE == 0 { StoredDate::Relative(modified) } else { StoredDate::Absolute(modified) };
        let queue = Queue::from_bits(format >> FORMAT_BITS);
        let plain = Self { version, modified, deadline: None, queue, extras: Extras::default() };
        let (flags, meta_bytes) = match format & ((1 << FORMAT_BITS) - 1) {
            FORMAT => return Some((plain, HEADER_BYTES)),
            FORMAT_WITH_DEADLINE => (HAS_DEADLINE, 0),
            FORMAT_WITH_SESSION => (HAS_SESSION, 0),
            FORMAT_WITH_FLAGS => (rest.try_get_u8().ok()?, rest.try_get_u8().ok()?),
            _ => return None,
        };
        let mut field = |flag| if flags & flag == 0 { Some(None) } else { rest.try_get_u64_le().ok().map(Some) };
        let deadline = field(HAS_DEADLINE)?.map(LogTime);
        let session = field(HAS_SESSION)?.zip(field(HAS_SESSION)?.map(Version));
        let session = session.map(|(nonce, created)| SessionId { nonce, created });
        let created = field(HAS_CREATED)?.map(Version);
        let on_end = match flags & !(HAS_DEADLINE | HAS_SESSION | HAS_CREATED) {
            0 => OnEnd::Delete,
            KEPT_ON_END => OnEnd::Keep,
            EXPIRES_ON_END => OnEnd::Expire { ttl_ms: field(EXPIRES_ON_END)?? },
            _ => return None,
        };
        let header = Self { deadline, extras: Extras { session, on_end, created, meta_bytes }, ..plain };
        (rest.len() >= meta_bytes.into()).then_some((header, record.len() - rest.len()))
    }

    /// Returns the length of the metadata, which is the offset of the value in the payload.
    pub(super) const fn meta_bytes(&self) -> usize {
        self.extras.meta_bytes as usize
    }

    /// Returns the attributes of a record with this header and `payload`.
    #[inline]
    pub(super) fn attributes(&self, payload: &[u8]) -> Attributes {
        if self.extras == Extras::default() {
            return Attributes::default();
        }
        Attributes::new(self.extras.created, Bytes::copy_from_slice(&payload[..self.meta_bytes()]), self.extras.session)
    }

    /// Returns the row of a record in the tablet at `location`. The remaining TTL is computed from the log time `now`.
    pub(super) fn row(&self, location: Location, now: LogTime, mut payload: Bytes) -> KeyRow {
        let (modified, attributes) = (self.modified.at_offset(location.offset_micros), self.attributes(&payload));
        payload.advance(self.meta_bytes());
        KeyRow { version: self.version, modified, ttl_ms: self.ttl_ms(location, now), value: payload, attributes }
    }

    /// Returns the time from `now` to the deadline, in milliseconds. The result is at least 1.
    pub(super) fn ttl_ms(&self, location: Location, now: LogTime) -> Option<u64> {
        self.deadline.map(|deadline| location.group_time(deadline).0.saturating_sub(now.0).div_ceil(1_000).max(1))
    }
}

/// Copies a record to `out` with its timestamps shifted by `offset_micros`. A corrupt record is copied unchanged, so
/// that a later read of the copy reports the corruption.
pub(super) fn shift_record(record: &[u8], offset_micros: i64, out: &mut Vec<u8>) {
    out.clear();
    let Some((head, payload_at)) = ValueHeader::parse(record) else { return out.extend_from_slice(record) };
    let head = ValueHeader {
        modified: head.modified.shifted(offset_micros),
        deadline: head.deadline.map(|deadline| shifted(deadline, offset_micros)),
        ..head
    };
    head.put_record(&record[payload_at..], out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn records_without_new_fields_keep_their_formats() {
        let session = Some(SessionId { nonce: 7, created: Version(8) });
        for (format, deadline, session, fields) in
            [(1, None, None, &[][..]), (2, Some(LogTime(9)), None, &[9]), (3, None, session, &[7, 8])]
        {
            let (extras, mut record) = (Extras { session, ..Extras::default() }, Vec::new());
            ValueHeader {
                version: Version(5),
                modified: StoredDate::Relative(LogTime(6)),
                deadline,
                queue: Queue::default(),
                extras,
            }
            .put_record(b"v", &mut record);
            let numbers = [5_u64, 6].iter().chain(fields).flat_map(|number| number.to_le_bytes());
            assert_eq!(record, Vec::from_iter([format].into_iter().chain(numbers).chain(*b"v")));
        }
    }

    proptest! {
        #[test]
        fn record_round_trips_and_shifts_and_truncated_header_fails(
            [deadline, nonce, created]: [Option<u32>; 3], on_end in 0..3_usize, meta: Option<u8>, value: Vec<u8>,
            is_absolute: bool, queue: u8,
        ) {
            let extras = Extras {
                session: nonce.map(|nonce| SessionId { nonce: nonce.into(), created: Version(5) }),
                on_end: [OnEnd::Delete, OnEnd::Keep, OnEnd::Expire { ttl_ms: u64::MAX }][on_end],
                created: created.map(|created| Version(created.into())),
                meta_bytes: meta.unwrap_or(0),
            };
            let head = |offset| {
                let deadline = deadline.map(|deadline| LogTime(u64::from(deadline) + offset));
                let relative = StoredDate::Relative(LogTime(6 + offset));
                let modified = if is_absolute { StoredDate::Absolute(LogTime(6)) } else { relative };
                let queue = Queue::from_bits(queue);
                ValueHeader { version: Version(u64::MAX - 1), modified, deadline, queue, extras }
            };
            let payload = [&vec![7; extras.meta_bytes.into()][..], &value].concat();
            let (mut record, mut moved) = (Vec::new(), Vec::new());
            head(0).put_record(&payload, &mut record);
            shift_record(&record, 100, &mut moved);
            for (record, offset) in [(&record, 0), (&moved, 100)] {
                let (parsed, at) = ValueHeader::parse(record).unwrap();
                prop_assert_eq!((parsed, &record[at..]), (head(offset), &payload[..]));
            }
            for length in 0..record.len() - value.len() {
                prop_assert_eq!(ValueHeader::parse(&record[..length]), None);
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(format in 0..6_u8, rest: Vec<u8>) {
            let record = [&[format], &rest[..]].concat();
            if let Some((head, at)) = ValueHeader::parse(&record) {
                prop_assert!(at + head.meta_bytes() <= record.len());
            }
        }
    }
}
