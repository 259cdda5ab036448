//! Time types. The core never reads a clock: the current time is passed in with every input.
//!
//! There are three separate clocks:
//!
//! - [`Instant`] is the node's monotonic boot clock, which keeps running during suspend. Leases and timeouts use it.
//! - [`Wall`] is the node's wall clock. Key versions are derived from it, but safety never depends on it.
//! - [`LogTime`] is a replicated clock that advances only through log entries. TTL expiry uses it.

use std::time::Duration;

/// Nanoseconds on this node's boot clock. Values are not comparable across nodes or reboots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns this instant plus `span`, saturating.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Microseconds since the Unix epoch by this node's wall clock, which may be wrong by years.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Wall(pub u64);

/// The replicated clock of one group, in approximate microseconds since the Unix epoch. It advances by the leader's
/// elapsed time and never jumps, so it lags after an outage. The date of a write has this type too.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct LogTime(pub u64);

impl LogTime {
    /// Returns this time plus `micros`, saturating.
    #[must_use]
    pub const fn after_micros(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX` (584 years).
#[must_use]
pub fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// A reading of both of the node's clocks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Now {
    /// The boot clock.
    pub instant: Instant,
    /// The wall clock.
    pub wall: Wall,
}
