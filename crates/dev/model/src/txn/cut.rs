//! One attempt of a cut. It follows the core's `cut/coordinator.rs` and `group/cut/`.
//!
//! A `Hold` pauses nothing here, so the model includes every moment at which a pause can lapse. A failed attempt leaves
//! no replicated state behind, so a retry equals a cut that begins later.

use super::actions::{Action, Step};
use super::state::{ATTEMPTS, Attempt, CLIENTS, GROUPS, Id, KEYS, Keys, Values, last, members};
use super::{Mistake, Violation, Witness};

/// A bit set of transaction attempts.
type Ids = u16;

const fn bit(id: Id) -> Ids {
    1 << (id.client as usize * ATTEMPTS + id.sequence as usize)
}

/// A group's reply to a `Hold`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Mark {
    served: Keys,
    revision: u8,
    committed: Ids,
    writers: Ids,
}

/// A key as the pages of a view show it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Row {
    value: u8,
    version: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Cut {
    marks: [Option<Mark>; GROUPS],
    /// The revision of each group at its `Pin`.
    pinned: [Option<u8>; GROUPS],
    rows: [Option<Row>; KEYS],
    /// The states that the serial execution has had since the first `Hold`, newest first. The cut must be one of them.
    allowed: [Option<Values>; CLIENTS + 1],
}

impl Cut {
    /// Returns the commands that may arrive. Each of them may arrive any number of times.
    pub(super) fn actions() -> impl Iterator<Item = Action> {
        (0..GROUPS).flat_map(|group| [Action::Hold { group }, Action::Pin { group }])
    }

    pub(super) fn on_commit(&mut self, serial: Values) {
        if self.allowed[0].is_some() {
            self.allowed.rotate_right(1);
            self.allowed[0] = Some(serial);
        }
    }
}

impl Step<'_> {
    pub(super) fn hold(&mut self, group: usize) -> Option<()> {
        let mut cut = self.state.cut?;
        if cut.pinned[group].is_some() || cut.pinned != [None; GROUPS] && !self.has(Mistake::PinBeforeLastHold) {
            return None;
        }
        cut.marks[group] = Some(self.mark(group)?);
        cut.allowed[0] = Some(self.state.serial);
        self.state.cut = Some(cut);
        Some(())
    }

    /// Pins a view. A repeated `Pin` replaces the rows, because a member may have missed the first one.
    pub(super) fn pin(&mut self, group: usize) -> Option<()> {
        let mut cut = self.state.cut?;
        let (held, covers_ring) = (cut.marks[group]?, self.covers_ring(&cut));
        if !covers_ring && !self.has(Mistake::PinBeforeLastHold) {
            return None;
        }
        let now = self.mark(group).filter(|now| self.is_unchanged(&held, now))?;
        let decisions = if self.has(Mistake::CutOmitsDecisions) {
            0
        } else if self.has(Mistake::CutAsksLiveAnchor) {
            self.ids(|_, attempt| attempt.record.is_some())
        } else {
            cut.marks.iter().flatten().fold(0, |ids, mark| ids | mark.committed)
        };
        members(now.served).for_each(|key| cut.rows[key] = Some(self.row(key, decisions & held.writers)));
        cut.pinned[group] = Some(now.revision);
        self.state.cut = Some(cut);
        if covers_ring && cut.marks.map(|mark| mark.is_some()) == cut.pinned.map(|revision| revision.is_some()) {
            self.finish(&cut);
        }
        Some(())
    }

    fn ids(&self, is_included: impl Fn(Id, &Attempt) -> bool) -> Ids {
        self.state.attempts().filter(|(id, attempt)| is_included(*id, attempt)).map(|(id, _)| bit(id)).sum()
    }

    fn mark(&self, group: usize) -> Option<Mark> {
        let served: Keys = (0..KEYS).filter(|key| self.state.server(*key) == Some(group)).map(|key| 1 << key).sum();
        (served != 0).then(|| Mark {
            served,
            revision: self.state.groups[group].revision,
            committed: self.ids(|id, it| it.record.is_some() && served >> last(self.program(id).keys) & 1 == 1),
            writers: self.ids(|id, it| members(served).any(|key| it.intents[key] > 0 && self.program(id).writes(key))),
        })
    }

    fn covers_ring(&self, cut: &Cut) -> bool {
        if self.has(Mistake::CoverageNotChecked) {
            return self.state.owners.iter().all(|group| cut.marks[usize::from(*group)].is_some());
        }
        (0..KEYS).all(|key| cut.marks.iter().flatten().filter(|mark| mark.served >> key & 1 == 1).count() == 1)
    }

    fn is_unchanged(&self, held: &Mark, now: &Mark) -> bool {
        self.witness(Witness::WriteInterruptsCut, held.revision != now.revision);
        self.witness(Witness::MoveInterruptsCut, held.served != now.served);
        (held.revision == now.revision || self.has(Mistake::PinIgnoresRevision))
            && (held.served == now.served || self.has(Mistake::PinIgnoresRange))
    }

    fn row(&self, key: usize, decisions: Ids) -> Row {
        let stored = Row { value: self.state.values[key], version: self.state.versions[key] };
        let Some(id) = self.holder(key, false) else { return stored };
        let attempt = &self.state.attempts[usize::from(id.client)][usize::from(id.sequence)];
        let Some(version) = attempt.decision.filter(|_| decisions & bit(id) != 0) else { return stored };
        let is_original = attempt.intents[key] < version || self.has(Mistake::CutAppliesLateIntent);
        self.witness(if is_original { Witness::CutAppliesIntent } else { Witness::CutSkipsLateIntent }, true);
        if is_original { Row { value: self.program(id).written(id, key, stored.value), version } } else { stored }
    }

    /// Checks a complete cut, and removes it from the state.
    fn finish(&mut self, cut: &Cut) {
        let values = cut.rows.map(|row| row.map(|row| row.value));
        self.require(!values.contains(&None), Violation::IncompleteCut);
        self.require(cut.allowed.iter().flatten().any(|serial| serial.map(Some) == values), Violation::WrongCut);
        let mut revisions = cut.pinned.into_iter().flatten();
        let version = if self.has(Mistake::CutVersionOfOneGroup) { revisions.next() } else { revisions.max() };
        self.require(cut.rows.iter().flatten().all(|row| Some(row.version) <= version), Violation::CutVersionTooLow);
        self.witness(Witness::CommitDuringCut, cut.allowed[1].is_some());
        self.state.cut = None;
    }
}
