//! Keeps the views of cuts. A view outlives the replica that pinned it, but is lost when the node restarts.

use super::Applier;
use crate::command::CommandOutcome;
use crate::cut::{
    BackupRecord, CutAction, CutCursor, CutId, CutOutcome, CutScope, CutView, MAX_ACCOUNT_CUTS, MAX_CUTS,
    MAX_RANGE_CUTS, MissingView, RANGE_RENEWAL, RANGE_TTL, RestorePointRecord,
};
use crate::entry::Entry;
use crate::group::{GroupState, StateMachine, TabletMap};
use crate::paxos::leader::SLEW;
use crate::planted::{self, Bug, OrBug};
use crate::store::Store;
use crate::time::{Instant, LogTime, Wall};
use crate::txn::{Decision, TxnId};
use crate::types::{GroupId, Slot};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The number of freed cuts of each kind that a node remembers, so that a lagging replica does not pin them again.
const MAX_FREED: usize = 64;

/// Once a node has this many range cuts, it keeps the other slots for accounts that have none.
const SHARED_RANGE_CUTS: usize = MAX_RANGE_CUTS / 2;

/// A range cut that goes this long without a renewal has probably lost its reader.
const OVERDUE_AFTER: Duration = RANGE_RENEWAL.saturating_add(Duration::from_secs(30));

/// The TTL of a cut, measured by the node's clock and by log time. The cut expires when either has run out.
#[derive(Default)]
struct Lifetime {
    ttl: Duration,
    /// The deadline by the node's clock. The next [`Applier::expire_cuts`] sets it.
    deadline: Option<Instant>,
    /// The deadline by each group's log time. These deadlines end an expired cut whose `Pin` the node replays from an
    /// old log. All deadlines must pass, because one group can miss renewals.
    log_deadlines: BTreeMap<GroupId, LogTime>,
    /// True if [`OVERDUE_AFTER`] had passed at the last [`Applier::expire_cuts`].
    is_overdue: bool,
}

impl Lifetime {
    fn restart(&mut self, state: &GroupState, ttl_ms: u32) {
        (self.ttl, self.deadline, self.is_overdue) = (Duration::from_millis(ttl_ms.into()), None, false);
        self.note_log_deadline(state, ttl_ms);
    }

    fn note_log_deadline(&mut self, state: &GroupState, ttl_ms: u32) {
        // A cut's TTL does not keep log time from running fast.
        let ttl_micros = u64::from(ttl_ms) * 1_000;
        self.log_deadlines.insert(state.group, state.log_time.after_micros(ttl_micros + ttl_micros / SLEW));
    }

    fn has_expired(&mut self, now: Instant, log_time: impl Fn(GroupId) -> Option<LogTime>) -> bool {
        let deadline = *self.deadline.get_or_insert(now.after(self.ttl));
        // A TTL above the default announces rare renewals.
        self.is_overdue = self.ttl <= RANGE_TTL && now.after(self.ttl) >= deadline.after(OVERDUE_AFTER);
        now >= deadline || self.log_deadlines.iter().all(|(group, deadline)| log_time(*group) >= Some(*deadline))
    }
}

/// The name of a cut on a node. Clients choose IDs, so each user has its own space of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    /// The user of a range cut, or `None` for a cut of the whole ring.
    user: Option<u64>,
    id: CutId,
}

impl Name {
    fn new(scope: Option<&CutScope>, id: CutId) -> Self {
        Self { user: scope.map(|scope| scope.user), id }
    }

    fn has_request_of(self, other: Self) -> bool {
        (self.user, self.id.request) == (other.user, other.id.request)
    }

    fn covers(self, other: Self) -> bool {
        self.user == other.user && self.id.covers(other.id)
    }
}

struct OpenCut<V> {
    scope: Option<CutScope>,
    /// The slot of a `PinAlone`. A repeated one sees other data, so a page must name this slot.
    only_slot: Option<Slot>,
    views: BTreeMap<GroupId, Arc<CutView<V>>>,
    /// The groups that have skipped no entry since their `Pin`, and so cannot have missed the cut's `Free`.
    unbroken_logs: BTreeSet<GroupId>,
    lifetime: Lifetime,
}

impl<V> OpenCut<V> {
    fn has_range_of(&self, scope: Option<&CutScope>) -> bool {
        self.scope.as_ref().map(|it| &it.scan) == scope.map(|it| &it.scan)
    }
}

pub(super) struct Cuts<V> {
    open: BTreeMap<Name, OpenCut<V>>,
    /// The freed cuts of the whole ring, and the freed range cuts.
    freed: [VecDeque<Name>; 2],
    backup: Option<BackupRecord>,
    restore_point: Option<RestorePointRecord>,
}

impl<V> Cuts<V> {
    pub(super) const fn new() -> Self {
        Self { open: BTreeMap::new(), freed: [VecDeque::new(), VecDeque::new()], backup: None, restore_point: None }
    }

    /// Carries out the local effects of `entry`, which `machine` has just applied. If this node cannot keep the cut,
    /// returns the outcome that a waiting client gets instead of the replicated one.
    pub(super) fn on_applied<S: Store<View = V>>(
        &mut self,
        machine: &StateMachine<S>,
        entry: &Entry,
        outcomes: &[CommandOutcome],
    ) -> Option<CutOutcome> {
        if planted::on(Bug::ViewUsesCurrentTablets) {
            let views = self.open.values_mut().filter_map(|cut| cut.views.get_mut(&machine.state().group));
            views.filter_map(Arc::get_mut).for_each(|view| view.tablets = machine.readable_tablets());
        }
        let action = entry.cut_command()?.action;
        let done_at = match outcomes {
            [CommandOutcome::Cut(outcome)] if let CutOutcome::Done { mark } = &**outcome => Some(mark.slot),
            _ => None,
        };
        let scope = action.scope();
        let name = |id: &CutId| Name::new(scope, *id);
        match action.step() {
            CutAction::Free { id } => self.free(name(id)),
            _ if done_at.is_none() => {}
            CutAction::ProbeMark { has_views: false, .. } | CutAction::Mark { ttl_ms: 0, .. } => {}
            CutAction::Probe { id } | CutAction::ProbeMark { id, .. } => return self.make_room(name(id), scope),
            // The group has only the anchors of intents in the range.
            CutAction::Pin { held, .. } if scope.is_some_and(|scope| scope.spans_in(&held.served).is_empty()) => {}
            CutAction::Pin { id, decisions, ttl_ms, .. } | CutAction::Mark { id, decisions, ttl_ms, .. } => {
                return self.pin(machine, entry, (name(id), scope), decisions, *ttl_ms, None);
            }
            CutAction::PinAlone { id, ttl_ms } => {
                let decisions = Vec::from_iter(machine.transactions().commit_records().map(|it| (it.id, it.decision)));
                return self.pin(machine, entry, (name(id), scope), &decisions, *ttl_ms, done_at);
            }
            CutAction::Renew { id, ttl_ms } => {
                let cut = self.open.get_mut(&name(id)).or_bug(Bug::RenewalIgnored, || None)?;
                cut.lifetime.restart(machine.state(), *ttl_ms);
            }
            &CutAction::RecordRestorePoint { age_ms, every_ms } => {
                let time_ms = (entry.clock.revision.0 / 1_000).saturating_sub(age_ms);
                self.restore_point = Some(RestorePointRecord { time_ms, every_ms });
            }
            &CutAction::RecordBackup { age_ms, keys, bytes } => {
                let time_ms = (entry.clock.revision.0 / 1_000).saturating_sub(age_ms);
                self.backup = Some(BackupRecord { time_ms, keys, bytes });
            }
            CutAction::Hold { .. }
            | CutAction::RaiseFloor { .. }
            | CutAction::RaiseRevision { .. }
            | CutAction::Pause { .. }
            | CutAction::Resume { .. }
            | CutAction::CheckContinuity { .. }
            | CutAction::InRange { .. }
            | CutAction::Check { .. } => {}
        }
        None
    }

    /// Pins a view for `name`. `only_slot` is the slot of a `PinAlone`.
    fn pin<S: Store<View = V>>(
        &mut self,
        machine: &StateMachine<S>,
        entry: &Entry,
        (name, scope): (Name, Option<&CutScope>),
        decisions: &[(TxnId, Decision)],
        ttl_ms: u32,
        only_slot: Option<Slot>,
    ) -> Option<CutOutcome> {
        if let Some(refusal) = self.make_room(name, scope) {
            return Some(refusal);
        }
        self.open.retain(|other, _| !other.has_request_of(name) || *other == name);
        let lifetime = Lifetime { ttl: Duration::from_millis(ttl_ms.into()), ..Lifetime::default() };
        let (views, unbroken_logs) = Default::default();
        let cut = self.open.entry(name).or_insert(OpenCut {
            scope: scope.cloned(),
            only_slot,
            views,
            unbroken_logs,
            lifetime,
        });
        if cut.only_slot != only_slot || !cut.has_range_of(scope) {
            return Some(CutOutcome::Changed);
        }
        cut.unbroken_logs.insert(machine.state().group);
        cut.views.entry(machine.state().group).or_insert_with(|| {
            cut.lifetime.note_log_deadline(machine.state(), ttl_ms);
            let range = scope.map(|scope| scope.scan.clone());
            Arc::new(CutView::pin(machine, range, decisions, Wall(entry.clock.revision.0)))
        });
        None
    }

    /// Notes that `group` has skipped entries by installing a snapshot, and drops the cuts whose `Free` all of their
    /// local groups may have skipped. A reader of a cut that is still open continues at another member.
    pub(super) fn on_installed(&mut self, group: GroupId, is_local: impl Fn(&GroupId) -> bool) {
        self.open.retain(|_, cut| {
            let is_affected = cut.unbroken_logs.remove(&group);
            !is_affected || cut.unbroken_logs.iter().any(&is_local)
        });
    }

    /// Returns the refusal of a cut, if any. At a limit, a range cut displaces overdue cuts of its user and account.
    fn make_room(&mut self, name: Name, scope: Option<&CutScope>) -> Option<CutOutcome> {
        let owner = |scope: &CutScope| (scope.account, scope.user);
        loop {
            let refusal = self.refusal(name, scope)?;
            let (CutOutcome::TooManyCuts { .. }, Some(scope)) = (&refusal, scope) else { return Some(refusal) };
            let own = self.open.iter().filter(|(_, cut)| cut.scope.as_ref().map(owner) == Some(owner(scope)));
            let overdue = own.filter(|(other, cut)| cut.lifetime.is_overdue && !other.has_request_of(name));
            let Some((&oldest, _)) = overdue.min_by_key(|(_, cut)| cut.lifetime.deadline) else { return Some(refusal) };
            self.open.remove(&oldest);
        }
    }

    fn refusal(&self, name: Name, scope: Option<&CutScope>) -> Option<CutOutcome> {
        if self.is_over(name) {
            return Some(CutOutcome::Changed);
        }
        let others = || self.open.iter().filter(|(other, _)| !other.has_request_of(name));
        let open: Vec<CutId> = others().filter(|(other, _)| other.user == name.user).map(|(it, _)| it.id).collect();
        let is_full = scope.map_or(open.len() >= MAX_CUTS, |scope| {
            let ranges = || others().filter_map(|(_, cut)| cut.scope.as_ref());
            let own = ranges().filter(|other| other.account == scope.account).count();
            own >= MAX_ACCOUNT_CUTS || ranges().count() >= if own == 0 { MAX_RANGE_CUTS } else { SHARED_RANGE_CUTS }
        });
        is_full.then_some(CutOutcome::TooManyCuts { open })
    }

    /// Returns true if an attempt was freed, or replaced by a later one.
    fn is_over(&self, name: Name) -> bool {
        let open = self.open.keys().filter(|other| **other != name);
        self.freed.iter().flatten().chain(open).any(|other| other.covers(name))
    }

    fn free(&mut self, name: Name) {
        let is_freed =
            |other: Name| name.covers(other).or_bug(Bug::FreeHitsLaterAttempt, || other.has_request_of(name));
        self.open.retain(|other, _| !is_freed(*other).or_bug(Bug::FreeKeepsViews, || false));
        let freed = &mut self.freed[usize::from(name.user.is_some())];
        if !freed.contains(&name) {
            freed.truncate(MAX_FREED - 1);
            freed.push_front(name);
        }
    }
}

impl<S: Store> Applier<S> {
    /// Returns the view that `cursor` refers to. A range cut needs the `scope` with which it was taken. Any thread may
    /// read the view, without a read gate.
    pub fn cut_view(&self, scope: Option<&CutScope>, cursor: &CutCursor) -> Result<Arc<CutView<S::View>>, MissingView> {
        let name = Name::new(scope, cursor.id);
        let cut = self.cuts.open.get(&name).filter(|cut| cut.has_range_of(scope));
        if cursor.is_inquiry() && cut.is_some() {
            return Err(MissingView::Pending);
        }
        let state = self.state(cursor.group);
        let cut = cut.filter(|cut| cut.only_slot.is_none_or(|slot| slot == cursor.slot));
        let view = cut.and_then(|cut| cut.views.get(&cursor.group));
        let view = view.or_bug(Bug::ViewGoesWithReplica, || view.filter(|_| state.is_some()));
        let view = view.filter(|view| {
            let is_diverged = self.checks.quarantine.overlaps(&view.tablets);
            !is_diverged.or_bug(Bug::CheckWithdrawsAllViews, || !self.diverged_pieces().is_empty())
        });
        let lags = state.is_some_and(|state| state.applied < cursor.slot) && !self.cuts.is_over(name);
        view.cloned().ok_or(if lags { MissingView::Pending } else { MissingView::Gone })
    }

    /// Returns the data of a view that this node keeps, even if a failed check has withdrawn the view.
    #[must_use]
    pub fn pinned_tablets(&self, scope: Option<&CutScope>, id: CutId, group: GroupId) -> Option<&TabletMap> {
        Some(&self.cuts.open.get(&Name::new(scope, id))?.views.get(&group)?.tablets)
    }

    /// Drops the cuts that have expired, and returns the next deadline. The I/O layer calls this after it has applied
    /// entries, and at that deadline.
    pub fn expire_cuts(&mut self, now: Instant) -> Option<Instant> {
        if planted::on(Bug::CutNeverExpires) {
            return None;
        }
        let log_time = |group| {
            self.machines.get(&group).or_bug(Bug::ReplayPinsExpiredCut, || None).map(|machine| machine.state().log_time)
        };
        self.cuts.open.retain(|_, cut| !cut.lifetime.has_expired(now, log_time));
        self.cuts.open.values().filter_map(|cut| cut.lifetime.deadline).min()
    }

    /// Drops all cuts. The I/O layer calls this when the disk's space level falls, because views keep overwritten and
    /// deleted data on the disk.
    pub fn drop_cuts(&mut self) {
        if !planted::on(Bug::LowDiskKeepsViews) {
            self.cuts.open.clear();
        }
    }

    /// Iterates over the cuts for which this node keeps views.
    pub fn open_cuts(&self) -> impl ExactSizeIterator<Item = CutId> {
        self.cuts.open.keys().map(|name| name.id)
    }

    /// Counts the open range cuts of an account, or with `None`, the open cuts of the whole ring.
    #[must_use]
    pub fn count_cuts(&self, account: Option<u64>) -> usize {
        self.cuts.open.values().filter(|cut| cut.scope.as_ref().map(|scope| scope.account) == account).count()
    }

    /// Returns the last backup that was recorded since the previous call.
    pub const fn take_backup_record(&mut self) -> Option<BackupRecord> {
        self.cuts.backup.take()
    }

    /// Returns the last restore point that was recorded since the previous call.
    pub const fn take_restore_point_record(&mut self) -> Option<RestorePointRecord> {
        self.cuts.restore_point.take()
    }
}
