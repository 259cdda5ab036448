//! Limits a cut to a range and to one user.

use super::{CutAction, MAX_CUT_TRANSACTIONS};
use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::ring::{KeyRange, Position};
use crate::scan::Scan;
use crate::watch::is_before;
use bytes::{Bytes, BytesMut};
use std::time::Duration;

/// The maximum number of range cuts for which a node keeps views. They do not count towards [`super::MAX_CUTS`].
pub const MAX_RANGE_CUTS: usize = 64;

/// The maximum number of a node's range cuts that have the same [account](CutScope::account).
pub const MAX_ACCOUNT_CUTS: usize = 8;

/// The longest pause of writes that a range cut may request.
pub const MAX_RANGE_HOLD: Duration = Duration::from_secs(1);

/// The longest time for which a range cut is kept without a renewal.
pub const MAX_RANGE_TTL: Duration = Duration::from_secs(3600);

/// The default TTL of a range cut.
pub const RANGE_TTL: Duration = Duration::from_secs(300);

/// The time after which the reader of a range cut renews it.
pub const RANGE_RENEWAL: Duration = Duration::from_secs(60);

/// The tag of [`CutAction::InRange`].
pub(super) const IN_RANGE_TAG: u8 = 17;

/// The reader and the keys of a *range cut*. Every command and every request for a page repeats the scope, so a node
/// can authorize it without any state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutScope {
    /// Identifies the users that share one set of limits. It is the first field, so that a leader can read it cheaply.
    pub account: u64,
    /// Identifies the user. Each user has its own space of cut IDs, and backups have another.
    pub user: u64,
    /// The keys, in ascending order.
    pub scan: Scan,
}

codec_struct!(CutScope { account, user, scan });

impl CutScope {
    /// Returns true if `at` lies between the range's bounds.
    #[must_use]
    pub fn spans(&self, at: &Position) -> bool {
        let (from, to) = self.scan.span();
        from <= *at && is_before(at, to.as_ref())
    }

    /// Returns the non-empty spans of the range that lie in `served`.
    #[must_use]
    pub fn spans_in(&self, served: &KeyRange) -> Vec<(Position, Option<Position>)> {
        let spans = served.spans().into_iter().map(|span| self.scan.within(span));
        spans.filter(|(from, to)| is_before(from, to.as_ref())).collect()
    }

    /// Returns true if each position of the range is in exactly one of `ranges`.
    pub fn is_covered_by<'a>(&self, ranges: impl IntoIterator<Item = &'a KeyRange>) -> bool {
        let mut spans = Vec::from_iter(ranges.into_iter().flat_map(|range| self.spans_in(range)));
        spans.sort();
        let (start, end) = self.scan.span();
        let reached = spans.into_iter().try_fold(Some(start), |at, (from, to)| (at == Some(from)).then_some(to));
        self.scan.is_empty() || reached == Some(end)
    }

    /// Returns true if a range cut may take `step`.
    pub(super) fn allows(&self, step: &CutAction) -> bool {
        let fits = |millis: u32, limit: Duration| u128::from(millis) <= limit.as_millis();
        !self.scan.is_reverse()
            && match step {
                CutAction::Probe { .. } | CutAction::Free { .. } => true,
                CutAction::Hold { hold_ms, .. } => fits(*hold_ms, MAX_RANGE_HOLD),
                CutAction::Pin { decisions, ttl_ms, .. } => {
                    decisions.len() <= MAX_CUT_TRANSACTIONS && fits(*ttl_ms, MAX_RANGE_TTL)
                }
                CutAction::PinAlone { ttl_ms, .. } | CutAction::Renew { ttl_ms, .. } => fits(*ttl_ms, MAX_RANGE_TTL),
                _ => false,
            }
    }
}

/// The action inside a [`CutAction::InRange`]. It is never another `InRange`, so decoding has a bounded depth.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeStep(Box<CutAction>);

impl Encode for RangeStep {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl Decode for RangeStep {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        if from.first() == Some(&IN_RANGE_TAG) {
            return Err(DecodeError::Invalid("a range cut inside another"));
        }
        Ok(Self(Box::new(CutAction::decode(from)?)))
    }
}

impl CutAction {
    /// Returns this action as a step of a range cut, or unchanged without a `scope`.
    #[must_use]
    pub fn within(self, scope: Option<&CutScope>) -> Self {
        match scope {
            Some(scope) => Self::InRange { scope: scope.clone(), step: RangeStep(Box::new(self)) },
            None => self,
        }
    }

    /// Returns the scope if the action belongs to a range cut.
    #[must_use]
    pub const fn scope(&self) -> Option<&CutScope> {
        if let Self::InRange { scope, .. } = self { Some(scope) } else { None }
    }

    /// Returns the action without its scope.
    #[must_use]
    pub fn step(&self) -> &Self {
        if let Self::InRange { step, .. } = self { &step.0 } else { self }
    }
}
