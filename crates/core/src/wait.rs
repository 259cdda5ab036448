//! Requests that wait for a key. Waiting never writes, and nothing of it is replicated.
//!
//! ```text
//! client                                     leader's apply stage
//!   | Ask(key, until, no ticket, 0 s) ---------> | looks at the key and gives a place, in one step
//!   | <------------------ Woken(not yet, ticket) |
//!   | Ask(key, until, ticket, 5 s) ------------> |
//!   |                                            | an entry changes the key
//!   | <----------------- Woken(may hold, ticket) | all readers; of the writers the lowest ticket alone
//!   | the read or write itself, as any other     |
//!   | Leave -----------------------------------> | the next writer may go
//! ```
//!
//! [`Woken`] is a hint, whoever gives it. The answer to a request is always that of an ordinary linearizable read or write, also
//! when the time is over, and only a client that is still there makes one.

mod lines;

pub use lines::{MAX_WAITERS, Unwaited, Waits};

use crate::command::{Condition, Idempotency};
use crate::ring::Key;
use crate::time::Instant;
use crate::types::Version;
use crate::{codec_enum, codec_struct};
use std::time::Duration;

/// The longest that a leader keeps an [`Ask`] unanswered.
pub const LONGEST_ASK: Duration = Duration::from_secs(5);

/// The state of a key that a request waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Until {
    /// A reader's: the key is not as it was seen.
    Differs {
        /// Its version then; `None` if it was not there.
        seen: Option<Version>,
    },
    /// A writer's: the condition holds, and no writer for whom the same is true came earlier.
    Holds {
        /// The write's condition.
        condition: Condition,
        /// The write's `Idempotency-Key`. If a write is recorded under it there is nothing to wait for.
        idempotency: Option<Idempotency>,
    },
}

codec_enum!(Until { 1 => Differs { seen }, 2 => Holds { condition, idempotency } });

impl Until {
    /// Whether a key of this version, or one that is not there, is what is waited for.
    #[must_use]
    pub fn is_met(&self, current: Option<Version>) -> bool {
        match self {
            Self::Differs { seen } => *seen != current,
            Self::Holds { condition, .. } => condition.holds(current),
        }
    }

    const fn writes(&self) -> bool {
        matches!(self, Self::Holds { .. })
    }
}

/// Asks the leader to say when a request may be made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask {
    /// Drawn by the client; the same in all asks of one request.
    pub waiter: u64,
    /// The key.
    pub key: Key,
    /// The state waited for.
    pub until: Until,
    /// Its place in the line, from an earlier [`Woken`] of any leader.
    pub ticket: Option<Version>,
    /// After how long the leader answers at the latest; [`LONGEST_ASK`] at most.
    pub patience_ms: u32,
}

codec_struct!(Ask { waiter, key, until, ticket, patience_ms });

/// The answer to an [`Ask`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Woken {
    /// The request is worth making; else it is to ask again.
    pub may_hold: bool,
    /// Its place in the line.
    pub ticket: Version,
}

codec_struct!(Woken { may_hold, ticket });

/// A client's side of one request that waits.
#[derive(Clone, Debug)]
pub struct Waiting {
    waiter: u64,
    key: Key,
    ends: Instant,
    ticket: Option<Version>,
}

impl Waiting {
    /// A request that waits for `key` until `ends`, under a number that nobody else has.
    #[must_use]
    pub const fn new(waiter: u64, key: Key, ends: Instant) -> Self {
        Self { waiter, key, ends, ticket: None }
    }

    /// The request's number.
    #[must_use]
    pub const fn waiter(&self) -> u64 {
        self.waiter
    }

    /// The time that is left. A read or write begun when there is none has the last word.
    #[must_use]
    pub fn left(&self, now: Instant) -> Duration {
        self.ends.since(now)
    }

    /// The next ask; `None` once the time is over. A writer's first one is answered at once: its ticket must not go down with a leader.
    #[must_use]
    pub fn ask(&self, until: &Until, now: Instant) -> Option<Ask> {
        let left = Some(self.left(now)).filter(|left| !left.is_zero())?;
        let patience = if until.writes() && self.ticket.is_none() { Duration::ZERO } else { left.min(LONGEST_ASK) };
        let patience_ms = patience.as_micros().div_ceil(1_000) as u32;
        Some(Ask { waiter: self.waiter, key: self.key.clone(), until: until.clone(), ticket: self.ticket, patience_ms })
    }

    /// Takes an answer in. Whether the request is to be made now.
    pub fn hear(&mut self, woken: Woken) -> bool {
        self.ticket.get_or_insert(woken.ticket);
        woken.may_hold
    }
}
