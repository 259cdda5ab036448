//! Divides a transaction into parts, each of which one group probably owns.
//!
//! No range reaches into a later part. An attempt would otherwise hold a key's range before it waits for the key, and
//! two such attempts would deadlock.

use super::{Coordinator, Participant, Routes, TxnFailure};
use crate::ring::Key;
use crate::txn::{INTENT_TIMEOUT, MAX_INTENT_TIMEOUT, MAX_RANGE_GROUPS, Part, Step, StepKind, Test};

impl Coordinator {
    /// Creates the parts from the client's routes. The last one decides.
    pub(super) fn plan_parts(&mut self, routes: &impl Routes) {
        let mut next = 0;
        while let Some(step) = self.whole.steps.get(next) {
            next += 1;
            let boundary = step.span().and_then(|span| routes.owner_end(&span.start).filter(|at| span.contains(at)));
            if let Some(at) = boundary.filter(|at| *at > step.key) {
                // The routes may be outdated, so only a group can refuse a range as too wide.
                _ = self.whole.divide_ranges(&at);
            }
        }
        let mut last_owner = None;
        for steps in self.whole.steps.chunk_by(|a, b| a.key == b.key) {
            let (owner, start) = (routes.owner(&steps[0].key), self.participants.last().map_or(0, |it| it.steps.end));
            let is_responsive = || routes.is_responsive(&steps[0].key);
            match self.participants.last_mut() {
                Some(last) if owner == last_owner => last.steps.end += steps.len(),
                Some(_) | None => self.participants.push(Participant::new(start..start + steps.len(), is_responsive())),
            }
            last_owner = owner;
        }
        // A transaction with one part leaves no intents.
        let parts = self.participants.iter().filter(|_| self.parts() > 1 || self.whole.has_ranges());
        let timeout = parts.map(|part| routes.intent_timeout(&self.whole.steps[part.steps.start].key)).max();
        self.intent_timeout = timeout.unwrap_or(INTENT_TIMEOUT).min(MAX_INTENT_TIMEOUT);
        self.complete_parts();
    }

    /// Divides the ranges and their part at a boundary that a group has reported. No call may be in flight.
    pub(super) fn divide(&mut self, boundary: &Key) -> Result<(), TxnFailure> {
        let first_keys = self.participants.iter().filter(|it| !it.steps.is_empty());
        let mut starts: Vec<Key> = first_keys.map(|it| self.whole.steps[it.steps.start].key.clone()).collect();
        starts.push(boundary.clone());
        self.whole.divide_ranges(boundary)?;
        self.participants.clear();
        for steps in self.whole.steps.chunk_by(|a, b| a.key == b.key) {
            let start = self.participants.last().map_or(0, |it| it.steps.end);
            match self.participants.last_mut() {
                Some(last) if !starts.contains(&steps[0].key) => last.steps.end += steps.len(),
                Some(_) | None => self.participants.push(Participant::new(start..start + steps.len(), true)),
            }
        }
        self.complete_parts();
        Ok(())
    }

    /// Joins the parts that a range connects, and lets the last part decide. With ranges, that part is empty.
    fn complete_parts(&mut self) {
        let steps = &self.whole.steps;
        self.participants.dedup_by(|next, part| {
            let mut spans = steps[part.steps.clone()].iter().filter_map(Step::span);
            let is_joined = spans.any(|span| span.contains(&steps[next.steps.start].key));
            if is_joined {
                part.steps.end = next.steps.end;
            }
            is_joined
        });
        let last = self.parts() - 1;
        self.participants[last].decides = true;
        if self.whole.has_ranges() {
            self.cut(last, self.whole.steps.len());
        }
    }

    /// Cuts a part in two before the step with the index `middle`.
    pub(super) fn cut(&mut self, at: usize, middle: usize) {
        let first = &mut self.participants[at];
        let second = Participant { steps: middle..first.steps.end, ..*first };
        (first.steps.end, first.decides) = (middle, false);
        self.participants.insert(at + 1, second);
    }

    /// Returns the index of the part that the `Commit` carries.
    pub(super) fn deciding(&self) -> usize {
        self.participants.iter().rposition(|it| it.decides).expect("one part decides")
    }

    pub(super) fn steps(&self, at: usize) -> &[Step] {
        &self.whole.steps[self.participants[at].steps.clone()]
    }

    pub(super) fn part(&self, at: usize) -> Part {
        Part { steps: self.steps(at).to_vec() }
    }

    /// Iterates over the distinct keys of a part.
    pub(super) fn step_keys(&self, at: usize) -> impl Iterator<Item = &Key> {
        self.steps(at).chunk_by(|a, b| a.key == b.key).map(|steps| &steps[0].key)
    }
}

impl Part {
    /// Replaces each range that reaches across `boundary` with its two pieces. Changes nothing if it fails.
    fn divide_ranges(&mut self, boundary: &Key) -> Result<(), TxnFailure> {
        let is_divided = |step: &Step| step.key < *boundary && step.span().is_some_and(|span| span.contains(boundary));
        let pieces = |index| self.steps.iter().filter(|step| step.index == index && step.span().is_some()).count();
        if self.steps.iter().any(|step| is_divided(step) && pieces(step.index) >= MAX_RANGE_GROUPS) {
            return Err(TxnFailure::RangesTooLarge);
        }
        let mut rests = Vec::new();
        for step in self.steps.iter_mut().filter(|step| is_divided(step)) {
            rests.push(Step { key: boundary.clone(), ..step.clone() });
            if let StepKind::If { test: Test::Range { end, .. } } = &mut step.kind {
                *end = boundary.clone();
            }
        }
        let at = self.steps.partition_point(|step| step.key.ring_cmp(boundary).is_le());
        self.steps.splice(at..at, rests);
        Ok(())
    }
}
