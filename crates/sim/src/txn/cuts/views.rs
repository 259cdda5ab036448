//! A node's side of cuts: serves pages, and tracks the views that the node must keep.

use super::clients::USERS;
use crate::history::Time;
use crate::host::Process;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::MILLISECOND;
use crate::txn::Response;
use crate::world::World;
use scatter_core::applier::{AppliedEntry, ApplyOutput};
use scatter_core::command::CommandOutcome;
use scatter_core::cut::{CutAction, CutCursor, CutId, CutOutcome, CutScope, MAX_ACCOUNT_CUTS, MAX_CUTS};
use scatter_core::group::{Piece, TabletMap};
use scatter_core::input::Input;
use scatter_core::scan::PageLimits;
use scatter_core::store::StoreError;
use scatter_core::types::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::ops::Range;

/// The share of a TTL that must pass in true time, in percent. Boot clocks and log time can run fast.
const MIN_TTL_PERCENT: Time = 85;

#[derive(Debug)]
struct PinnedView {
    /// The period for which a reader can rely on the view.
    period: Range<Time>,
    tablets: TabletMap,
}

/// The views that a process has pinned.
#[derive(Default, Debug)]
pub(in crate::txn) struct PinnedViews(BTreeMap<(CutId, GroupId), PinnedView>);

impl PinnedViews {
    pub(super) fn must_keep(&self, cursor: &CutCursor, from: Time, to: Time) -> bool {
        self.0.get(&(cursor.id, cursor.group)).is_some_and(|view| view.period.start <= from && to < view.period.end)
    }
}

impl Process {
    /// I86: a view can serve every cursor of its part.
    pub(in crate::txn) fn read_cut_page(
        &self,
        node: NodeId,
        scope: Option<&CutScope>,
        cursor: &CutCursor,
        limits: PageLimits,
    ) -> Result<Response, InvariantViolation> {
        if self.node.id() != node {
            return Ok(Response::Refused);
        }
        match self.applier.cut_view(scope, cursor).map(|view| view.read(cursor, limits)) {
            Ok(Ok(Some(page))) => Ok(Response::Page(page)),
            Ok(Err(StoreError::Damaged)) => Ok(Response::Refused),
            Ok(other) => Err(InvariantViolation { number: 86, text: format!("{cursor:?} is read as {other:?}") }),
            Err(missing) => Ok(Response::Missing(missing)),
        }
    }

    /// Exempts the views of data that has failed a check from I88. They stay withdrawn after the rebuild.
    pub(crate) fn forget_diverged_views(&mut self) {
        let diverged = self.applier.diverged_pieces();
        let is_diverged =
            |piece: &Piece| diverged.iter().any(|bad| bad.tablet == piece.tablet && bad.range.overlaps(&piece.range));
        self.txn.pinned.0.retain(|_, view| !view.tablets.0.iter().any(is_diverged));
    }

    /// I89: a node drops its views when its disk's space level falls.
    pub(crate) fn drop_cuts(&mut self) -> CheckResult {
        self.applier.drop_cuts();
        self.txn.pinned.0.clear();
        require(89, self.applier.open_cuts().len() == 0, || "a node keeps views on a full disk".to_owned())
    }
}

impl World {
    /// Records the views that a host must keep. I89: their number is limited.
    pub(in crate::txn) fn observe_cut_commands(&mut self, host: usize, output: &ApplyOutput) -> CheckResult {
        let Some(Process { applier, txn, .. }) = &mut self.hosts[host].process else { return Ok(()) };
        let end_of = |id, ttl_ms| {
            self.txn.cuts.ttl_starts[&(id, ttl_ms)] + Time::from(ttl_ms) * MILLISECOND * MIN_TTL_PERCENT / 100
        };
        for &AppliedEntry { group, ref entry, ref outcomes, .. } in &output.entries {
            let (Some(command), [CommandOutcome::Cut(outcome)]) = (entry.cut_command(), &outcomes[..]) else {
                continue;
            };
            txn.pinned.0.retain(|_, view| self.now < view.period.end);
            match (command.action.step().clone(), &**outcome) {
                (CutAction::Pin { id, ttl_ms, .. } | CutAction::Mark { id, ttl_ms, .. }, CutOutcome::Done { .. }) => {
                    if let Some(tablets) = applier.pinned_tablets(command.action.scope(), id, group).cloned() {
                        let period = self.now..end_of(id, ttl_ms);
                        txn.pinned.0.entry((id, group)).or_insert(PinnedView { period, tablets });
                    }
                }
                (CutAction::Renew { id, ttl_ms }, _) => {
                    let views = txn.pinned.0.iter_mut().filter(|((cut, _), _)| *cut == id);
                    views.for_each(|(_, view)| view.period.end = view.period.end.max(end_of(id, ttl_ms)));
                }
                _ => {}
            }
        }
        for input in &output.inputs {
            if let Input::Installed { group, .. } = input {
                txn.pinned.0.retain(|(_, of), _| of != group && applier.state(*of).is_some());
            }
        }
        let are_limited = applier.count_cuts(None) <= MAX_CUTS
            && USERS.iter().all(|user| applier.count_cuts(Some(*user)) <= MAX_ACCOUNT_CUTS);
        require(89, are_limited, || format!("host {host} keeps too many cuts"))
    }
}
