//! Pauses a leader's proposals between the `Hold` and the `Pin` of a [cut](crate::cut).
//!
//! A pause only helps a cut succeed. Safety comes from the `Pin`, which fails if the group has changed. The pause may
//! therefore end at any time, and a new leader does not inherit it.
//!
//! Backups and range cuts have separate budgets and queue limits, and each account gets only a part of the latter.

use super::Leading;
use crate::codec::Decode as _;
use crate::cut::{CutAction, CutCommand, CutId, MAX_HOLD, MAX_RANGE_HOLD};
use crate::effects::{Refused, Reply};
use crate::entry::EntryKind;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::ring::Position;
use crate::time::Instant;
use crate::types::RequestId;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The limits of a [`Budget`].
struct Limits {
    /// In the long run, the leader is paused for at most `1 / share` of its time.
    share: u32,
    /// The pause time by which a leader may exceed its share and still begin a pause. It allows a few quick retries.
    burst: Duration,
    /// The longest pause, even if several holds overlap.
    longest: Duration,
}

/// The limits for cuts of the whole ring.
const BACKUPS: Limits = Limits { share: 10, burst: Duration::from_millis(500), longest: MAX_HOLD };

/// The limits for the range cuts of one account.
const ACCOUNT: Limits = Limits { share: 20, burst: Duration::from_millis(250), longest: MAX_RANGE_HOLD };

/// The limits for all range cuts. The burst exceeds an account's burst and longest pause, so no account can use it up.
const READERS: Limits = Limits { share: 10, burst: Duration::from_millis(1_500), longest: MAX_RANGE_HOLD };

/// The maximum number of cut commands in a leader's queue, apart from those of range cuts.
const MAX_QUEUED: usize = 64;

/// The maximum number of queued commands of range cuts: of one account, and of all.
const MAX_QUEUED_FOR_ACCOUNT: usize = 16;
const MAX_QUEUED_FOR_READERS: usize = 256;

/// In the long run, a leader accepts one command of an account in this time. Cut commands overtake writes, so an
/// unlimited stream of them would starve the writers.
const COMMAND_INTERVAL: Duration = Duration::from_millis(5);

/// How far an account may be ahead of that rate.
const COMMAND_BURST: Duration = Duration::from_secs(1);

/// The number of accounts that a leader remembers.
const MAX_ACCOUNTS: usize = 256;

/// The number of cuts that a [`Holder`] remembers, so that a late or repeated `Hold` causes no further pause.
const MAX_RECENT: usize = 16;

/// Accounts for pauses.
#[derive(Default, Debug)]
struct Budget {
    /// The start of the current pause.
    paused_at: Option<Instant>,
    /// The time at which the budget is full again. Each pause postpones it by `share` times its length.
    repaid_at: Instant,
}

impl Budget {
    /// Returns the end of the current pause, which is the latest of `ends`. Charges a pause that has just ended.
    fn settle(&mut self, ends: impl Iterator<Item = Instant>, limits: &Limits, now: Instant) -> Option<Instant> {
        let start = self.paused_at?;
        let end = ends.max().unwrap_or(start);
        if now < end {
            return Some(end);
        }
        self.paused_at = None;
        self.repaid_at = self.repaid_at.max(start).after(end.since(start) * limits.share);
        None
    }

    /// Returns true if a hold may begin or join a pause. The budget must be settled.
    fn allows(&self, limits: &Limits, now: Instant) -> bool {
        self.paused_at.is_some() || self.repaid_at <= now.after(limits.burst * limits.share)
    }

    /// Returns the longest hold that can begin now.
    fn longest_hold(&self, limits: &Limits, now: Instant) -> Duration {
        self.paused_at.unwrap_or(now).after(limits.longest).since(now)
    }
}

/// The holds of all backups, or of one account. Overlapping holds share one pause.
#[derive(Default, Debug)]
struct Holder {
    /// The recent cuts, each with the time at which its hold ends or has ended.
    recent: VecDeque<(CutId, Instant)>,
    budget: Budget,
    /// For an account: the time at which it has paid for its commands so far.
    commands_paid_at: Instant,
}

impl Holder {
    fn paused_until(&mut self, limits: &Limits, now: Instant) -> Option<Instant> {
        self.budget.settle(self.recent.iter().map(|(_, end)| *end), limits, now)
    }

    fn knows(&self, id: CutId) -> bool {
        self.recent.iter().any(|(known, _)| known.covers(id))
    }

    fn begin(&mut self, id: CutId, hold: Duration, limits: &Limits, now: Instant) {
        let end = now.after(hold.min(self.budget.longest_hold(limits, now)));
        let end = end.or_bug(Bug::HoldNeverLapses, || Instant(u64::MAX));
        self.budget.paused_at.get_or_insert(now);
        self.remember(id, end.or_bug(Bug::HoldIgnored, || now));
    }

    fn remember(&mut self, id: CutId, end: Instant) {
        self.recent.truncate(MAX_RECENT - 1);
        self.recent.push_front((id, end));
    }
}

/// The holds of one leader. Its methods take the account of a range cut, or `None` for a cut of the whole ring.
#[derive(Default, Debug)]
pub(super) struct Holds {
    backups: Holder,
    accounts: BTreeMap<u64, Holder>,
    /// The budget that all accounts share.
    readers: Budget,
}

impl Holds {
    /// Returns the end of the current pause, if there is one. Charges a pause that has just ended to its budget.
    pub(super) fn paused_until(&mut self, now: Instant) -> Option<Instant> {
        let ends = self.accounts.values().flat_map(|holder| &holder.recent).map(|(_, end)| *end);
        self.readers.settle(ends, &READERS, now).max(self.backups.paused_until(&BACKUPS, now))
    }

    /// Returns a holder and its limits, after settling all budgets that concern it.
    fn holder(&mut self, account: Option<u64>, now: Instant) -> (&mut Holder, &'static Limits) {
        self.paused_until(now);
        let Some(account) = account else { return (&mut self.backups, &BACKUPS) };
        if self.accounts.len() >= MAX_ACCOUNTS
            && !self.accounts.contains_key(&account)
            && let Some(idlest) = self.accounts.iter().min_by_key(|(_, it)| it.commands_paid_at).map(|(key, _)| *key)
        {
            self.accounts.remove(&idlest);
        }
        let holder = self.accounts.entry(account).or_default();
        holder.paused_until(&ACCOUNT, now);
        (holder, &ACCOUNT)
    }

    fn has_budget(&mut self, account: Option<u64>, now: Instant) -> bool {
        let (holder, limits) = self.holder(account, now);
        holder.budget.allows(limits, now) && (account.is_none() || self.readers.allows(&READERS, now))
    }

    /// Returns true if the leader accepts a command, and counts the command against its account.
    fn admit(&mut self, action: &CutAction, now: Instant) -> bool {
        let account = action.scope().map(|scope| scope.account);
        // Rejecting the `Probe` makes the cut wait before it has paused any group.
        if matches!(action.step(), CutAction::Probe { .. } | CutAction::ProbeMark { .. })
            && !self.has_budget(account, now)
        {
            return false;
        }
        if account.is_none() {
            return true;
        }
        let (holder, _) = self.holder(account, now);
        let ends_hold = matches!(action.step(), CutAction::Pin { id, .. } | CutAction::Free { id }
            if holder.recent.iter().any(|(known, end)| known == id && now < *end));
        let is_admitted = ends_hold || holder.commands_paid_at <= now.after(COMMAND_BURST);
        if is_admitted {
            holder.commands_paid_at = holder.commands_paid_at.max(now).after(COMMAND_INTERVAL);
        }
        is_admitted
    }

    fn begin(&mut self, account: Option<u64>, id: CutId, hold: Duration, now: Instant) {
        if self.has_budget(account, now) && !self.holder(account, now).0.knows(id) {
            let hold = if account.is_some() { hold.min(self.readers.longest_hold(&READERS, now)) } else { hold };
            let (holder, limits) = self.holder(account, now);
            holder.begin(id, hold, limits, now);
            if account.is_some() {
                self.readers.paused_at.get_or_insert(now);
            }
        }
    }

    fn end(&mut self, account: Option<u64>, id: CutId, now: Instant) {
        let (holder, _) = self.holder(account, now);
        holder.recent.retain(|(known, _)| !id.covers(*known));
        holder.remember(id, now);
    }
}

/// Returns true if a command of `account` fits into a queue whose cut commands belong to the accounts `queued`.
fn has_room(queued: &[Option<u64>], account: Option<u64>) -> bool {
    let own = queued.iter().filter(|other| **other == account).count();
    match account {
        None => own < MAX_QUEUED,
        Some(_) => own < MAX_QUEUED_FOR_ACCOUNT && queued.iter().flatten().count() < MAX_QUEUED_FOR_READERS,
    }
}

impl Leading<'_> {
    /// Queues a cut command ahead of all other commands, because it may have to end their pause. The commands of range
    /// cuts follow those of backups.
    pub(super) fn queue_cut_command(&mut self, request: RequestId, command: Bytes, cx: &mut Context<'_>) {
        let queued = self.leader.queue.iter().take_while(|(_, it)| CutCommand::is_encoded_in(it));
        let queued = Vec::from_iter(queued.map(|(_, it)| CutCommand::account_in(it)));
        let account = CutCommand::account_in(&command);
        let refused = match CutCommand::from_all(command.clone()).ok().filter(CutCommand::is_well_formed) {
            None => Refused::Invalid("the cut command is malformed".to_owned()),
            Some(it) if !self.state.report.as_ref().is_some_and(|report| report.state.knows_cut_action(&it.action)) => {
                Refused::Later("the group's feature level does not allow the command yet".to_owned())
            }
            Some(it) if !has_room(&queued, account) || !self.leader.holds.admit(&it.action, cx.now.instant) => {
                Refused::Overloaded
            }
            Some(_) => {
                let place = queued.iter().take_while(|other| account.is_some() || other.is_none()).count();
                self.leader.queue_bytes += command.len();
                return self.leader.queue.insert(place, (request, command));
            }
        };
        cx.reply(request, Reply::Refused(refused));
    }

    /// Returns the first queued command if it is a cut command.
    pub(super) fn next_cut_command(&self) -> Option<Bytes> {
        self.leader.queue.front().map(|(_, command)| command).filter(|it| CutCommand::is_encoded_in(it)).cloned()
    }

    /// Proposes `command`, the first in the queue, in an entry of its own.
    pub(super) fn propose_cut_command(&mut self, command: Bytes, cx: &mut Context<'_>) {
        let (holds, now) = (&mut self.leader.holds, cx.now.instant);
        // A `Hold` for a position that the group does not serve fails, and its `Free` may go to the new owner.
        let serves = |at: &Position| self.state.report.as_ref().is_some_and(|report| report.state.serves(&at.0));
        if let Ok(CutCommand { at, action }) = CutCommand::from_all(command) {
            let account = action.scope().map(|scope| scope.account);
            match action.step() {
                CutAction::Hold { id, hold_ms } if serves(&at) => {
                    holds.begin(account, *id, Duration::from_millis((*hold_ms).into()), now);
                }
                CutAction::Pin { id, .. } | CutAction::Mark { id, .. } | CutAction::Free { id } => {
                    holds.end(account, *id, now);
                }
                _ => {}
            }
        }
        let (body, waiting) = self.leader.take_batch(0);
        self.propose(EntryKind::Commands, body, waiting, cx);
    }
}
