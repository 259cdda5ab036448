//! The part of a whole reader that follows its [`Holdback`].

use super::mirror::Mirror;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation};
use crate::txn::oracle::Oracle;
use scatter_core::watch::{Cursor, Event, EventKind, Holdback, Start, WatchSpec};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct WholeReader {
    /// The knowledge from the released events.
    pub(super) mirror: Mirror,
    /// `None` while the reader is disconnected.
    pub(super) holdback: Option<Holdback>,
    /// The cursor of the last released event.
    pub(super) cursor: Option<Arc<Cursor>>,
    pub(super) is_live: bool,
    max_held_bytes: usize,
    connected_at: Time,
}

impl WholeReader {
    pub(super) const fn new(spec: WatchSpec, max_held_bytes: usize) -> Self {
        let mirror = Mirror::new(spec);
        Self { mirror, holdback: None, cursor: None, is_live: false, max_held_bytes, connected_at: 0 }
    }

    /// Opens a connection, unless the reader only moves to another watcher.
    pub(super) fn connect(&mut self, start: &Start, now: Time) {
        if self.holdback.is_none() {
            self.holdback =
                Some(Holdback::new(self.mirror.spec.clone(), start, self.max_held_bytes, Arc::default(), 0));
            (self.is_live, self.connected_at, self.mirror.may_repeat) = (false, now, true);
        }
    }

    /// Passes an event to the holdback, and checks the released ones. Returns the number of whole states.
    pub(super) fn on_event(&mut self, oracle: &Oracle, event: &Event) -> Result<usize, InvariantViolation> {
        let Some(holdback) = &mut self.holdback else { return Ok(0) };
        holdback.push(Arc::new(event.clone()));
        let released = Vec::from_iter(std::iter::from_fn(|| holdback.pop()));
        released.iter().try_for_each(|event| self.on_released(oracle, event))?;
        Ok(released.iter().filter(|event| event.kind == EventKind::Whole).count())
    }

    fn on_released(&mut self, oracle: &Oracle, event: &Event) -> CheckResult {
        self.is_live = event.kind == EventKind::Live || self.is_live && event.kind != EventKind::Reset;
        self.cursor = Some(event.cursor.clone());
        self.mirror.on_event(oracle, event, self.connected_at)?;
        let is_whole = matches!(event.kind, EventKind::Live | EventKind::Whole);
        if is_whole && !oracle.is_suspended { self.mirror.check_transactions(oracle) } else { Ok(()) }
    }
}
