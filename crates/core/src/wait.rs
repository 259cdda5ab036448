//! Long polls: requests that wait for a key to change. Waiting writes nothing and is not replicated.
//!
//! ```text
//! client                                     leader's applier
//!   | Ask(key, until, no ticket, 0 s) ---------> | checks the key and enqueues the waiter atomically
//!   | <------------------ reply(not yet, ticket) |
//!   | Ask(key, until, ticket, 5 s) ------------> |
//!   |                                            | an entry changes the key
//!   | <----------------- reply(may hold, ticket) | wakes all readers, and the writer with the lowest ticket
//!   | ordinary read or write ------------------> |
//!   | Leave -----------------------------------> | the next writer may proceed
//! ```
//!
//! A [`Wakeup`] is only a hint. The result of a long poll always comes from an ordinary linearizable read or write,
//! even after a timeout. The client sends that request itself, so nothing is written for a client that has gone away.

use crate::command::{Condition, Idempotency};
use crate::ring::Key;
use crate::time::Instant;
use crate::types::Version;
use crate::{codec_enum, codec_struct};
use std::time::Duration;

/// The maximum time that a leader holds an [`Ask`] before it replies.
pub const MAX_POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that a key must reach to end a request's wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Until {
    /// A reader waits until the key differs from the version that it last saw.
    Differs {
        /// The version last seen, or `None` if the key was absent.
        seen: Option<Version>,
    },
    /// A writer waits until its condition holds and it is the first such writer in the queue.
    Holds {
        /// The write's condition.
        condition: Condition,
        /// The write's `Idempotency-Key`. If a write is already recorded under this idempotency key, the wait ends at
        /// once.
        idempotency: Option<Idempotency>,
    },
}

codec_enum!(Until { 1 => Differs { seen }, 2 => Holds { condition, idempotency } });

impl Until {
    /// Returns true if a key at version `current` ends the wait. `None` stands for an absent key.
    #[must_use]
    pub fn is_met(&self, current: Option<Version>) -> bool {
        match self {
            Self::Differs { seen } => *seen != current,
            Self::Holds { condition, .. } => condition.holds(current),
        }
    }

    /// Returns true if the waiter writes once its condition holds.
    pub const fn writes(&self) -> bool {
        matches!(self, Self::Holds { .. })
    }
}

/// One poll of a waiting read or write. The leader holds it until that read or write has a chance to succeed, or until
/// the poll times out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask {
    /// The waiter's ID, chosen at random by the client. All polls of one request use the same ID.
    pub waiter: u64,
    /// The key.
    pub key: Key,
    /// The state to wait for.
    pub until: Until,
    /// The waiter's position in the wait queue, copied from an earlier [`Wakeup`]. It stays valid across leader
    /// changes.
    pub ticket: Option<Version>,
    /// The time in milliseconds after which the leader replies in any case. It is capped at [`MAX_POLL_TIMEOUT`].
    pub patience_ms: u32,
}

codec_struct!(Ask { waiter, key, until, ticket, patience_ms });

/// The reply to an [`Ask`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wakeup {
    /// True if the client should send its read or write now, false if it should poll again.
    pub may_hold: bool,
    /// The waiter's position in the wait queue.
    pub ticket: Version,
}

codec_struct!(Wakeup { may_hold, ticket });

/// The client-side state of one long poll.
#[derive(Clone, Debug)]
pub struct LongPoll {
    waiter: u64,
    key: Key,
    deadline: Instant,
    ticket: Option<Version>,
}

impl LongPoll {
    /// Starts a long poll on `key` that ends at `deadline`. The `waiter` ID must be unique.
    #[must_use]
    pub const fn new(waiter: u64, key: Key, deadline: Instant) -> Self {
        Self { waiter, key, deadline, ticket: None }
    }

    /// Returns the waiter's ID.
    #[must_use]
    pub const fn waiter(&self) -> u64 {
        self.waiter
    }

    /// Returns the time until the deadline. A read or write that starts after the deadline ends the long poll, whatever
    /// its result.
    #[must_use]
    pub fn remaining(&self, now: Instant) -> Duration {
        self.deadline.since(now)
    }

    /// Returns the next poll, or `None` after the deadline. A writer's first poll has a zero timeout, so that the
    /// writer learns its ticket (its position in the wait queue) at once. With the ticket, it keeps that position if
    /// the leader fails.
    #[must_use]
    pub fn next_poll(&self, until: &Until, now: Instant) -> Option<Ask> {
        let left = Some(self.remaining(now)).filter(|left| !left.is_zero())?;
        let timeout = if until.writes() && self.ticket.is_none() { Duration::ZERO } else { left.min(MAX_POLL_TIMEOUT) };
        let patience_ms = timeout.as_micros().div_ceil(1_000) as u32;
        Some(Ask { waiter: self.waiter, key: self.key.clone(), until: until.clone(), ticket: self.ticket, patience_ms })
    }

    /// Handles a reply. Returns true if the read or write should be sent now.
    pub fn on_wakeup(&mut self, woken: Wakeup) -> bool {
        self.ticket.get_or_insert(woken.ticket);
        woken.may_hold
    }
}
