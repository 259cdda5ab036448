//! The share of a transaction that one request carries to one group.

use super::transaction::check_ranges;
use super::{
    Action, Branch, Contents, MAX_ADDS, MAX_RANGES, MAX_STEPS, MAX_TRANSACTION_BYTES, Span, Test, Transaction,
};
use crate::attributes::MAX_META_BYTES;
use crate::ring::Key;
use crate::{codec_enum, codec_struct};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A condition or an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StepKind {
    /// A condition.
    If {
        /// The condition.
        test: Test,
    },
    /// An operation.
    Do {
        /// The operation's branch.
        branch: Branch,
        /// The operation.
        action: Action,
    },
}

codec_enum!(StepKind { 1 => If { test }, 2 => Do { branch, action } });

/// One condition or operation, with its place in the transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The key.
    pub key: Key,
    /// The index within the conditions, or within the operation's branch.
    pub index: u16,
    /// The condition or operation.
    pub kind: StepKind,
}

codec_struct!(Step { key, index, kind });

impl Step {
    /// Returns the operation, or `None` for a condition.
    #[must_use]
    pub const fn action(&self) -> Option<&Action> {
        if let StepKind::Do { action, .. } = &self.kind { Some(action) } else { None }
    }

    /// Returns the span and the expected contents of a range condition.
    #[must_use]
    pub fn range(&self) -> Option<(Span, Contents)> {
        if let StepKind::If { test } = &self.kind { test.range(&self.key) } else { None }
    }

    /// Returns the span of a range condition.
    #[must_use]
    pub fn span(&self) -> Option<Span> {
        self.range().map(|(span, _)| span)
    }

    /// Returns the metadata that the step tests or writes.
    #[must_use]
    pub const fn meta(&self) -> Option<&Bytes> {
        match &self.kind {
            StepKind::If { test } => test.meta(),
            StepKind::Do { action, .. } => action.meta(),
        }
    }

    /// Returns the size of the step's key, value and metadata.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = match &self.kind {
            StepKind::If { test } => test.value_bytes(),
            StepKind::Do { action, .. } => action.value_bytes(),
        };
        self.key.bytes().len() + value
    }
}

/// The steps of some of a transaction's keys, sorted by ring position. All steps of a key are in the same part.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Part {
    /// The steps.
    pub steps: Vec<Step>,
}

codec_struct!(Part { steps });

impl Part {
    /// Returns all steps of a valid transaction.
    #[must_use]
    pub fn whole(transaction: Transaction) -> Self {
        let mut steps = Vec::with_capacity(transaction.steps());
        for (index, (key, test)) in (0..).zip(transaction.conditions) {
            steps.push(Step { key, index, kind: StepKind::If { test } });
        }
        for (branch, operations) in [(Branch::Then, transaction.then), (Branch::Else, transaction.otherwise)] {
            for (index, (key, action)) in (0..).zip(operations) {
                steps.push(Step { key, index, kind: StepKind::Do { branch, action } });
            }
        }
        steps.sort_by(|a, b| a.key.ring_cmp(&b.key));
        Self { steps }
    }

    /// Iterates over the keys in ring order, each with its steps.
    pub fn by_key(&self) -> impl Iterator<Item = KeySteps<'_>> {
        self.steps.chunk_by(|a, b| a.key == b.key).map(KeySteps)
    }

    /// Iterates over the distinct keys in ring order.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.by_key().map(KeySteps::key)
    }

    /// Iterates over the operations of both branches.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.steps.iter().filter_map(Step::action)
    }

    /// Returns true if the part has a range condition.
    #[must_use]
    pub fn has_ranges(&self) -> bool {
        self.steps.iter().any(|step| matches!(step.kind, StepKind::If { test: Test::Range { .. } }))
    }

    /// Returns the disjoint spans that the range conditions cover, in ring order. Each begins at a key of the part.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = self.steps.iter().filter_map(Step::span).filter(|it| it.start < it.end).collect();
        spans.dedup_by(|next, span| {
            let overlaps = span.contains(&next.start);
            if overlaps && next.end > span.end {
                span.end = next.end.clone();
            }
            overlaps
        });
        spans
    }

    /// Returns true if the part is sorted, respects the limits of a transaction, and writes no key twice in a branch.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let writes_once = |key: KeySteps<'_>| [Branch::Then, Branch::Else].iter().all(|it| key.writes(*it).count() < 2);
        self.steps.len() <= MAX_STEPS
            && self.steps.iter().map(Step::bytes).sum::<usize>() <= MAX_TRANSACTION_BYTES
            && self.actions().filter(|action| matches!(action, Action::Add { .. })).count() <= MAX_ADDS
            && self.steps.iter().filter_map(Step::meta).all(|meta| meta.len() <= MAX_META_BYTES)
            && self.steps.is_sorted_by(|a, b| a.key.ring_cmp(&b.key).is_le())
            && self.by_key().all(writes_once)
            && self.has_valid_ranges()
    }

    /// The pieces of a divided range count as one range.
    fn has_valid_ranges(&self) -> bool {
        let ranges = || self.steps.iter().filter_map(|step| Some((step.index, step.range()?)));
        let distinct: BTreeMap<u16, (Span, Contents)> = ranges().collect();
        ranges().all(|(index, (span, contents))| span.is_valid() && distinct[&index].1 == contents)
            && ranges().count() <= 2 * MAX_RANGES
            && check_ranges(distinct.into_values()).is_ok()
    }
}

/// The steps of one key. There is at least one.
#[derive(Clone, Copy, Debug)]
pub struct KeySteps<'a>(&'a [Step]);

impl<'a> KeySteps<'a> {
    /// Returns the key.
    #[must_use]
    pub fn key(self) -> &'a Key {
        &self.0[0].key
    }

    /// Returns true if either branch writes the key, so that it needs an exclusive lock.
    #[must_use]
    pub fn is_exclusive(self) -> bool {
        self.0.iter().filter_map(Step::action).any(Action::writes)
    }

    /// Returns the operation that writes the key in `branch`.
    #[must_use]
    pub fn write(self, branch: Branch) -> Option<&'a Action> {
        self.writes(branch).next()
    }

    fn writes(self, wanted: Branch) -> impl Iterator<Item = &'a Action> {
        self.0.iter().filter_map(move |step| match &step.kind {
            StepKind::Do { branch, action } if *branch == wanted && action.writes() => Some(action),
            StepKind::Do { .. } | StepKind::If { .. } => None,
        })
    }
}
