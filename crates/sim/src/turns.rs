//! Who waits for a snapshot at a host, and who reads one: whether those who come later are in their way.

use crate::history::Time;
use crate::invariants::{Checked, require};
use crate::plan::SECOND;
use scatter_core::applier::Done;
use scatter_core::input::Input;
use scatter_core::message::Piece;
use scatter_core::types::{GroupId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// Whoever has not asked for so long has lost its turn, or its snapshot, perhaps.
const PATIENCE: Time = SECOND / 2;

/// Somebody who asked and was told to come again.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    /// It has its place since then at the latest.
    since: Time,
    /// And at the earliest: a place may be kept for longer than [`PATIENCE`].
    first: Time,
    asked: Time,
    /// Somebody who came later was let in since it asked last.
    is_passed: bool,
}

/// Those who ask one host.
#[derive(Clone, Default, Debug)]
pub struct Turns {
    waiting: BTreeMap<ReplicaName, Waiting>,
    /// Replicas that were told to wait before the faults ended. They are ahead of all that came afterwards.
    early: BTreeSet<ReplicaName>,
    /// Who reads which snapshot, of which slot, and when it asked last.
    reading: BTreeMap<ReplicaName, (u64, Slot, Time)>,
}

impl Turns {
    /// I51: whoever waits has its turn before those that came later, and whoever reads comes to an end. `asked` is the snapshot that somebody asked
    /// for, or zero for a new one.
    pub(crate) fn on_done(&mut self, asked: u64, done: &Done, now: Time) -> Checked {
        self.reading.retain(|_, (.., asked)| now - *asked < PATIENCE);
        for input in &done.inputs {
            let Input::SnapshotRead { to, piece, .. } = input else { continue };
            // An answer that came late may have it go back to one that it asked for before.
            let was_read = self.reading.remove(to).is_some_and(|(snapshot, ..)| snapshot == asked);
            require(51, piece.snapshot != 0 || !was_read, || {
                format!("{to} has lost the snapshot that it reads, and asked for the next piece in time")
            })?;
            if piece.snapshot != 0 && piece.after.is_some() {
                self.reading.insert(*to, (piece.snapshot, piece.slot, now));
            }
            if piece.cursor.is_none() {
                self.on_first(*to, piece, now)?;
            }
        }
        Ok(())
    }

    /// Checks nothing, because faults may delay anybody, but remembers which replicas are waiting.
    pub(crate) fn on_done_under_faults(&mut self, done: &Done) {
        for input in &done.inputs {
            match input {
                Input::SnapshotRead { to, piece, .. } if piece.snapshot == 0 => drop(self.early.insert(*to)),
                Input::SnapshotRead { to, .. } => drop(self.early.remove(to)),
                _ => {}
            }
        }
    }

    fn on_first(&mut self, to: ReplicaName, piece: &Piece, now: Time) -> Checked {
        let known = self.waiting.remove(&to);
        let first = if self.early.remove(&to) { 0 } else { known.map_or(now, |waiting| waiting.first) };
        let known = known.filter(|waiting| now - waiting.asked < PATIENCE);
        let since = known.map_or(now, |waiting| waiting.since);
        if piece.snapshot != 0 {
            let earlier = self.waiting.values_mut().filter(|waiting| waiting.since < first);
            earlier.for_each(|waiting| waiting.is_passed = true);
            return Ok(());
        }
        self.waiting.insert(to, Waiting { since, first, asked: now, is_passed: false });
        require(51, !known.is_some_and(|waiting| waiting.is_passed), || {
            format!("{to} has waited for a snapshot since {since} ns, and others that came later have theirs")
        })
    }

    /// The first slot of which somebody reads a snapshot of a group.
    pub(crate) fn first_read(&self, group: GroupId, now: Time) -> Option<Slot> {
        let of_group = self.reading.iter().filter(|(to, (.., asked))| to.group == group && now - *asked < PATIENCE);
        of_group.map(|(_, (_, slot, _))| *slot).min()
    }
}
