//! The search for a linearization of the operations on one component, which is a set of keys connected by batch writes.
//!
//! The search *places* operations in the linearization one at a time. It runs depth-first over pairs of (placed
//! operations, key states) and visits each pair once. Three rules prune the search:
//! - A read-only operation that matches the current state is placed immediately. Placing it later cannot help any other
//!   operation.
//! - Changes with a known version are placed in version order, after all operations that observed the previous version.
//! - Unobserved changes are tried last, and only where they unblock another operation.

use super::model::{Cell, State, Step};
use super::{Facts, Violation};
use crate::history::{Change, End, KeyIndex, Operation, Request, Response, Time, VersionNumber};
use std::collections::HashSet;
use std::fmt::Write;
use xxhash_rust::xxh3::xxh3_128;

/// An operation, preprocessed for the search.
struct Candidate {
    /// The operation's index in the whole history, for reports.
    source: usize,
    invoked: Time,
    returned: Time,
    step: Step,
    /// The known (key, version) pairs that the operation produces, ascending within a key.
    makes: Vec<(KeyIndex, VersionNumber)>,
    /// The (key, version) that the operation observes without producing it.
    sees: Option<(KeyIndex, VersionNumber)>,
    /// True if the operation was answered and must therefore appear in the linearization.
    required: bool,
}

/// A known version of a key.
struct KnownVersion {
    version: VersionNumber,
    by: usize,
    /// The number of operations that observed this version and are not yet in the linearization.
    observers: usize,
}

/// One frame of the search stack.
struct Frame {
    choices: Vec<(usize, State)>,
    next: usize,
    placed: usize,
}

struct Search {
    candidates: Vec<Candidate>,
    /// The known versions of each key, ascending.
    made: Vec<Vec<KnownVersion>>,
    /// For each key, how many of its known versions the linearization has produced so far.
    cursor: Vec<usize>,
    placed: Vec<bool>,
    /// The operations that must appear in the linearization, sorted by invocation time. Those before index `head` are
    /// already in it.
    required: Vec<usize>,
    head: usize,
    /// The operations with an unknown outcome, which may be left out.
    optional: Vec<usize>,
    remaining: usize,
    /// An order-independent digest of the set of operations linearized so far.
    digest: u128,
    visited: HashSet<u128>,
}

/// Searches for a linearization of the operations on `keys`.
pub(super) fn check(history: &[Operation], keys: &[KeyIndex], facts: &Facts, limit: usize) -> Result<(), Violation> {
    let mut search = Search::new(history, keys, facts);
    let mut best = (usize::MAX, vec![Cell::default(); keys.len()]);
    match search.run(keys.len(), limit, &mut best) {
        Some(true) => Ok(()),
        Some(false) => Err(Violation::NoOrder {
            keys: keys.to_vec(),
            done: search.candidates.len() - best.0,
            stuck: search.describe(history, keys, &best.1),
        }),
        None => Err(Violation::GivenUp { keys: keys.to_vec(), limit, stuck: search.describe(history, keys, &best.1) }),
    }
}

impl Search {
    fn new(history: &[Operation], keys: &[KeyIndex], facts: &Facts) -> Self {
        let local = |key: KeyIndex| keys.binary_search(&key).ok().map(|index| index as KeyIndex);
        let mut candidates: Vec<Candidate> = history
            .iter()
            .enumerate()
            .filter(|(_, operation)| operation.request.keys().first().is_some_and(|key| local(*key).is_some()))
            .filter_map(|(source, operation)| prepare(source, operation, &local, facts))
            .collect();
        candidates.sort_by_key(|candidate| (candidate.invoked, candidate.source));
        let mut made: Vec<Vec<KnownVersion>> = keys.iter().map(|_| Vec::new()).collect();
        for (by, candidate) in candidates.iter().enumerate() {
            for (key, version) in &candidate.makes {
                made[*key as usize].push(KnownVersion { version: *version, by, observers: 0 });
            }
        }
        for versions in &mut made {
            versions.sort_by_key(|made| made.version);
        }
        let (required, optional) = (0..candidates.len()).partition::<Vec<_>, _>(|index| candidates[*index].required);
        let mut search = Self {
            placed: vec![false; candidates.len()],
            remaining: required.len(),
            required,
            head: 0,
            optional,
            cursor: vec![0; keys.len()],
            candidates,
            made,
            digest: 0,
            visited: HashSet::new(),
        };
        for index in 0..search.candidates.len() {
            search.watch(index, true);
        }
        search
    }

    /// Updates the number of not yet linearized operations that observed the same version as operation `index`.
    /// Increments it if `waiting` is true, and otherwise decrements it.
    fn watch(&mut self, index: usize, waiting: bool) {
        if let Some((key, version)) = self.candidates[index].sees {
            let versions = &mut self.made[key as usize];
            if let Ok(at) = versions.binary_search_by_key(&version, |made| made.version) {
                versions[at].observers = if waiting { versions[at].observers + 1 } else { versions[at].observers - 1 };
            }
        }
    }

    /// Returns whether a linearization exists, or `None` if the search gave up after visiting more than `limit` states.
    fn run(&mut self, keys: usize, limit: usize, best: &mut (usize, State)) -> Option<bool> {
        let mut state = vec![Cell::default(); keys];
        let mut stack: Vec<Frame> = Vec::new();
        loop {
            if self.remaining == 0 {
                return Some(true);
            }
            if self.visited.len() > limit {
                return None;
            }
            if self.remaining < best.0 {
                *best = (self.remaining, state.clone());
            }
            stack.push(Frame { choices: self.choices(&state), next: 0, placed: usize::MAX });
            state = loop {
                let Some(frame) = stack.last_mut() else { return Some(false) };
                if frame.placed != usize::MAX {
                    let placed = std::mem::replace(&mut frame.placed, usize::MAX);
                    self.place(placed, false);
                }
                let Some((index, next)) = frame.choices.get(frame.next).cloned() else {
                    stack.pop();
                    continue;
                };
                frame.next += 1;
                frame.placed = index;
                self.place(index, true);
                if self.visited.insert(self.digest ^ digest_of(&next)) {
                    break next;
                }
            };
        }
    }

    /// Appends operation `index` to the linearization if `on` is true, and otherwise removes it again.
    fn place(&mut self, index: usize, on: bool) {
        self.placed[index] = on;
        self.digest ^= xxh3_128(&(index as u64).to_le_bytes());
        self.watch(index, !on);
        let candidate = &self.candidates[index];
        if candidate.required {
            self.remaining = if on { self.remaining - 1 } else { self.remaining + 1 };
            let at = self.required.partition_point(|other| *other < index);
            self.head = if on { self.head } else { self.head.min(at) };
            while on && self.required.get(self.head).is_some_and(|next| self.placed[*next]) {
                self.head += 1;
            }
        }
        for (key, _) in &candidate.makes {
            let cursor = &mut self.cursor[*key as usize];
            *cursor = if on { *cursor + 1 } else { *cursor - 1 };
        }
    }

    /// Returns the operations that can be placed next without violating real-time order. An operation qualifies if it
    /// was invoked before the earliest response among the unplaced operations.
    fn open(&self) -> Vec<usize> {
        let mut earliest = Time::MAX;
        let mut open = Vec::new();
        for index in &self.required[self.head..] {
            let candidate = &self.candidates[*index];
            if candidate.invoked >= earliest {
                break;
            }
            if !self.placed[*index] {
                earliest = earliest.min(candidate.returned);
                open.push(*index);
            }
        }
        let free = self.optional.iter().filter(|index| !self.placed[**index]);
        open.extend(free.take_while(|index| self.candidates[**index].invoked < earliest));
        open
    }

    /// Returns true if operation `index` produces the next known version of each key that it changes, and all
    /// operations that observed the current versions are already linearized.
    fn is_next_version(&self, index: usize, state: &State) -> bool {
        let candidate = &self.candidates[index];
        let mut nth = 0;
        candidate.makes.iter().enumerate().all(|(position, (key, _))| {
            nth = if position > 0 && candidate.makes[position - 1].0 == *key { nth + 1 } else { 0 };
            let versions = &self.made[*key as usize];
            versions.get(self.cursor[*key as usize] + nth).is_some_and(|made| made.by == index)
        }) && candidate
            .step
            .request
            .changes()
            .iter()
            .all(|(key, _)| self.observers_placed(*key, &state[*key as usize], index))
    }

    /// Returns false if operation `index` would overwrite the current version of `key` while an operation that observed
    /// this version has yet to be linearized.
    fn observers_placed(&self, key: KeyIndex, cell: &Cell, index: usize) -> bool {
        if !cell.present || cell.version == 0 || self.candidates[index].step.is_read_only() {
            return true;
        }
        let versions = &self.made[key as usize];
        versions.binary_search_by_key(&cell.version, |made| made.version).map_or(true, |at| versions[at].observers == 0)
    }

    fn outcomes(&self, index: usize, state: &State) -> Vec<State> {
        if self.is_next_version(index, state) { self.candidates[index].step.outcomes(state) } else { Vec::new() }
    }

    /// Returns the operations that may be placed next and their resulting states, most likely first.
    fn choices(&self, state: &State) -> Vec<(usize, State)> {
        let open = self.open();
        let (mut known, mut unseen, mut blocked) = (Vec::new(), Vec::new(), Vec::new());
        for index in open {
            let candidate = &self.candidates[index];
            if !candidate.required && candidate.makes.is_empty() {
                unseen.push(index);
                continue;
            }
            let outcomes = self.outcomes(index, state);
            if candidate.step.is_read_only() && outcomes.iter().any(|next| next == state) {
                return vec![(index, state.clone())];
            }
            if outcomes.is_empty() {
                blocked.push(index);
            }
            known.push((candidate.returned, index, outcomes));
        }
        known.sort_by_key(|(returned, index, _)| (*returned, *index));
        let mut choices: Vec<(usize, State)> = known
            .into_iter()
            .flat_map(|(_, index, outcomes)| outcomes.into_iter().map(move |next| (index, next)))
            .collect();
        let mut tried: Vec<&Request> = Vec::new();
        for index in &unseen {
            let request = &self.candidates[*index].step.request;
            if tried.iter().any(|other| alike(other, request)) {
                continue;
            }
            tried.push(request);
            for next in self.outcomes(*index, state) {
                if self.helps(*index, state, &next, &blocked, &unseen) {
                    choices.push((*index, next));
                }
            }
        }
        choices
    }

    /// Returns true if linearizing operation `index` now makes another operation possible. `index` is a write whose
    /// effect no client observed. A batch always qualifies, because it may have to precede a change to a key in its
    /// preconditions.
    fn helps(&self, index: usize, state: &State, next: &State, blocked: &[usize], unseen: &[usize]) -> bool {
        matches!(self.candidates[index].step.request, Request::Batch { .. })
            || blocked.iter().any(|other| !self.outcomes(*other, next).is_empty())
            || unseen.iter().any(|other| {
                *other != index && self.outcomes(*other, state).is_empty() && !self.outcomes(*other, next).is_empty()
            })
    }

    /// Describes `state`, the state of the keys after the longest sequence of operations that could be linearized.
    fn describe(&mut self, history: &[Operation], keys: &[KeyIndex], state: &State) -> String {
        let mut text = String::new();
        for (key, cell) in keys.iter().zip(state) {
            let _ = writeln!(text, "  key {key}: {cell:?}");
        }
        // The search has backtracked completely, so it no longer knows which operations led to `state`. List every
        // operation whose versions are close to those in `state`.
        let floor: Vec<VersionNumber> = state.iter().map(|cell| cell.version.max(cell.floor)).collect();
        for candidate in &self.candidates {
            let near = candidate.step.request.keys().iter().any(|key| {
                let mentioned = candidate
                    .makes
                    .iter()
                    .chain(&candidate.sees)
                    .any(|(_, version)| version.abs_diff(floor[*key as usize]) < 2_000_000);
                mentioned || (candidate.makes.is_empty() && candidate.sees.is_none())
            });
            if near && text.len() < 20_000 {
                let _ = writeln!(text, "  {}", history[candidate.source]);
            }
        }
        text
    }
}

/// Returns true if two unobserved operations differ only in their values.
fn alike(a: &Request, b: &Request) -> bool {
    match (a, b) {
        (Request::Single(a, guard_a, change_a), Request::Single(b, guard_b, change_b)) => {
            a == b
                && guard_a == guard_b
                && match (change_a, change_b) {
                    (Change::Put { expires: a, .. }, Change::Put { expires: b, .. }) => a == b,
                    (Change::Delete, Change::Delete) => true,
                    (Change::Put { .. }, Change::Delete) | (Change::Delete, Change::Put { .. }) => false,
                }
        }
        _ => false,
    }
}

fn digest_of(state: &State) -> u128 {
    let mut bytes = Vec::with_capacity(state.len() * 26);
    for cell in state {
        bytes.extend_from_slice(&cell.version.to_le_bytes());
        bytes.extend_from_slice(&cell.floor.to_le_bytes());
        bytes.extend_from_slice(&cell.value.to_le_bytes());
        bytes.push(u8::from(cell.present) | u8::from(cell.expires) << 1);
    }
    xxh3_128(&bytes)
}

/// Converts an operation to a candidate. Returns `None` if the operation does not constrain the order.
fn prepare(
    source: usize,
    operation: &Operation,
    local: &dyn Fn(KeyIndex) -> Option<KeyIndex>,
    facts: &Facts,
) -> Option<Candidate> {
    let required = match operation.end {
        End::Answered(..) => true,
        End::Unknown if operation.request.is_read() => return None,
        End::Unknown => false,
        End::NotApplied => return None,
    };
    let versions = versions_of(operation, facts);
    let mut changes = operation.request.changes().into_iter().zip(&versions);
    let never = changes.any(|((_, change), version)| matches!(change, Change::Put { .. }) && *version == 0);
    if !required && facts.complete && never {
        return None;
    }
    let request = localised(&operation.request, local)?;
    let response = operation.response().cloned();
    let step = Step { request, response, versions };
    let mut makes: Vec<(KeyIndex, VersionNumber)> = Vec::new();
    if !step.is_read_only() {
        let changes = step.request.changes();
        makes.extend(changes.iter().zip(&step.versions).filter(|(_, v)| **v != 0).map(|((key, _), v)| (*key, *v)));
        makes.sort_by_key(|(key, _)| *key);
    }
    let sees = match (&step.response, &step.request) {
        (Some(Response::Value { version, .. }), Request::Read(key)) => Some((*key, *version)),
        (Some(Response::ConditionFailed { current: Some(version), .. }), Request::Single(key, ..)) => {
            Some((*key, *version))
        }
        (Some(Response::ConditionFailed { index, current: Some(version) }), Request::Batch { guards, .. }) => {
            guards.get(*index as usize).map(|(key, _)| (*key, *version))
        }
        _ => None,
    };
    Some(Candidate { source, invoked: operation.invoked, returned: operation.returned(), step, makes, sees, required })
}

/// Returns the version that each change produced, or 0 where it was never observed.
pub(super) fn versions_of(operation: &Operation, facts: &Facts) -> Vec<VersionNumber> {
    match operation.response() {
        Some(Response::Written { version, .. } | Response::Deleted { version }) => vec![*version],
        Some(Response::BatchWritten { versions }) => versions.clone(),
        _ => operation
            .request
            .changes()
            .iter()
            .map(|(key, change)| match change {
                Change::Put { value, .. } => facts.versions.get(&(*key, *value)).copied().unwrap_or(0),
                Change::Delete => 0,
            })
            .collect(),
    }
}

fn localised(request: &Request, local: &dyn Fn(KeyIndex) -> Option<KeyIndex>) -> Option<Request> {
    Some(match request {
        Request::Read(key) => Request::Read(local(*key)?),
        Request::Single(key, guard, change) => Request::Single(local(*key)?, *guard, *change),
        Request::Batch { guards, changes } => Request::Batch {
            guards: guards.iter().map(|(key, guard)| Some((local(*key)?, *guard))).collect::<Option<_>>()?,
            changes: changes.iter().map(|(key, change)| Some((local(*key)?, *change))).collect::<Option<_>>()?,
        },
    })
}
