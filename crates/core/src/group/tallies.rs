//! A replica's running counts of the prefixes that clients measure. They exist only in memory.
//!
//! A tally follows every write from its creation, so one count of a pinned view makes it exact at all later slots. A
//! split divides it into two estimates whose sum stays exact, and a range transfer drops it.

use super::GroupState;
use super::count::half;
use crate::ops::transitions::RangeChange;
use crate::planted::{Bug, OrBug};
use crate::ring::KeyRange;
use crate::time::{Instant, LogTime};
use crate::types::GroupId;
use crate::usage::{Estimate, Prefix, Totals};
use std::collections::BTreeMap;

/// A split within this time of an earlier one keeps that origin, because the earlier sibling may still be counting.
const ORIGIN_MICROS: u64 = 60_000_000;

/// The budget to which a tally and its count are charged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UsageClass {
    /// The prefixes that servers measure for quotas.
    Quota,
    /// The prefixes that users ask about.
    Report,
}

impl UsageClass {
    /// Both classes, in discriminant order.
    pub const ALL: [Self; 2] = [Self::Quota, Self::Report];
}

/// The share of one prefix in a replica's range.
#[derive(Clone, Default, Debug)]
pub(crate) struct Tally {
    /// The share that a split has assigned, or zero, plus the effect of all later writes.
    pub(crate) running: Totals,
    /// The true share minus `running`, once it is known.
    pub(crate) correction: Option<Totals>,
    /// The child and the time of the split that has divided an exact share.
    origin: Option<(GroupId, LogTime)>,
    /// The ID of the queued or running count.
    pub(crate) count: Option<u64>,
    pub(crate) asked_at: Instant,
    /// When a client was last told to prepare the other voters.
    pub(crate) standby_at: Option<Instant>,
}

impl Tally {
    pub(crate) fn exact(&self) -> Option<Totals> {
        self.correction.map(|correction| self.running.plus(correction))
    }

    pub(crate) fn estimate(&self) -> Option<Estimate> {
        self.origin.map(|(origin, _)| Estimate { origin: Some(origin), totals: self.running })
    }

    /// Gives half of the share to `child`. The result depends only on the log, so all replicas agree on it.
    fn divide(&mut self, child: &GroupState) -> Self {
        let is_recent = self.origin.is_some_and(|(_, at)| child.log_time < at.after_micros(ORIGIN_MICROS));
        if let Some(exact) = self.exact().filter(|_| !is_recent) {
            (self.running, self.origin) = (exact, Some((child.group, child.log_time)));
        }
        (self.correction, self.count, self.standby_at) = (None, None, None);
        let given = Totals { keys: half(self.running.keys), bytes: half(self.running.bytes) };
        self.running = self.running.minus(given).or_bug(Bug::SplitDoublesTally, || self.running);
        Self { running: given, ..self.clone() }
    }
}

/// All tallies of one replica.
#[derive(Default, Debug)]
pub(crate) struct Tallies {
    by_class: [BTreeMap<Prefix, Tally>; 2],
    /// An upper bound on the slashes of each prefix.
    slashes: usize,
}

impl Tallies {
    pub(crate) fn of(&self, class: UsageClass) -> &BTreeMap<Prefix, Tally> {
        &self.by_class[class as usize]
    }

    pub(crate) fn get_mut(&mut self, class: UsageClass, prefix: &Prefix) -> Option<&mut Tally> {
        self.by_class[class as usize].get_mut(prefix)
    }

    pub(crate) fn insert(&mut self, class: UsageClass, prefix: Prefix, tally: Tally) {
        self.slashes = self.slashes.max(prefix.slashes());
        self.by_class[class as usize].insert(prefix, tally);
    }

    pub(crate) fn remove(&mut self, class: UsageClass, prefix: &Prefix) -> Option<Tally> {
        self.by_class[class as usize].remove(prefix)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_class.iter().all(BTreeMap::is_empty)
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(UsageClass, &Prefix, &mut Tally) -> bool) {
        for class in UsageClass::ALL {
            self.by_class[class as usize].retain(|prefix, tally| keeps(class, prefix, tally));
        }
        if self.is_empty() {
            self.slashes = 0;
        }
    }

    /// Adds `change` to the tally of each prefix of `key`.
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], change: Totals) {
        for (at, _) in key.iter().enumerate().filter(|(_, byte)| **byte == b'/').take(self.slashes) {
            for tally in self.by_class.iter_mut().filter_map(|tallies| tallies.get_mut(&key[..=at])) {
                tally.running = tally.running.plus(change);
            }
        }
    }

    /// Follows a range change that has left the group with `range`. Returns the tallies of a new child.
    pub(super) fn reshape(&mut self, change: &RangeChange, range: &KeyRange) -> Self {
        let mut inherited = Self::default();
        match change {
            RangeChange::Split(child) => self.retain(|class, prefix, tally| {
                let span = prefix.span();
                let stays = span.overlaps(range);
                if span.overlaps(&child.range) {
                    let given = if stays { tally.divide(child) } else { Tally { count: None, ..tally.clone() } };
                    inherited.insert(class, prefix.clone(), given);
                }
                stays
            }),
            RangeChange::Recovered(_) => *self = Self::default(),
            RangeChange::Gained { transfer, .. } => self.retain(|_, prefix, _| {
                (!prefix.span().overlaps(&transfer.moving)).or_bug(Bug::TallyIgnoresGainedRange, || true)
            }),
            RangeChange::Lost { moving, .. } => self.retain(|_, prefix, _| !prefix.span().overlaps(moving)),
        }
        inherited
    }
}
