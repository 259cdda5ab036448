//! Pauses a leader's proposals between the `Pause` and the `Resume` of range reads.
//!
//! The reader detects every write between its two commands, so a pause may end at any time or never begin. Pauses have
//! their own budget and wait for the holds of cuts, so readers cannot prevent a backup.

use super::{COMMAND_OVERHEAD, Leader, Leading};
use crate::codec::Decode as _;
use crate::cut::{CutAction, CutCommand};
use crate::time::{Instant, Now};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest pause, even if several readers share it.
const MAX_PAUSE: Duration = Duration::from_millis(400);

/// In the long run, readers pause a leader for at most `1 / PAUSE_SHARE` of its time.
const PAUSE_SHARE: u32 = 3;

/// The pause time by which a leader may exceed its share and still begin a pause at any time.
const PAUSE_BURST: Duration = Duration::from_millis(200);

/// The maximum number of readers that share a pause.
const MAX_READERS: usize = 1_024;

/// The pauses of one leader.
#[derive(Default, Debug)]
pub(super) struct Pauses {
    /// The start and the latest end of the current pause.
    current: Option<(Instant, Instant)>,
    /// The readers that have yet to resume.
    readers: BTreeSet<u64>,
    /// The time at which the budget is full again. Each pause postpones it by `PAUSE_SHARE` times its length.
    repaid_at: Instant,
}

impl Pauses {
    /// Returns the end of the current pause, if there is one. Charges a pause that has just ended to the budget.
    pub(super) fn paused_until(&mut self, now: Instant) -> Option<Instant> {
        let (start, end) = self.current?;
        if now < end && !self.readers.is_empty() {
            return Some(end);
        }
        let repaid_at = self.repaid_at.max(start).after(end.min(now).since(start) * PAUSE_SHARE);
        *self = Self { repaid_at, ..Self::default() };
        None
    }

    /// Returns true if the leader is now paused for `reader`.
    fn begin(&mut self, reader: u64, now: Now) -> bool {
        if self.paused_until(now.instant).is_none() {
            let mut length = MAX_PAUSE;
            if self.repaid_at > now.instant.after(PAUSE_BURST * PAUSE_SHARE) {
                // Leaders without a budget pause at the same times of day, or else their pauses might never overlap.
                let period = (MAX_PAUSE * PAUSE_SHARE).as_micros() as u64;
                length = length.saturating_sub(Duration::from_micros(now.wall.0 % period));
            }
            self.current = (!length.is_zero()).then(|| (now.instant, now.instant.after(length)));
        }
        if self.current.is_some() && self.readers.len() < MAX_READERS {
            self.readers.insert(reader);
        }
        self.readers.contains(&reader)
    }

    /// Returns true if the leader was paused for `reader`.
    fn end(&mut self, reader: u64, now: Instant) -> bool {
        let was_paused = self.readers.remove(&reader);
        self.paused_until(now);
        was_paused
    }
}

impl Leading<'_> {
    /// Returns the place of a new command in the queue, and begins or ends a pause if the command asks for it. The
    /// order is: the commands of cuts, those that begin a pause, those that end one, and all others.
    pub(super) fn place_command(&mut self, command: &Bytes, now: Now) -> usize {
        let Leader { queue, pauses, .. } = &mut *self.leader;
        let state = self.state.report.as_ref().map(|report| &report.state);
        let overtakes = decode(command).is_some_and(|CutCommand { at, action }| match action {
            CutAction::Pause { reader, .. } => {
                state.is_some_and(|state| state.allows(&action) && state.serves(&at.0)) && pauses.begin(reader, now)
            }
            CutAction::Resume { reader, .. } => pauses.end(reader, now.instant),
            _ => false,
        });
        if !overtakes {
            return queue.len();
        }
        queue.iter().take_while(|(_, it)| CutCommand::is_encoded_in(it) || is_due(it, true)).count()
    }
}

impl Leader {
    /// Returns the size of an entry with the `Pause` and `Resume` commands that are due at the front of the queue.
    pub(super) fn pause_batch_bytes(&self, is_paused: bool) -> Option<usize> {
        let due = self.queue.iter().take_while(|(_, command)| is_due(command, is_paused));
        let bytes: usize = due.map(|(_, command)| COMMAND_OVERHEAD + command.len()).sum();
        (bytes > 0).then_some(COMMAND_OVERHEAD + bytes)
    }
}

/// Returns true for a `Pause`, and for a `Resume` outside a pause. The `Resume` commands of one pause thus share an
/// entry, in which they do not invalidate each other.
pub(super) fn is_due(command: &Bytes, is_paused: bool) -> bool {
    match decode(command).map(|command| command.action) {
        Some(CutAction::Pause { .. }) => true,
        Some(CutAction::Resume { .. }) => !is_paused,
        _ => false,
    }
}

fn decode(command: &Bytes) -> Option<CutCommand> {
    if CutCommand::is_batched(command) { CutCommand::from_all(command.clone()).ok() } else { None }
}
