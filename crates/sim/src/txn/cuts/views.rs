//! A node's side of cuts: serves pages, and tracks the views that the node must keep.

use crate::history::Time;
use crate::host::Process;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::MILLISECOND;
use crate::txn::Response;
use crate::world::World;
use scatter_core::applier::{AppliedEntry, ApplyOutput};
use scatter_core::command::CommandOutcome;
use scatter_core::cut::{CutAction, CutCursor, CutId, CutOutcome, MAX_CUTS};
use scatter_core::ring::Position;
use scatter_core::scan::PageLimits;
use scatter_core::store::StoreError;
use scatter_core::types::{FeatureLevel, GroupId, NodeId, Slot};
use std::collections::BTreeMap;
use std::ops::Range;

/// The share of a TTL that must pass in true time, in percent. Boot clocks and log time can run fast.
const MIN_TTL_PERCENT: Time = 85;

/// The views that a process has pinned, each with the period for which a reader can rely on it.
#[derive(Default, Debug)]
pub(in crate::txn) struct PinnedViews(BTreeMap<(CutId, GroupId), Range<Time>>);

impl PinnedViews {
    pub(super) fn must_keep(&self, cursor: &CutCursor, from: Time, to: Time) -> bool {
        self.0.get(&(cursor.id, cursor.group)).is_some_and(|period| period.start <= from && to < period.end)
    }
}

impl Process {
    /// I86: a view can serve every cursor of its part.
    pub(in crate::txn) fn read_cut_page(
        &self,
        node: NodeId,
        cursor: &CutCursor,
        limits: PageLimits,
    ) -> Result<Response, InvariantViolation> {
        if self.node.id() != node {
            return Ok(Response::Refused);
        }
        match self.applier.cut_view(cursor).map(|view| view.read(cursor, limits)) {
            Ok(Ok(Some(page))) => Ok(Response::Page(page)),
            Ok(Err(StoreError::Damaged)) => Ok(Response::Refused),
            Ok(other) => Err(InvariantViolation { number: 86, text: format!("{cursor:?} is read as {other:?}") }),
            Err(missing) => Ok(Response::Missing(missing)),
        }
    }

    /// Exempts the views that a quarantine has just withdrawn from I88. They stay withdrawn after the rebuild.
    pub(crate) fn forget_withdrawn_views(&mut self) {
        self.txn.pinned.0.retain(|&(id, group), _| {
            let cursor = CutCursor { id, group, slot: Slot(1), nodes: Vec::new(), from: Position::first(), to: None };
            self.applier.cut_view(&cursor).is_ok()
        });
    }

    /// I89: a node drops its views when its disk's space level falls.
    pub(crate) fn drop_cuts(&mut self) -> CheckResult {
        self.applier.drop_cuts();
        self.txn.pinned.0.clear();
        require(89, self.applier.open_cuts().len() == 0, || "a node keeps views on a full disk".to_owned())
    }
}

impl World {
    /// Records the views that a host has pinned or renewed. I89: their number is limited. I91: the level allows them.
    pub(in crate::txn) fn observe_cut_commands(&mut self, host: usize, output: &ApplyOutput) -> CheckResult {
        let Some(Process { applier, txn, .. }) = &mut self.hosts[host].process else { return Ok(()) };
        let end_of = |id, ttl_ms| {
            self.txn.cuts.ttl_starts[&(id, ttl_ms)] + Time::from(ttl_ms) * MILLISECOND * MIN_TTL_PERCENT / 100
        };
        for &AppliedEntry { group, slot, ref entry, ref outcomes } in &output.entries {
            let (Some(command), [CommandOutcome::Cut(outcome)]) = (entry.cut_command(), &outcomes[..]) else {
                continue;
            };
            let is_enabled = applier.state(group).is_none_or(|state| state.feature_level >= FeatureLevel::CUTS);
            require(91, is_enabled, || format!("group {group} applies {command:?} below the feature level"))?;
            txn.pinned.0.retain(|_, period| self.now < period.end);
            match (command.action, &**outcome) {
                (CutAction::Pin { id, ttl_ms, .. } | CutAction::Mark { id, ttl_ms, .. }, CutOutcome::Done { .. }) => {
                    let cursor = CutCursor { id, group, slot, nodes: Vec::new(), from: command.at, to: None };
                    if applier.cut_view(&cursor).is_ok() {
                        txn.pinned.0.entry((id, group)).or_insert(self.now..end_of(id, ttl_ms));
                    }
                }
                (CutAction::Renew { id, ttl_ms }, _) => {
                    let periods = txn.pinned.0.iter_mut().filter(|((cut, _), _)| *cut == id);
                    periods.for_each(|(_, period)| period.end = period.end.max(end_of(id, ttl_ms)));
                }
                _ => {}
            }
        }
        require(89, applier.open_cuts().len() <= MAX_CUTS, || format!("host {host} keeps too many cuts"))
    }
}
