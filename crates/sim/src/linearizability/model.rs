//! The sequential specification of the store: the possible effects of one operation on its keys.

use crate::history::{Change, Guard, KeyIndex, Request, Response, ValueId, VersionNumber};

/// The state of one key, as far as the history determines it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Cell {
    /// True if the key exists.
    pub present: bool,
    /// True if the key may expire.
    pub expires: bool,
    /// The version of the key's last write, or 0 if no response has revealed that version.
    pub version: VersionNumber,
    /// A lower bound on the version of the key's last change.
    pub floor: VersionNumber,
    /// The key's value.
    pub value: ValueId,
}

impl Cell {
    /// Returns a version that every later change must exceed.
    fn last(&self) -> VersionNumber {
        if self.version == 0 { self.floor } else { self.version }
    }

    fn absent(last: VersionNumber) -> Self {
        Self { floor: last, ..Self::default() }
    }

    /// Returns this key state with its version set to `version`. Returns `None` if the key is absent, or if `version`
    /// contradicts its known version or lower bound.
    fn with_version(self, version: VersionNumber) -> Option<Self> {
        let possible = self.present && if self.version == 0 { version >= self.floor } else { version == self.version };
        possible.then_some(Self { version, ..self })
    }

    /// Returns this key state, refined by the knowledge that the precondition `guard` held. Returns `None` if the
    /// precondition cannot hold in this state.
    fn satisfy(self, guard: Guard) -> Option<Self> {
        match guard {
            Guard::Always => Some(self),
            Guard::VersionIs(version) => self.with_version(version),
            Guard::Exists => self.present.then_some(self),
            Guard::Absent => (!self.present).then_some(self),
        }
    }

    /// Returns this key state, updated with the information in a response that reported a failed precondition `guard`
    /// and the key's version `current`. Returns `None` if this state cannot produce that response.
    fn refuse(self, guard: Guard, current: Option<VersionNumber>) -> Option<Self> {
        let cell = match current {
            None if self.present => return None,
            None => self,
            Some(version) => self.with_version(version)?,
        };
        let holds = match guard {
            Guard::Always => true,
            Guard::VersionIs(version) => cell.present && cell.version == version,
            Guard::Exists => cell.present,
            Guard::Absent => !cell.present,
        };
        (!holds).then_some(cell)
    }
}

/// The state of each key in one component (a set of keys connected by batch writes), indexed by the key's position in
/// the component.
pub(super) type State = Vec<Cell>;

/// An operation on the keys of one component (a set of keys connected by batch writes).
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The request. It identifies each key by its index in the component (a set of keys connected by batch writes).
    pub request: Request,
    /// The response, if the client received one.
    pub response: Option<Response>,
    /// The version that each change produced, or 0 if unknown.
    pub versions: Vec<VersionNumber>,
}

impl Step {
    /// Returns true if the operation is known to have changed nothing.
    pub(super) fn is_read_only(&self) -> bool {
        self.request.is_read() || matches!(self.response, Some(Response::Absent | Response::ConditionFailed { .. }))
    }

    /// Returns every state that the operation can produce from `state` and that is consistent with the operation's
    /// response.
    ///
    /// An unanswered operation yields only states in which it took full effect. Such an operation may also have had no
    /// effect. The linearizability search covers that case by leaving the operation out.
    pub(super) fn outcomes(&self, state: &State) -> Vec<State> {
        let mut found = Vec::new();
        for start in self.with_expiries(state) {
            if let Some(next) = self.apply(start)
                && !found.contains(&next)
            {
                found.push(next);
            }
        }
        found
    }

    /// Returns `state` and every variant of it in which some of the operation's keys have expired.
    fn with_expiries(&self, state: &State) -> Vec<State> {
        let mut starts = vec![state.clone()];
        let mut keys = self.request.keys();
        keys.sort_unstable();
        keys.dedup();
        for key in keys {
            let cell = state[key as usize];
            if cell.present && cell.expires {
                for index in 0..starts.len() {
                    let mut gone = starts[index].clone();
                    gone[key as usize] = Cell::absent(cell.last());
                    starts.push(gone);
                }
            }
        }
        starts
    }

    fn apply(&self, state: State) -> Option<State> {
        match &self.request {
            Request::Read(key) => self.read(state, *key),
            Request::Single(key, guard, change) => self.single(state, *key, *guard, *change),
            Request::Batch { guards, changes } => self.batch(state, guards, changes),
        }
    }

    fn read(&self, mut state: State, key: KeyIndex) -> Option<State> {
        let cell = &mut state[key as usize];
        match self.response.as_ref()? {
            Response::Value { version, value } => {
                *cell = cell.with_version(*version).filter(|cell| cell.value == *value)?;
                Some(state)
            }
            Response::Absent => (!cell.present).then_some(state),
            _ => None,
        }
    }

    fn single(&self, mut state: State, key: KeyIndex, guard: Guard, change: Change) -> Option<State> {
        let cell = &mut state[key as usize];
        let before = *cell;
        match (&self.response, change) {
            (Some(Response::ConditionFailed { index: 0, current }), _) => *cell = before.refuse(guard, *current)?,
            (Some(Response::Absent), Change::Delete) => {
                *cell = before.satisfy(guard).filter(|cell| !cell.present)?;
            }
            (Some(Response::Written { created, .. }), Change::Put { .. }) if *created == before.present => return None,
            (Some(Response::Deleted { .. }) | None, Change::Delete) if !before.present => return None,
            (Some(Response::Written { .. }) | None, Change::Put { .. })
            | (Some(Response::Deleted { .. }) | None, Change::Delete) => {
                *cell = changed(before.satisfy(guard)?, change, self.versions[0])?;
            }
            _ => return None,
        }
        Some(state)
    }

    fn batch(&self, mut state: State, guards: &[(KeyIndex, Guard)], changes: &[(KeyIndex, Change)]) -> Option<State> {
        let refused = match &self.response {
            Some(Response::ConditionFailed { index, current }) => Some((*index as usize, *current)),
            Some(Response::BatchWritten { .. }) | None => None,
            Some(_) => return None,
        };
        let kept = refused.map_or(guards.len(), |(index, _)| index);
        for (key, guard) in guards.get(..kept)? {
            state[*key as usize] = state[*key as usize].satisfy(*guard)?;
        }
        if let Some((index, current)) = refused {
            let (key, guard) = *guards.get(index)?;
            state[key as usize] = state[key as usize].refuse(guard, current)?;
            return Some(state);
        }
        for ((key, change), version) in changes.iter().zip(&self.versions) {
            state[*key as usize] = changed(state[*key as usize], *change, *version)?;
        }
        Some(state)
    }
}

/// Applies `change` to the key state `before`. `version` is the resulting version, or 0 if no response revealed that
/// version.
fn changed(before: Cell, change: Change, version: VersionNumber) -> Option<Cell> {
    if version != 0 && version <= before.last() {
        return None;
    }
    let floor = if version == 0 { before.last() + 1 } else { version };
    Some(match change {
        Change::Put { value, expires } => Cell { present: true, expires, version, floor, value },
        Change::Delete => Cell::absent(floor),
    })
}
