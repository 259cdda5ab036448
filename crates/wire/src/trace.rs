//! Requests that somebody follows: what a request tells of itself, and where a node spent its time.
//!
//! A traced request is an ordinary one inside [`ClientBody::Traced`], and its reply, if times were asked for, one inside
//! [`ReplyBody::Timed`]. Both belong to wire version [`SINCE`]: whoever speaks an earlier one is asked without them.

use crate::reply::ReplyBody;
use crate::request::ClientBody;
use bytes::{Bytes, BytesMut};
use scatter_core::codec::{Decode, DecodeError, Encode};
use scatter_core::codec_struct;
use std::fmt;
use std::time::Duration;

/// The wire version that has traced requests.
pub const SINCE: u16 = 2;

/// The most bytes of a [`TraceId`].
pub const MAX_ID_BYTES: usize = 128;

/// The tags of [`ClientBody::Traced`] and [`ReplyBody::Timed`], which never lie within another one of theirs.
const TRACED: u8 = 6;
const TIMED: u8 = 7;

/// The id under which logs, spans and replies name a request: 1 to [`MAX_ID_BYTES`] visible characters of ASCII, so that it can stand in
/// any of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceId(Bytes);

impl TraceId {
    /// Checks length and characters.
    #[must_use]
    pub fn new(id: Bytes) -> Option<Self> {
        ((1..=MAX_ID_BYTES).contains(&id.len()) && id.iter().all(u8::is_ascii_graphic)).then_some(Self(id))
    }

    /// The id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        // It is ASCII by construction.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Encode for TraceId {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl Decode for TraceId {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Self::new(Bytes::decode(from)?)
            .ok_or(DecodeError::Invalid("a request's id that is too long or no visible ASCII"))
    }
}

/// The span, in the sense of OpenTelemetry, in which a request was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpanContext {
    /// The id of the trace.
    pub trace: u128,
    /// The id of the span.
    pub span: u64,
}

codec_struct!(SpanContext { trace, span });

/// What a traced request tells of itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trace {
    /// Its id, the same on every attempt.
    pub id: TraceId,
    /// The span that spans of it belong under; `None` if there are to be none.
    pub span: Option<SpanContext>,
    /// Whether the reply is to tell where the time went.
    pub times: bool,
}

codec_struct!(Trace { id, span, times });

/// A traced request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Traced {
    /// What it tells of itself.
    pub trace: Trace,
    /// What is asked. Never traced in turn.
    pub body: ClientBody,
}

impl Encode for Box<Traced> {
    fn encode(&self, out: &mut BytesMut) {
        self.trace.encode(out);
        self.body.encode(out);
    }
}

impl Decode for Box<Traced> {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let trace = Trace::decode(from)?;
        refuse(TRACED, from)?;
        Ok(Self::new(Traced { trace, body: ClientBody::decode(from)? }))
    }
}

/// Where a node spent its time on a request, step after step. What did not happen took none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Times {
    /// Until the request was handed to the protocol: for writes, until the log could take more.
    pub queue: Duration,
    /// Until the node's own disk had the entry; none if a majority of others was faster.
    pub sync: Duration,
    /// Until a majority had it, or for reads until one had confirmed who leads.
    pub agree: Duration,
    /// Until it was applied, or the value read, and the answer given.
    pub apply: Duration,
}

impl Times {
    /// All of them.
    #[must_use]
    pub fn total(&self) -> Duration {
        self.queue + self.sync + self.agree + self.apply
    }

    /// Each step with its name, in order.
    #[must_use]
    pub const fn steps(&self) -> [(&'static str, Duration); 4] {
        [("queue", self.queue), ("sync", self.sync), ("agree", self.agree), ("apply", self.apply)]
    }
}

/// Microseconds, each in a `u32`: an hour and more.
impl Encode for Times {
    fn encode(&self, out: &mut BytesMut) {
        for (_, took) in self.steps() {
            u32::try_from(took.as_micros()).unwrap_or(u32::MAX).encode(out);
        }
    }
}

impl Decode for Times {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let mut next = || u32::decode(from).map(|micros| Duration::from_micros(micros.into()));
        Ok(Self { queue: next()?, sync: next()?, agree: next()?, apply: next()? })
    }
}

/// A reply with the node's times.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timed {
    /// Where the time went.
    pub times: Times,
    /// The reply. Never timed in turn.
    pub body: ReplyBody,
}

impl Encode for Box<Timed> {
    fn encode(&self, out: &mut BytesMut) {
        self.times.encode(out);
        self.body.encode(out);
    }
}

impl Decode for Box<Timed> {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let times = Times::decode(from)?;
        refuse(TIMED, from)?;
        Ok(Self::new(Timed { times, body: ReplyBody::decode(from)? }))
    }
}

/// Refuses what is wrapped twice: whoever nests it deeper and deeper would have the reader run out of stack.
fn refuse(tag: u8, from: &Bytes) -> Result<(), DecodeError> {
    if from.first() == Some(&tag) { Err(DecodeError::Invalid("a traced message within another")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_short_and_visible() {
        for id in ["a", "4bf92f3577b34da6a3ce929d0e0e4736", "Root=1-67891233-abc;\"\\"] {
            assert_eq!(TraceId::new(id.into()).expect(id).as_str(), id);
        }
        assert!(TraceId::new("x".repeat(MAX_ID_BYTES).into()).is_some());
        for id in [String::new(), "a b".into(), "a\n".into(), "é".into(), "x".repeat(MAX_ID_BYTES + 1)] {
            assert_eq!(TraceId::new(id.clone().into()), None, "{id:?}");
        }
    }

    #[test]
    fn nothing_is_wrapped_twice() {
        let trace = Trace { id: TraceId::new("a".into()).expect("an id"), span: None, times: true };
        let once =
            ClientBody::Traced { request: Box::new(Traced { trace: trace.clone(), body: ClientBody::Describe }) };
        assert_eq!(ClientBody::from_all(once.to_bytes()).as_ref(), Ok(&once));
        let twice = ClientBody::Traced { request: Box::new(Traced { trace, body: once }) };
        assert!(matches!(ClientBody::from_all(twice.to_bytes()), Err(DecodeError::Invalid(_))));
        let body = ReplyBody::Administered { json: "{}".into() };
        let once = ReplyBody::Timed { reply: Box::new(Timed { times: Times::default(), body }) };
        assert_eq!(ReplyBody::from_all(once.to_bytes()).as_ref(), Ok(&once));
        let twice = ReplyBody::Timed { reply: Box::new(Timed { times: Times::default(), body: once }) };
        assert!(matches!(ReplyBody::from_all(twice.to_bytes()), Err(DecodeError::Invalid(_))));
    }
}
