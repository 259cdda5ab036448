//! Limits the rate at which the leaders on one node start operations.
//!
//! Most operations are counted in a sliding window. Leadership transfers and the moves that even out replicas are paced
//! by their cost instead: each delays the next one of its kind. A long copy therefore delays no repair, split or
//! leadership transfer.

use super::{Action, POLL_INTERVAL, Proposal, Reason, Settings, Situation, learners};
use crate::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// Copying this many bytes costs as much as one operation.
pub(super) const BYTES_PER_OPERATION: u64 = 128 << 20;

/// This many moves of empty replicas cost as much as one operation.
const REPLICAS_PER_OPERATION: f64 = 32.0;

/// This many leadership transfers of idle groups cost as much as one operation.
const TRANSFERS_PER_OPERATION: f64 = 256.0;

/// Moving this much of a node's load, in thousandths, costs as much as one operation. Load must not move faster than
/// the nodes can measure and gossip it.
const LOAD_PER_OPERATION: f64 = 100.0;

/// The charge of a proposal against its node's [`Budget`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cost {
    /// No charge. Neither a demotion nor the promotion that undoes it can wait, and they copy nothing.
    Free,
    /// One of [`Settings::operations_per_node`].
    Operation,
    /// A pause before the next leadership transfer.
    Transfer(Duration),
    /// A pause before the next move that evens out replicas or bytes.
    Copy(Duration),
}

impl Cost {
    /// Returns the cost of a proposal of [`super::decide`].
    #[must_use]
    pub fn of(situation: &Situation<'_>, proposal: &Proposal) -> Self {
        let Situation { group, own, settings, .. } = *situation;
        // A draining node gives away all of its load, so it need not wait for measurements.
        let rate = if own.draining { 0 } else { group.load.operations_per_second };
        let load = f64::from(own.load_permille) * rate as f64 / own.operations_per_second.max(rate).max(1) as f64;
        let pause = |operations: f64| {
            let windows = operations.max((load / LOAD_PER_OPERATION).min(1.0)) / optional_limit(settings) as f64;
            Duration::try_from_secs_f64(settings.budget_window.as_secs_f64() * windows).unwrap_or(Duration::MAX)
        };
        let evens_out =
            matches!(proposal.reason, Reason::Fuller { .. } | Reason::Heavier { .. } | Reason::JoiningNode { .. });
        match &proposal.action {
            Action::Demote { .. } => Self::Free,
            Action::ChangeMembers { .. } if learners::restores_vote(situation, proposal) => Self::Free,
            Action::TransferLeader { .. } => Self::Transfer(pause(1.0 / TRANSFERS_PER_OPERATION)),
            Action::ChangeMembers { add, .. } if evens_out && !settings.one_group_per_node() => {
                let each = (group.load.bytes as f64 / BYTES_PER_OPERATION as f64).max(1.0 / REPLICAS_PER_OPERATION);
                Self::Copy(pause(each * add.len() as f64))
            }
            _ => Self::Operation,
        }
    }
}

/// Returns the number of operations per window that are not reserved for repairs.
fn optional_limit(settings: &Settings) -> usize {
    settings.operations_per_node.div_ceil(2)
}

/// The operations that the leaders on one node have started recently.
#[derive(Clone, Default, Debug)]
pub struct Budget {
    started: VecDeque<Instant>,
    /// The end of the pauses of all [`Cost::Transfer`]s so far.
    transfer_at: Instant,
    /// The end of the pauses of all [`Cost::Copy`]s so far.
    copy_at: Instant,
}

impl Budget {
    /// Returns true if another operation may start. Half of the budget is reserved for repairs.
    #[must_use]
    pub fn allows(&self, settings: &Settings, now: Instant, is_repair: bool) -> bool {
        self.left(settings, now, is_repair) > 0
    }

    /// Returns the number of operations that may still start.
    pub(super) fn left(&self, settings: &Settings, now: Instant, is_repair: bool) -> usize {
        let recent = self.started.iter().filter(|at| now.since(**at) < settings.budget_window).count();
        if is_repair { settings.operations_per_node } else { optional_limit(settings) }.saturating_sub(recent)
    }

    /// Returns true if an action must wait for the pause of an earlier one. A poll starts all actions that become due
    /// before the next poll.
    pub(super) fn defers(&self, now: Instant, cost: Cost) -> bool {
        match cost {
            Cost::Free | Cost::Operation => false,
            Cost::Transfer(_) => self.transfer_at > now.after(POLL_INTERVAL),
            Cost::Copy(_) => self.copy_at > now.after(POLL_INTERVAL),
        }
    }

    /// Charges an action to the budget.
    pub fn take(&mut self, settings: &Settings, now: Instant, cost: Cost) {
        match cost {
            Cost::Free => {}
            Cost::Operation => {
                while self.started.front().is_some_and(|at| now.since(*at) >= settings.budget_window) {
                    self.started.pop_front();
                }
                self.started.push_back(now);
            }
            Cost::Transfer(pause) => self.transfer_at = self.transfer_at.max(now).after(pause),
            Cost::Copy(pause) => self.copy_at = self.copy_at.max(now).after(pause),
        }
    }

    /// Shortens the pause after a copy to that of one operation, because its destination has rejected it.
    pub fn refund(&mut self, settings: &Settings, cost: Cost) {
        if let Cost::Copy(pause) = cost {
            let kept = settings.budget_window.div_f64(optional_limit(settings) as f64);
            self.copy_at = Instant(0).after(self.copy_at.since(Instant(0).after(pause.saturating_sub(kept))));
        }
    }
}
