//! Proposes the deletion of expired items, and applies backpressure to writes with a TTL while expiry is behind.
//!
//! One list of expired items is in progress at a time, so writers with many entries in flight could outpace it. While
//! the lists are full and late, the leader therefore admits only a few keys with a TTL for each list. All other
//! commands, including those of sessions, are not affected.

use super::{Leader, Leading};
use crate::codec::Decode as _;
use crate::command::Command;
use crate::effects::ApplierTask;
use crate::entry::EntryKind;
use crate::group::{EXPIRY_GRACE_MICROS, ExpiryList, GroupState};
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, ReplicaState};
use crate::time::{LogTime, Now};
use crate::txn::TxnCommand;
use bytes::Bytes;
use std::time::Duration;

/// The delay of a full list at which backpressure begins.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// Under backpressure, the leader admits one key with a TTL for this many expired items. The share is small, because
/// the keys that are due now were written at a rate that backpressure can no longer lower.
const EXPIRED_PER_ADMITTED: usize = 10;

/// A leader's progress in deleting expired items.
#[derive(Default, Debug)]
pub(super) struct Expiring {
    /// True while the state machine owes a list.
    is_requested: bool,
    /// The earliest deadline in the last list, until nothing is due.
    oldest: Option<LogTime>,
    /// Under backpressure, the number of keys with a TTL that may be written before the next list.
    allowance: Option<usize>,
}

impl Expiring {
    /// Returns true if `command` may be queued, and charges its keys to the allowance. A batch may take only half of
    /// what remains, which leaves room for the writers of single keys.
    pub(super) fn admit(&mut self, command: &Bytes) -> bool {
        let Some(allowance) = &mut self.allowance else { return true };
        let keys = if TxnCommand::is_encoded_in(command) {
            TxnCommand::from_all(command.clone()).map_or(0, |command| command.keys_with_ttl())
        } else {
            Command::from_all(command.clone()).map_or(0, |command| command.operation.keys_with_ttl())
        };
        let fits = keys <= allowance.div_ceil(2);
        if fits {
            *allowance -= keys;
        }
        fits.or_bug(Bug::ExpiryWithoutBackpressure, || true)
    }
}

impl Leader {
    /// Returns the latest deadline that is due, if the log time is known.
    fn due_until(&self, state: &ReplicaState, now: Now) -> Option<LogTime> {
        self.log_time_at(state, now).map(|now| LogTime(now.0.saturating_sub(EXPIRY_GRACE_MICROS)))
    }

    /// Returns for how long the oldest listed item has been due.
    pub(crate) fn expiry_delay(&self, state: &ReplicaState, now: Now) -> Duration {
        let delay = self.expiring.oldest.and_then(|oldest| self.due_until(state, now)?.0.checked_sub(oldest.0));
        Duration::from_micros(delay.unwrap_or(0))
    }
}

impl Leading<'_> {
    /// Asks the state machine for expired items, unless an expiry is already in progress.
    pub(super) fn request_expired(&mut self, cx: &mut Context<'_>) {
        let in_flight = self.is_in_flight(EntryKind::Expire);
        let in_flight =
            in_flight.or_bug(Bug::ExpiryOnlyWhenIdle, || in_flight || self.state.applied < self.state.cursor.through);
        if in_flight || self.leader.expiring.is_requested {
            return;
        }
        let sealed = |state: &GroupState| state.pending.as_ref().is_some_and(|pending| pending.sealed().is_some());
        let report = self.state.report.as_ref();
        let report = report.or_bug(Bug::SealStopsExpiry, || report.filter(|report| !sealed(&report.state)));
        if let Some(next) = report.and_then(|report| report.next_expiry)
            && let Some(due) = self.leader.due_until(self.state, cx.now)
            && next <= due
        {
            self.leader.expiring.is_requested = true;
            cx.effects.tasks.push(ApplierTask::Expired { group: self.state.name.group, due });
        } else {
            self.leader.expiring = Expiring::default();
        }
    }

    /// Proposes the deletion of the expired items that the state machine has listed.
    pub(crate) fn on_expired(&mut self, list: ExpiryList, next_expiry: Option<LogTime>, now: Now) {
        if let Some(report) = &mut self.state.report {
            // Remember the next deadline, so that an empty result does not trigger another request.
            report.next_expiry = next_expiry;
        }
        self.leader.expiring = Expiring { is_requested: false, oldest: list.oldest, allowance: None };
        if list.is_full && self.leader.expiry_delay(self.state, now) > MAX_DELAY {
            self.leader.expiring.allowance = Some(list.items.div_ceil(EXPIRED_PER_ADMITTED));
        }
        if list.items > 0 {
            self.leader.queue_internal(EntryKind::Expire, list.body);
        }
    }
}
