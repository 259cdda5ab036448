//! The deterministic effects of group operation entries on a group's replicated state.
//!
//! Each entry is validated when it is applied, because its proposer may have seen an older state. An invalid entry has
//! no effect.

use super::claims::KeptRange;
use super::{
    Begin, Decide, Import, MAX_ABSORBED, MAX_CHILDREN, MAX_RECOVERED, MAX_TRANSFERS_IN, OperationId, OutboxItem,
    Pending, Prepare, RangeTransfer, Recover, RecoveryRecord, Resolve, SealedRange, Split,
};
use crate::group::Rule;
use crate::group::count::half;
use crate::group::{Configuration, GroupState, Link, Links, Member, Role};
use crate::history::Gaps;
use crate::planted::{self, Bug, OrBug};
use crate::ring::KeyRange;
use crate::types::{ConfigurationVersion, Incarnation, LinksVersion, NodeId, OperationCounter, Slot};
use bytes::Bytes;

/// Offsets between the log times of two groups are rounded if they are smaller than this.
const CLOCK_STEP_MICROS: i64 = 1_000_000;

/// The largest offset between two groups' log times that is rounded down to zero. An offset this small is assumed to be
/// just the time that the range transfer took.
pub(crate) const TRANSFER_MICROS: i64 = 250_000;

/// Rounds the offset between two groups' log times. A range transfer adds this offset to imported TTL deadlines.
///
/// Imported tablet pieces carry the offset, and only pieces with equal offsets can be joined. A small offset is mostly
/// the time since the source group's vote, so it is rounded to zero or to `CLOCK_STEP_MICROS`. Rounding down moves
/// deadlines earlier, so the target's leader then stops its log time for as long.
pub(crate) fn round_offset(offset_micros: i64) -> i64 {
    match offset_micros {
        offset if offset.abs() >= CLOCK_STEP_MICROS => offset,
        offset if offset > TRANSFER_MICROS => CLOCK_STEP_MICROS,
        _ => 0,
    }
}

/// A range change that the applier must also carry out in the data store.
#[expect(clippy::large_enum_variant, reason = "there are few of them at any time")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeChange {
    /// A split has created a child group with this initial state.
    Split(Box<GroupState>),
    /// A recovery has replaced the group with a new one that has this initial state.
    Recovered(Box<GroupState>),
    /// The group must import a range from the local source replica.
    Gained {
        /// The operation's id.
        operation: OperationId,
        /// The source group and the range.
        transfer: RangeTransfer,
        /// The range's metadata at the seal.
        sealed_range: SealedRange,
        /// The target's log time minus the source's.
        offset_micros: i64,
    },
    /// The group has given up a range.
    Lost {
        /// The operation's id.
        operation: OperationId,
        /// The range that has moved.
        moving: KeyRange,
        /// The slot of the commit in the target's log.
        committed: Slot,
    },
}

/// Returns the union of two adjacent, disjoint ranges. If together they cover the ring, the result starts at
/// `inner.start`.
#[must_use]
pub fn joined(inner: &KeyRange, outer: &KeyRange) -> Option<KeyRange> {
    // The second range must not wrap around into the first.
    let follow = |first: &KeyRange, second: &KeyRange| {
        first.end == second.start && (second.end == first.start || !first.contains(&second.end))
    };
    if inner.is_whole() || outer.is_whole() {
        None
    } else if follow(inner, outer) {
        Some(KeyRange { start: inner.start.clone(), end: outer.end.clone() })
    } else if follow(outer, inner) {
        Some(KeyRange { start: outer.start.clone(), end: inner.end.clone() })
    } else {
        None
    }
}

/// Returns `range` without `moving`; `None` unless `moving` is a proper prefix or suffix of it.
#[must_use]
pub fn remainder(range: &KeyRange, moving: &KeyRange) -> Option<KeyRange> {
    let inside = range.contains(&moving.start) && !moving.is_whole();
    if !inside || range.start == moving.start && range.end == moving.end {
        None
    } else if range.start == moving.start && range.contains(&moving.end) {
        Some(KeyRange { start: moving.end.clone(), end: range.end.clone() })
    } else if range.end == moving.end {
        Some(KeyRange { start: range.start.clone(), end: moving.start.clone() })
    } else {
        None
    }
}

impl GroupState {
    /// Returns this group's current range, members and versions, in the form in which its ring neighbours store them.
    #[must_use]
    pub fn link(&self) -> Link {
        Link::of(self.group, &self.configuration, self.range_version, &self.range)
    }

    /// Returns the range that the group serves, which excludes a sealed part; `None` if all of it is sealed.
    #[must_use]
    pub fn served(&self) -> Option<KeyRange> {
        match self.pending.as_ref().and_then(Pending::sealed) {
            None => Some(self.range.clone()),
            Some(sealed) => remainder(&self.range, sealed),
        }
    }

    /// Returns the reason why the split is invalid, if it is.
    #[must_use]
    pub fn split_refusal(&self, split: &Split) -> Option<&'static str> {
        if self.pending.is_some() {
            Some("the group has a pending operation")
        } else if split.range_version != self.range_version {
            Some("the group's range has changed")
        } else if split.child == self.group || split.at == self.range.start || !self.range.contains(&split.at) {
            Some("the boundary is not strictly inside the group's range")
        } else {
            None
        }
    }

    /// Applies a `Split` entry, and returns the child's initial state; `None` if the entry is invalid. This group keeps
    /// the lower part of the range.
    pub fn split(&mut self, split: &Split, slot: Slot) -> Option<GroupState> {
        if self.split_refusal(split).is_some() {
            return None;
        }
        let alone = self.range.is_whole();
        let range_version = if split.keeps_version { self.range_version } else { self.range_version.next() };
        let upper = KeyRange { start: split.at.clone(), end: self.range.end.clone() };
        self.range.end = split.at.clone();
        self.range_version = range_version;
        self.range_changed_at = slot;
        let members: Vec<Member> = self
            .configuration
            .members
            .iter()
            .map(|member| Member { incarnation: Incarnation(1), ..member.clone() })
            .collect();
        let mut child = Self {
            group: split.child,
            applied: Slot(1),
            configuration: Configuration { version: ConfigurationVersion(1), members },
            range_version,
            range: upper,
            links: Links {
                version: LinksVersion(1),
                predecessor: self.link(),
                successor: self.links.successor.clone(),
            },
            pending: None,
            operations: OperationCounter(0),
            outbox: Vec::new(),
            absorbed: Vec::new(),
            children: Vec::new(),
            transfers_in: Vec::new(),
            transfers_pruned_through: Slot(0),
            recovered: Vec::new(),
            range_changed_at: Slot(1),
            keys: half(self.keys),
            bytes: half(self.bytes),
            has_exact_counts: false,
            history: self.history.inherited(),
            ..self.clone()
        };
        if alone {
            child.links.successor = self.link();
        }
        self.keys = self.keys.wrapping_sub(child.keys);
        self.bytes = self.bytes.wrapping_sub(child.bytes);
        self.has_exact_counts = false;
        self.children.push((split.child, slot));
        let too_many = self.children.len().saturating_sub(MAX_CHILDREN);
        self.children.drain(..too_many);
        self.links.version = self.links.version.next();
        self.links.successor = child.link();
        if alone {
            self.links.predecessor = child.link();
        }
        Some(child)
    }

    /// Returns the reason why the `Recover` entry is invalid, if it is.
    #[must_use]
    pub fn recover_refusal(&self, recover: &Recover) -> Option<&'static str> {
        let survives = |node: &NodeId| self.configuration.member(*node).is_some();
        let sorted = recover.survivors.windows(2).all(|pair| pair[0] < pair[1]);
        let holds = |kept: &KeptRange| self.range.encloses(&kept.range) && kept.range_version >= self.range_version;
        if self.pending.is_some() {
            Some("the group has a pending operation")
        } else if recover.range_version != self.range_version {
            Some("the group's range has changed")
        } else if recover.child == self.group || !recover.survivors.contains(&recover.leader) || !sorted {
            Some("the entry names no new group")
        } else if !recover.survivors.iter().all(survives) {
            Some("a survivor is not a member")
        } else if !recover.kept.as_ref().is_none_or(holds) {
            Some("the kept range is not part of the group's range")
        } else {
            None
        }
    }

    /// Applies a `Recover` entry, which ends this group and replaces it with a new one. Returns the new group's initial
    /// state; `None` if the entry is invalid. The new group inherits the operation outcomes that this group has not yet
    /// delivered.
    pub fn recover(&mut self, recover: &Recover, slot: Slot) -> Option<GroupState> {
        if self.recover_refusal(recover).is_some() {
            return None;
        }
        let first = Slot(1);
        let (range, range_version) = match &recover.kept {
            Some(kept) => (kept.range.clone(), kept.range_version.next()),
            None => (self.range.clone(), self.range_version.next()),
        };
        let (kept, lost): (Vec<_>, Vec<_>) =
            self.configuration.members.iter().cloned().partition(|member| recover.survivors.contains(&member.node));
        let members = kept
            .into_iter()
            .map(|member| Member { incarnation: Incarnation(1), role: Role::Voter, ..member })
            .collect();
        let mut child = Self {
            group: recover.child,
            applied: first,
            // The version increases, so that peers prefer the new members to the old ones.
            configuration: Configuration { version: self.configuration.version.next(), members },
            range_version,
            has_exact_counts: self.has_exact_counts && range == self.range,
            range,
            transfers_in: self.transfers_in.iter().map(|gain| Import { at: first, ..*gain }).collect(),
            transfers_pruned_through: Slot(0),
            children: self.children.iter().map(|(child, _)| (*child, first)).collect(),
            absorbed: self.absorbed.iter().map(|(group, _)| (*group, first)).collect(),
            range_changed_at: first,
            history: self.history.inherited(),
            ..self.clone()
        };
        child.absorbed.push((self.group, first));
        let too_many = child.absorbed.len().saturating_sub(MAX_ABSORBED);
        child.absorbed.drain(..too_many);
        child.outbox = self.outbox.iter().filter(|undelivered| undelivered.is_inherited()).cloned().collect();
        let operation = OperationId { coordinator: child.group, slot: first };
        child.outbox.push(OutboxItem::Tombstone { operation, source: self.group, at: first });
        child.recovered.push(RecoveryRecord {
            group: self.group,
            at: slot,
            log_time: self.log_time,
            survivors: recover.survivors.clone(),
            fenced: lost
                .into_iter()
                .filter(|member| member.role == Role::Voter && !recover.already_removed.contains(&member.node))
                .map(|member| member.node)
                .collect(),
            transfers_in: self.transfers_in.iter().map(|gain| (gain.operation, gain.at)).collect(),
            transfers_pruned_through: self.transfers_pruned_through,
        });
        let too_many = child.recovered.len().saturating_sub(MAX_RECOVERED);
        child.recovered.drain(..too_many);
        if child.range.is_whole() {
            let own = child.link();
            child.links.predecessor = own.clone();
            child.links.successor = own;
        }
        child.links.version = child.links.version.next();
        self.range_changed_at = slot;
        Some(child)
    }

    /// Returns the reason why the transfer cannot begin, if it cannot.
    #[must_use]
    pub fn begin_refusal(&self, begin: &Begin) -> Option<&'static str> {
        let Begin { transfer, source, .. } = begin;
        let range = joined(&self.range, &transfer.moving);
        let whole = source.range == transfer.moving;
        let same = same_voters(&self.configuration.members, &source.members);
        if self.pending.is_some().or_bug(Bug::TwoPendingOperations, || false) {
            Some("the group has a pending operation")
        } else if begin.range_version != self.range_version || begin.configuration_version != self.configuration.version
        {
            Some("the group has changed")
        } else if transfer.source == self.group || source.group != transfer.source || range.is_none() {
            Some("the other group is not a neighbour")
        } else if transfer.merge != whole || !transfer.merge && remainder(&source.range, &transfer.moving).is_none() {
            Some("the boundary is outside the neighbour's range")
        } else if (!same).or_bug(Bug::UnalignedTransfer, || false) {
            Some("the members differ")
        } else {
            None
        }
    }

    /// Applies a `TransferBegin` entry. Returns false if it is invalid.
    pub fn begin(&mut self, begin: &Begin, slot: Slot) -> bool {
        if self.begin_refusal(begin).is_some() {
            return false;
        }
        let operation = OperationId { coordinator: self.group, slot };
        let (transfer, source) = (begin.transfer.clone(), begin.source.clone());
        self.pending = Some(Pending::Target { operation, transfer, source });
        true
    }

    /// Returns the reason to vote no, if there is one.
    #[must_use]
    pub fn prepare_refusal(&self, prepare: &Prepare) -> Option<&'static str> {
        let Prepare { transfer, target, .. } = prepare;
        let fits = if transfer.merge {
            self.range == transfer.moving
        } else {
            remainder(&self.range, &transfer.moving).is_some()
        };
        let moved = transfer.range_version != self.range_version || !fits;
        let changed = moved.or_bug(Bug::VersionNotChecked, || false)
            || transfer.configuration_version != self.configuration.version
            || (transfer.operations != self.operations).or_bug(Bug::LatePrepareSeals, || false);
        let busy = self.pending.is_some().or_bug(Bug::TwoPendingOperations, || false);
        if transfer.source != self.group {
            Some("the source id is wrong")
        } else if busy {
            Some("the group has a pending operation")
        } else if changed {
            Some("the group has changed")
        } else if transfer.merge && !self.outbox.is_empty() {
            Some("the group has not settled an older transfer")
        } else if (!same_voters(&self.configuration.members, &target.members)).or_bug(Bug::UnalignedTransfer, || false)
        {
            Some("the members differ")
        } else {
            None
        }
    }

    /// Applies a `TransferPrepare` entry, and returns true if the group seals (stops serving) the moving range as a
    /// result. For a repartition, `lanes` supplies the group's deduplication records in encoded form.
    pub fn prepare(
        &mut self,
        prepare: &Prepare,
        slot: Slot,
        idempotency_records: u64,
        lanes: impl FnOnce() -> Bytes,
    ) -> bool {
        if self.prepare_refusal(prepare).is_some() {
            return false;
        }
        let transfer = prepare.transfer.clone();
        let part = |counter: u64| match transfer.merge {
            true => counter,
            false if self.follows(Rule::SignedEstimates).or_bug(Bug::HalvedAsUnsigned, || false) => half(counter),
            false => counter / 2,
        };
        let after_target = transfer.moving.start == prepare.target.range.end;
        let outer = if after_target { &self.links.successor } else { &self.links.predecessor };
        let sealed_range = SealedRange {
            seal: slot,
            revision: self.revision,
            evicted_revision: self.evicted_revision,
            log_time: self.log_time,
            feature_level: self.feature_level,
            keys: part(self.keys),
            bytes: part(self.bytes),
            idempotency_records: part(idempotency_records),
            outer: transfer.merge.then(|| outer.clone()),
            absorbed: self.absorbed.iter().filter(|_| transfer.merge).map(|(group, _)| *group).collect(),
            lanes: if transfer.merge { Bytes::new() } else { lanes() },
            gaps: self.history.gaps.clone(),
        };
        self.operations = self.operations.next();
        self.pending = Some(Pending::Source {
            operation: prepare.operation,
            transfer,
            target: prepare.target.clone(),
            sealed_range,
        });
        true
    }

    /// Applies a `TransferDecide` entry, and returns the range to import if the entry commits the transfer. Only the
    /// first decision for a transfer takes effect.
    pub fn decide(&mut self, decide: &Decide, slot: Slot) -> Option<RangeChange> {
        let Some(Pending::Target { operation, transfer, source }) = &self.pending else {
            return None;
        };
        if *operation != decide.operation {
            return None;
        }
        let range = joined(&self.range, &transfer.moving)?;
        let (operation, transfer, source) = (*operation, transfer.clone(), source.clone());
        self.pending = None;
        let Some(sealed_range) = &decide.commit else {
            self.outbox.push(OutboxItem::Deliver { operation, source, committed: None });
            return None;
        };
        let after = self.range.end == transfer.moving.start;
        let own = std::mem::replace(&mut self.range, range);
        self.range_version = self.range_version.max(transfer.range_version).next();
        self.range_changed_at = slot;
        self.keys = self.keys.wrapping_add(sealed_range.keys);
        self.bytes = self.bytes.wrapping_add(sealed_range.bytes);
        self.has_exact_counts = false;
        if !planted::on(Bug::RevisionNotImported) {
            self.revision = self.revision.max(sealed_range.revision);
        }
        self.evicted_revision = self.evicted_revision.max(sealed_range.evicted_revision);
        self.feature_level = self.feature_level.max(sealed_range.feature_level);
        if self.has_history() {
            self.import_gaps(&own, &transfer.moving, sealed_range, operation.slot);
        }
        self.relink_after_gain(&transfer, &source, sealed_range, after);
        self.transfers_in.push(Import { operation, at: slot, source: transfer.source, seal: sealed_range.seal });
        let too_many = self.transfers_in.len().saturating_sub(MAX_TRANSFERS_IN);
        let prunes_own = self.follows(Rule::PrunesOwnTransfers);
        for gain in self.transfers_in.drain(..too_many) {
            // Skip operations from before a recovery. Their slots refer to the log of the group that the recovery
            // replaced, not to this group's log.
            if gain.operation.coordinator == self.group || (!prunes_own).or_bug(Bug::EvictionUsesOldSlots, || true) {
                self.transfers_pruned_through = self.transfers_pruned_through.max(gain.operation.slot);
            }
        }
        if transfer.merge {
            let ended = sealed_range.absorbed.iter().chain([&transfer.source]);
            self.absorbed.extend(ended.map(|group| (*group, slot)));
            let too_many = self.absorbed.len().saturating_sub(MAX_ABSORBED);
            self.absorbed.drain(..too_many);
        }
        self.outbox.push(if transfer.merge {
            OutboxItem::Tombstone { operation, source: transfer.source, at: slot }
        } else {
            OutboxItem::Deliver { operation, source, committed: Some(slot) }
        });
        let offset_micros = self.log_time.0.wrapping_sub(sealed_range.log_time.0).cast_signed();
        let rounds = self.follows(Rule::RoundedClockOffsets).or_bug(Bug::OffsetsExact, || false);
        let offset_micros = if rounds { round_offset(offset_micros) } else { offset_micros };
        Some(RangeChange::Gained { operation, transfer, sealed_range: sealed_range.clone(), offset_micros })
    }

    /// Joins the gaps of the group's former range with those of a gained one. `begin` is the transfer's first slot.
    fn import_gaps(&mut self, own: &KeyRange, gained: &KeyRange, source: &SealedRange, begin: Slot) {
        let mut gaps = Gaps::default();
        gaps.import(&self.history.gaps, own);
        if !planted::on(Bug::GapsStayBehind) {
            gaps.import(&source.gaps, gained);
        }
        // An election during the transfer may follow a rollback, and the source's vote lacks that election's gap.
        if self.history.marks.last().slot > begin {
            gaps.add(gained, source.revision, self.revision);
        }
        self.history.gaps = gaps;
    }

    /// Updates the neighbour links after this group has gained a range. After a repartition, the neighbour on that side
    /// is still the source group, with a smaller range. After a merge, it is the source group's other neighbour.
    fn relink_after_gain(&mut self, transfer: &RangeTransfer, source: &Link, sealed_range: &SealedRange, after: bool) {
        self.links.version = self.links.version.next();
        let next = match &sealed_range.outer {
            Some(outer) if outer.group != self.group => outer.clone(),
            Some(_) => self.link(),
            None => Link {
                range_version: self.range_version,
                range: remainder(&source.range, &transfer.moving).unwrap_or_else(|| source.range.clone()),
                ..source.clone()
            },
        };
        if self.range.is_whole() {
            let own = self.link();
            self.links.predecessor = own.clone();
            self.links.successor = own;
            return;
        }
        self.set_neighbour(&next, after);
    }

    /// Sets the successor or the predecessor link. On a ring of two groups, both links name the same neighbour. The
    /// other link is then updated too, if `link.range` also borders the other end of this group's range.
    fn set_neighbour(&mut self, link: &Link, successor: bool) {
        let before = link.range.end == self.range.start;
        let behind = link.range.start == self.range.end;
        let sides = [(!successor, before, &mut self.links.predecessor), (successor, behind, &mut self.links.successor)];
        for (meant, adjacent, known) in sides {
            if meant || adjacent && known.group == link.group {
                *known = link.clone();
            }
        }
    }

    /// Applies a `TransferResolve` entry. If a repartition was committed, returns the range that this group must
    /// drop.
    pub fn resolve(&mut self, resolve: &Resolve, slot: Slot) -> Option<RangeChange> {
        self.operations = self.operations.next();
        let Some(Pending::Source { operation, transfer, target, .. }) = &self.pending else {
            return None;
        };
        if *operation != resolve.operation {
            return None;
        }
        let (operation, transfer, target) = (*operation, transfer.clone(), target.clone());
        let Some(committed) = resolve.committed else {
            self.pending = None;
            return None;
        };
        if transfer.merge {
            // In a merge, this entry does not end the source group. Each source replica ends when the target group's
            // replica on the same node takes over the data.
            return None;
        }
        let range = remainder(&self.range, &transfer.moving)?;
        self.pending = None;
        let after = transfer.moving.start == target.range.end;
        self.range = range;
        self.range_version = self.range_version.max(target.range_version).next();
        self.range_changed_at = slot;
        self.keys = self.keys.wrapping_sub(half(self.keys));
        self.bytes = self.bytes.wrapping_sub(half(self.bytes));
        self.has_exact_counts = false;
        let wider = Link {
            range_version: self.range_version,
            range: joined(&target.range, &transfer.moving).unwrap_or_else(|| target.range.clone()),
            ..target
        };
        self.links.version = self.links.version.next();
        self.set_neighbour(&wider, !after);
        Some(RangeChange::Lost { operation, moving: transfer.moving, committed })
    }

    /// Applies a `Settle` entry. Returns true if the operation was in the outbox.
    pub fn settle(&mut self, operation: OperationId) -> bool {
        let before = self.outbox.len();
        self.outbox.retain(|item| item.operation() != operation);
        self.outbox.len() < before
    }

    /// Returns true if `link` is adjacent on the given side, and supersedes the link stored for that side.
    #[must_use]
    pub fn is_link_update(&self, link: &Link, successor: bool) -> bool {
        let known = if successor { &self.links.successor } else { &self.links.predecessor };
        let adjacent = |link: &Link| {
            if successor { link.range.start == self.range.end } else { link.range.end == self.range.start }
        };
        // The stored link is invalid if it names a group that is not adjacent, or this group itself. Such a link was
        // inherited from a group with outdated links. Any link to an adjacent group replaces an invalid link,
        // regardless of version.
        let is_valid = adjacent(known) && known.group != self.group;
        adjacent(link) && link.group != self.group && (!is_valid || is_newer(link, known))
    }

    /// Applies a `Links` entry. Returns true if a link has changed.
    pub fn relink(&mut self, links: &[Link]) -> bool {
        let mut changed = false;
        for link in links {
            for successor in [false, true] {
                if self.is_link_update(link, successor) {
                    let side = if successor { &mut self.links.successor } else { &mut self.links.predecessor };
                    *side = link.clone();
                    changed = true;
                }
            }
        }
        if changed {
            self.links.version = self.links.version.next();
        }
        changed
    }
}

/// Returns true if `link` is newer than `known`, where both describe the predecessor or both the successor. Range
/// versions of different groups are comparable here, because the version increases whenever a ring position changes
/// owner.
#[must_use]
pub fn is_newer(link: &Link, known: &Link) -> bool {
    if link.group == known.group {
        (link.range_version, link.configuration_version) > (known.range_version, known.configuration_version)
    } else {
        link.range_version > known.range_version
    }
}

/// Returns true if two groups have the same voters and no learners.
#[must_use]
pub fn same_voters(ours: &[Member], theirs: &[Member]) -> bool {
    let voters = |members: &[Member]| members.iter().all(|member| member.role == Role::Voter);
    ours.len() == theirs.len()
        && voters(ours)
        && voters(theirs)
        && ours.iter().zip(theirs).all(|(ours, theirs)| ours.node == theirs.node)
}
