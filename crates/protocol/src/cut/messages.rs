//! The commands of the cut protocol, and their outcomes.

use super::scope::{CutScope, IN_RANGE_TAG, RangeStep};
use crate::check::CheckStep;
use crate::codec::{Decode, DecodeError, Encode};
use crate::ring::{KeyRange, MAX_POSITION_BYTES, Position};
use crate::scan::Scan;
use crate::txn::{Decision, TxnId};
use crate::types::{GroupId, MAX_CLOCK, NodeId, RangeVersion, Slot, Version};
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};
use std::time::Duration;

/// The maximum number of cuts of the whole ring for which a node keeps views.
pub const MAX_CUTS: usize = 2;

/// The longest pause of writes that a cut may request.
pub const MAX_HOLD: Duration = Duration::from_secs(2);

/// The longest time for which a cut is kept without a renewal.
pub const MAX_CUT_TTL: Duration = Duration::from_secs(24 * 3600);

/// The maximum number of unfinished transactions in one group during a cut. It limits the size of a `Pin`.
pub const MAX_CUT_TRANSACTIONS: usize = 1 << 15;

/// The highest version floor.
pub const MAX_FLOOR: Version = MAX_CLOCK;

/// The first byte of an encoded [`CutCommand`]. The other types of commands begin with lower bytes.
const COMMAND_TAG: u8 = 64;

/// The first byte of a [`CutCommand`] that may share an entry.
const BATCHED_TAG: u8 = 65;

/// The ID of a cut. Its text form has 18 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CutId {
    /// A random number that all attempts of one request share.
    pub request: u64,
    /// The attempt. The views of a later attempt replace those of an earlier one.
    pub attempt: u8,
}

codec_struct!(CutId { request, attempt });

impl CutId {
    /// Parses the text form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let number = u128::from_str_radix(text, 16).ok()?;
        Some(Self { request: (number >> 8) as u64, attempt: number as u8 }).filter(|id| id.to_string() == text)
    }

    /// Returns true if `other` is this attempt, or an earlier attempt of the same request.
    pub const fn covers(self, other: Self) -> bool {
        self.request == other.request && self.attempt >= other.attempt
    }
}

impl std::fmt::Display for CutId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}{:02x}", self.request, self.attempt)
    }
}

/// A group's state when it applied a [`CutCommand`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupMark {
    /// The group.
    pub group: GroupId,
    /// The command's slot.
    pub slot: Slot,
    /// The range that the group served. It excludes a range that was sealed for a transfer.
    pub served: KeyRange,
    /// The version of the group's range.
    pub range_version: RangeVersion,
    /// The group's revision, which rises with every change to a value, an intent or a commit record.
    pub revision: Version,
    /// The leader's wall clock, as a version.
    pub clock: Version,
    /// The nodes of the group's members.
    pub members: Vec<NodeId>,
    /// The estimated number of keys.
    pub keys: u64,
    /// The estimated size of the keys and values.
    pub bytes: u64,
}

codec_struct!(GroupMark { group, slot, served, range_version, revision, clock, members, keys, bytes });

/// The effect of a [`CutCommand`]. Every action is safe to apply more than once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CutAction {
    /// Checks that the group can decide entries and would accept a cut.
    Probe {
        /// The cut.
        id: CutId,
    },
    /// Makes the leader pause all writes after this command, until the cut is pinned or freed.
    Hold {
        /// The cut.
        id: CutId,
        /// The limit for the pause.
        hold_ms: u32,
    },
    /// Ends the pause. If the group's data is unchanged since the `Hold`, every member pins a view of it.
    Pin {
        /// The cut.
        id: CutId,
        /// The mark that the `Hold` returned.
        held: GroupMark,
        /// The committed transactions that still have intents in this group.
        decisions: Vec<(TxnId, Decision)>,
        /// How long the nodes keep the views.
        ttl_ms: u32,
    },
    /// Like [`Self::Probe`], and also checks that the group's feature level allows a [`Self::Mark`].
    ProbeMark {
        /// The cut.
        id: CutId,
        /// False if the node needs no room for another cut.
        has_views: bool,
    },
    /// Like [`Self::Pin`], and on success also raises the revision before any paused write is applied.
    Mark {
        /// The cut.
        id: CutId,
        /// The state that the `Hold` returned.
        held: GroupMark,
        /// The committed transactions that still have intents in this group.
        decisions: Vec<(TxnId, Decision)>,
        /// How long the nodes keep the views. With 0, they pin none.
        ttl_ms: u32,
        /// The highest revision that any group's `Hold` returned.
        to: Version,
    },
    /// Restarts the TTL of a cut. It affects all of a member node's views, including those of other groups.
    Renew {
        /// The cut.
        id: CutId,
        /// The new TTL.
        ttl_ms: u32,
    },
    /// Ends the pause, and drops all views of a cut on the members' nodes.
    Free {
        /// The cut.
        id: CutId,
    },
    /// Makes all later versions higher than `above`.
    RaiseFloor {
        /// The floor.
        above: Version,
    },
    /// Tells the members' nodes that a backup is complete, for monitoring.
    RecordBackup {
        /// The time since the backup's cut was taken.
        age_ms: u64,
        /// The number of keys in the backup.
        keys: u64,
        /// The size of the backup's files.
        bytes: u64,
    },
    /// Tells the members' nodes that a continuous backup has stored a restore point, for monitoring.
    RecordRestorePoint {
        /// The time since the restore point.
        age_ms: u64,
        /// The time between restore points, or 0 if an operator has ended the continuous backup.
        every_ms: u64,
    },
    /// Advances a [replica check](crate::check), which also pins views between two entries.
    Check {
        /// The step.
        step: CheckStep,
    },
    /// Like [`Self::RaiseFloor`], for [range reads](crate::range). It is queued and batched like a write, so readers
    /// can neither overtake writers nor interrupt a cut.
    RaiseRevision {
        /// The lowest revision afterwards.
        to: Version,
    },
    /// Asks the leader to pause writes for a range read. The outcome does not say whether it has done so.
    Pause {
        /// The read's random ID.
        reader: u64,
        /// The whole range of the read.
        scan: Scan,
    },
    /// Ends a `Pause`, and raises the revision before any paused write is applied.
    Resume {
        /// The read's random ID.
        reader: u64,
        /// The lowest revision afterwards.
        to: Version,
    },
    /// Succeeds if every rollback that loses a version above `since` resets the group's watches. It needs wire version
    /// 12.
    CheckContinuity {
        /// A mark.
        since: Version,
    },
    /// Pins a range cut without a pause, if the group serves the whole range and the anchors of its intents.
    PinAlone {
        /// The cut.
        id: CutId,
        /// How long the nodes keep the views.
        ttl_ms: u32,
    },
    /// A `Probe`, `Hold`, `Pin`, `PinAlone`, `Renew` or `Free` of a range cut. It needs wire version 12.
    InRange {
        /// The reader and the range.
        scope: CutScope,
        /// The action.
        step: RangeStep,
    },
}

codec_enum!(CutAction {
    1 => Probe { id },
    2 => Hold { id, hold_ms },
    3 => Pin { id, held, decisions, ttl_ms },
    4 => Renew { id, ttl_ms },
    5 => Free { id },
    6 => RaiseFloor { above },
    7 => RecordBackup { age_ms, keys, bytes },
    8 => Check { step },
    9 => RaiseRevision { to },
    10 => Pause { reader, scan },
    11 => Resume { reader, to },
    12 => ProbeMark { id, has_views },
    13 => Mark { id, held, decisions, ttl_ms, to },
    14 => RecordRestorePoint { age_ms, every_ms },
    15 => CheckContinuity { since },
    16 => PinAlone { id, ttl_ms },
    17 => InRange { scope, step },
});

/// A logged command of the cut protocol. It has an entry of its own, unless it belongs to a range read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutCommand {
    /// The position whose owner must apply the command.
    pub at: Position,
    /// The effect.
    pub action: CutAction,
}

impl CutCommand {
    /// Returns true if an encoded command has this type, and needs an entry of its own.
    #[must_use]
    pub fn is_encoded_in(command: &[u8]) -> bool {
        command.first() == Some(&COMMAND_TAG)
    }

    /// Returns true if an encoded command has this type, and may share an entry.
    #[must_use]
    pub fn is_batched(command: &[u8]) -> bool {
        command.first() == Some(&BATCHED_TAG)
    }

    /// Returns the account of an encoded command of a range cut, without decoding the whole command.
    #[must_use]
    pub fn account_in(command: &Bytes) -> Option<u64> {
        let mut rest = Self::is_encoded_in(command).then(|| command.slice(1..))?;
        Position::decode(&mut rest).ok()?;
        u8::decode(&mut rest).ok().filter(|tag| *tag == IN_RANGE_TAG)?;
        u64::decode(&mut rest).ok()
    }

    const fn tag(&self) -> u8 {
        match self.action {
            CutAction::RaiseRevision { .. } | CutAction::Pause { .. } | CutAction::Resume { .. } => BATCHED_TAG,
            _ => COMMAND_TAG,
        }
    }

    /// Returns true if the command respects all limits.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let fits = |millis: u32, limit: Duration| u128::from(millis) <= limit.as_millis();
        self.at.0.len() <= MAX_POSITION_BYTES
            && match &self.action {
                CutAction::Hold { hold_ms, .. } => fits(*hold_ms, MAX_HOLD),
                CutAction::Pin { decisions, ttl_ms, .. } | CutAction::Mark { decisions, ttl_ms, .. } => {
                    decisions.len() <= MAX_CUT_TRANSACTIONS && fits(*ttl_ms, MAX_CUT_TTL)
                }
                CutAction::Renew { ttl_ms, .. } => fits(*ttl_ms, MAX_CUT_TTL),
                CutAction::RaiseFloor { above } => *above <= MAX_FLOOR,
                CutAction::InRange { scope, .. } => scope.allows(self.action.step()),
                CutAction::PinAlone { .. } => false,
                CutAction::Probe { .. }
                | CutAction::ProbeMark { .. }
                | CutAction::Free { .. }
                | CutAction::RecordBackup { .. }
                | CutAction::RecordRestorePoint { .. }
                | CutAction::RaiseRevision { .. }
                | CutAction::Pause { .. }
                | CutAction::Resume { .. }
                | CutAction::CheckContinuity { .. }
                | CutAction::Check { .. } => true,
            }
    }
}

impl Encode for CutCommand {
    fn encode(&self, out: &mut BytesMut) {
        self.tag().encode(out);
        self.at.encode(out);
        self.action.encode(out);
    }
}

impl Decode for CutCommand {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        match u8::decode(from)? {
            tag @ (COMMAND_TAG | BATCHED_TAG) => {
                let command = Self { at: Decode::decode(from)?, action: Decode::decode(from)? };
                (command.tag() == tag).then_some(command).ok_or(DecodeError::Invalid("the tag of a cut command"))
            }
            tag => Err(DecodeError::Tag { what: "CutCommand", tag: tag.into() }),
        }
    }
}

/// An instruction to the I/O layer: send a command to the leader of the group that owns [`CutCommand::at`]. The I/O
/// layer follows redirects, and repeats the command until it has a [`CutOutcome`] or the request's deadline passes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutCall {
    /// The command.
    pub command: CutCommand,
    /// How long to wait before sending.
    pub delay: Duration,
    /// False for a clean-up command. It is sent even after the deadline, and its outcome is not reported.
    pub is_awaited: bool,
}

/// The outcome of a [`CutCommand`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CutOutcome {
    /// The command has succeeded.
    Done {
        /// The group's state.
        mark: GroupMark,
    },
    /// A `Hold` has succeeded.
    Held {
        /// The group's state.
        mark: GroupMark,
        /// The group's commit records.
        committed: Vec<(TxnId, Decision)>,
        /// The transactions that have exclusive intents in the group.
        writers: Vec<TxnId>,
    },
    /// This attempt cannot succeed, for example because the group has changed since the `Hold`.
    Changed,
    /// The leader's node has no room for another cut of this kind.
    TooManyCuts {
        /// The open cuts of the whole ring, or for a range cut, those of its user.
        open: Vec<CutId>,
    },
    /// The group's feature level does not allow cuts yet.
    Unsupported,
    /// A `Pause` has been applied.
    Paused {
        /// The group's state.
        mark: GroupMark,
        /// The anchors outside the read's range of the exclusive intents inside it, or `None` if there are too many.
        anchors: Option<Vec<Position>>,
    },
    /// The `Hold` of a range cut has succeeded.
    HeldRange {
        /// The group's state.
        mark: GroupMark,
        /// The group's commit records of transactions that have prepared a key of the range.
        committed: Vec<(TxnId, Decision)>,
        /// The transactions that have exclusive intents in the group's part of the range.
        writers: Vec<TxnId>,
        /// The anchors of those intents that lie outside both the range and the group.
        anchors: Vec<Position>,
    },
}

// The tags do not overlap with those of `Outcome` and `TxnOutcome`.
codec_enum!(CutOutcome {
    64 => Done { mark },
    65 => Held { mark, committed, writers },
    66 => Changed,
    67 => TooManyCuts { open },
    68 => Unsupported,
    69 => Paused { mark, anchors },
    70 => HeldRange { mark, committed, writers, anchors },
});

impl CutOutcome {
    pub(crate) fn is_encoded_in(outcome: &[u8]) -> bool {
        outcome.first().is_some_and(|tag| *tag >= 64)
    }
}

/// The reason why a node cannot serve a page of a cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingView {
    /// The node's replica has not applied the `Pin` yet.
    Pending,
    /// The node has dropped the view, or never had it.
    Gone,
}

codec_enum!(MissingView { 1 => Pending, 2 => Gone });

/// The summary of a complete backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupRecord {
    /// The time of the backup's cut in milliseconds since the Unix epoch, by a leader's clock.
    pub time_ms: u64,
    /// The number of keys.
    pub keys: u64,
    /// The size of the backup's files.
    pub bytes: u64,
}

/// The last restore point of a continuous backup, or its end. The end is a dated record too, so that it overrides the
/// restore points of nodes that missed it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestorePointRecord {
    /// The time in milliseconds since the Unix epoch, by a leader's clock.
    pub time_ms: u64,
    /// The time between restore points, or 0 for the end.
    pub every_ms: u64,
}

impl RestorePointRecord {
    /// How late a restore point may be, for example during a rollout.
    const GRACE_MS: u64 = 5 * 60 * 1_000;

    /// Returns the time after which the next restore point is overdue, or `None` if none is expected.
    #[must_use]
    pub fn due_ms(self) -> Option<u64> {
        (self.every_ms > 0).then(|| self.time_ms.saturating_add(self.every_ms).saturating_add(Self::GRACE_MS))
    }
}
