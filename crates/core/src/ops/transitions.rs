//! The deterministic effects of group operation entries on a group's replicated state.
//!
//! Each entry is validated when it is applied, because its proposer may have seen an older state. An invalid entry has
//! no effect.

use super::claims::Kept;
use super::{
    Begin, Decide, Gain, MAX_ABSORBED, MAX_CHILDREN, MAX_GAINED, MAX_RECOVERED, Obligation, OperationId, Pending,
    Prepare, Recover, Recovered, Resolve, Split, Surrender, Takeover,
};
use crate::group::count::half;
use crate::group::{Configuration, GroupState, Link, Links, Member, Role};
use crate::planted::{self, Bug, OrBug};
use crate::ring::KeyRange;
use crate::types::{ConfigurationVersion, FeatureLevel, Incarnation, LinksVersion, NodeId, OperationCounter, Slot};
use bytes::Bytes;

/// Offsets between the log times of two groups are rounded if they are smaller than this.
const CLOCK_STEP_MICROS: i64 = 1_000_000;

/// The largest offset that is attributed to the duration of a transfer, and so rounded down to zero.
pub(crate) const TAKEOVER_MICROS: i64 = 250_000;

/// Rounds the offset that is added to imported TTL deadlines.
///
/// A small offset is mostly the time since the seal. Tablet pieces with different offsets can never be joined, so it
/// becomes zero or one full step. The expiry grace period keeps keys from expiring early.
fn coarse(offset_micros: i64) -> i64 {
    match offset_micros {
        offset if offset.abs() >= CLOCK_STEP_MICROS => offset,
        offset if offset > TAKEOVER_MICROS => CLOCK_STEP_MICROS,
        _ => 0,
    }
}

/// A range change that the applier must also carry out in the data store.
#[expect(clippy::large_enum_variant, reason = "there are few of them at any time")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reshaped {
    /// A split has created a child group with this initial state.
    Born(Box<GroupState>),
    /// A recovery has replaced the group with a new one that has this initial state.
    Recovered(Box<GroupState>),
    /// The group must import a range from the local source replica.
    Gained {
        /// The operation's id.
        operation: OperationId,
        /// The source group and the range.
        takeover: Takeover,
        /// The range's metadata at the seal.
        surrender: Surrender,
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

/// Returns the union of two adjacent, disjoint ranges. If together they cover the ring, the result starts at `inner`.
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
    /// Returns the link that neighbours should have for this group.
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
        self.reshaped = slot;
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
            gained: Vec::new(),
            forgotten_gains: Slot(0),
            recovered: Vec::new(),
            reshaped: Slot(1),
            keys: half(self.keys),
            bytes: half(self.bytes),
            counted: false,
            ..self.clone()
        };
        if alone {
            child.links.successor = self.link();
        }
        self.keys = self.keys.wrapping_sub(child.keys);
        self.bytes = self.bytes.wrapping_sub(child.bytes);
        self.counted = false;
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
        let holds = |kept: &Kept| self.range.encloses(&kept.range) && kept.range_version >= self.range_version;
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

    /// Applies a `Recover` entry, which ends this group. Returns the new group's initial state; `None` if the entry is
    /// invalid. The new group inherits the undelivered outcomes.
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
            counted: self.counted && range == self.range,
            range,
            gained: self.gained.iter().map(|gain| Gain { at: first, ..*gain }).collect(),
            forgotten_gains: Slot(0),
            children: self.children.iter().map(|(child, _)| (*child, first)).collect(),
            absorbed: self.absorbed.iter().map(|(group, _)| (*group, first)).collect(),
            reshaped: first,
            ..self.clone()
        };
        child.absorbed.push((self.group, first));
        let too_many = child.absorbed.len().saturating_sub(MAX_ABSORBED);
        child.absorbed.drain(..too_many);
        child.outbox = self.outbox.iter().filter(|owed| owed.is_inherited()).cloned().collect();
        let operation = OperationId { coordinator: child.group, slot: first };
        child.outbox.push(Obligation::Bury { operation, loser: self.group, at: first });
        child.recovered.push(Recovered {
            group: self.group,
            at: slot,
            log_time: self.log_time,
            survivors: recover.survivors.clone(),
            condemned: lost
                .into_iter()
                .filter(|member| member.role == Role::Voter && !recover.spared.contains(&member.node))
                .map(|member| member.node)
                .collect(),
            gained: self.gained.iter().map(|gain| (gain.operation, gain.at)).collect(),
            forgotten_gains: self.forgotten_gains,
        });
        let too_many = child.recovered.len().saturating_sub(MAX_RECOVERED);
        child.recovered.drain(..too_many);
        if child.range.is_whole() {
            let own = child.link();
            child.links.predecessor = own.clone();
            child.links.successor = own;
        }
        child.links.version = child.links.version.next();
        self.reshaped = slot;
        Some(child)
    }

    /// Returns the reason why the transfer cannot begin, if it cannot.
    #[must_use]
    pub fn begin_refusal(&self, begin: &Begin) -> Option<&'static str> {
        let Begin { takeover, loser, .. } = begin;
        let range = joined(&self.range, &takeover.moving);
        let whole = loser.range == takeover.moving;
        let same = same_voters(&self.configuration.members, &loser.members);
        if self.pending.is_some().or_bug(Bug::TwoPendingOperations, || false) {
            Some("the group has a pending operation")
        } else if begin.range_version != self.range_version || begin.configuration_version != self.configuration.version
        {
            Some("the group has changed")
        } else if takeover.loser == self.group || loser.group != takeover.loser || range.is_none() {
            Some("the other group is not a neighbour")
        } else if takeover.merge != whole || !takeover.merge && remainder(&loser.range, &takeover.moving).is_none() {
            Some("the boundary is outside the neighbour's range")
        } else if (!same).or_bug(Bug::UnalignedTakeover, || false) {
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
        let (takeover, loser) = (begin.takeover.clone(), begin.loser.clone());
        self.pending = Some(Pending::Gains { operation, takeover, loser });
        true
    }

    /// Returns the reason to vote no, if there is one.
    #[must_use]
    pub fn prepare_refusal(&self, prepare: &Prepare) -> Option<&'static str> {
        let Prepare { takeover, gainer, .. } = prepare;
        let fits = if takeover.merge {
            self.range == takeover.moving
        } else {
            remainder(&self.range, &takeover.moving).is_some()
        };
        let moved = takeover.range_version != self.range_version || !fits;
        let changed = moved.or_bug(Bug::VersionNotChecked, || false)
            || takeover.configuration_version != self.configuration.version
            || (takeover.operations != self.operations).or_bug(Bug::LatePrepareLocks, || false);
        let busy = self.pending.is_some().or_bug(Bug::TwoPendingOperations, || false);
        if takeover.loser != self.group {
            Some("the source id is wrong")
        } else if busy {
            Some("the group has a pending operation")
        } else if changed {
            Some("the group has changed")
        } else if takeover.merge && !self.outbox.is_empty() {
            Some("the group has not settled an older transfer")
        } else if (!same_voters(&self.configuration.members, &gainer.members)).or_bug(Bug::UnalignedTakeover, || false)
        {
            Some("the members differ")
        } else {
            None
        }
    }

    /// Applies a `TransferPrepare` entry, and returns true if it seals the range. `lanes` encodes the group's lanes for
    /// a repartition.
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
        let takeover = prepare.takeover.clone();
        let part = |counter: u64| match takeover.merge {
            true => counter,
            false if self.is_corrected().or_bug(Bug::HalvedAsHuge, || false) => half(counter),
            false => counter / 2,
        };
        let after_gainer = takeover.moving.start == prepare.gainer.range.end;
        let outer = if after_gainer { &self.links.successor } else { &self.links.predecessor };
        let surrender = Surrender {
            seal: slot,
            stamp: self.stamp,
            forgotten: self.forgotten,
            log_time: self.log_time,
            feature_level: self.feature_level,
            keys: part(self.keys),
            bytes: part(self.bytes),
            idempotency_records: part(idempotency_records),
            outer: takeover.merge.then(|| outer.clone()),
            absorbed: self.absorbed.iter().filter(|_| takeover.merge).map(|(group, _)| *group).collect(),
            lanes: if takeover.merge { Bytes::new() } else { lanes() },
        };
        self.operations = self.operations.next();
        self.pending =
            Some(Pending::Loses { operation: prepare.operation, takeover, gainer: prepare.gainer.clone(), surrender });
        true
    }

    /// Applies a `TransferDecide` entry, and returns the range to import after a commit. The first decision wins.
    pub fn decide(&mut self, decide: &Decide, slot: Slot) -> Option<Reshaped> {
        let Some(Pending::Gains { operation, takeover, loser }) = &self.pending else {
            return None;
        };
        if *operation != decide.operation {
            return None;
        }
        let range = joined(&self.range, &takeover.moving)?;
        let (operation, takeover, loser) = (*operation, takeover.clone(), loser.clone());
        self.pending = None;
        let Some(surrender) = &decide.commit else {
            self.outbox.push(Obligation::Tell { operation, loser, committed: None });
            return None;
        };
        let after = self.range.end == takeover.moving.start;
        self.range = range;
        self.range_version = self.range_version.max(takeover.range_version).next();
        self.reshaped = slot;
        self.keys = self.keys.wrapping_add(surrender.keys);
        self.bytes = self.bytes.wrapping_add(surrender.bytes);
        self.counted = false;
        if !planted::on(Bug::StampNotGained) {
            self.stamp = self.stamp.max(surrender.stamp);
        }
        self.forgotten = self.forgotten.max(surrender.forgotten);
        self.feature_level = self.feature_level.max(surrender.feature_level);
        self.relink_after_gain(&takeover, &loser, surrender, after);
        self.gained.push(Gain { operation, at: slot, loser: takeover.loser, seal: surrender.seal });
        let too_many = self.gained.len().saturating_sub(MAX_GAINED);
        let corrected = self.is_corrected();
        for gain in self.gained.drain(..too_many) {
            // Operations from before a recovery have slots in the lost group's log.
            if gain.operation.coordinator == self.group || (!corrected).or_bug(Bug::ForgetsInOldSlots, || true) {
                self.forgotten_gains = self.forgotten_gains.max(gain.operation.slot);
            }
        }
        if takeover.merge {
            let ended = surrender.absorbed.iter().chain([&takeover.loser]);
            self.absorbed.extend(ended.map(|group| (*group, slot)));
            let too_many = self.absorbed.len().saturating_sub(MAX_ABSORBED);
            self.absorbed.drain(..too_many);
        }
        self.outbox.push(if takeover.merge {
            Obligation::Bury { operation, loser: takeover.loser, at: slot }
        } else {
            Obligation::Tell { operation, loser, committed: Some(slot) }
        });
        let offset_micros = self.log_time.0.wrapping_sub(surrender.log_time.0).cast_signed();
        let offset_micros =
            if corrected.or_bug(Bug::OffsetsExact, || false) { coarse(offset_micros) } else { offset_micros };
        Some(Reshaped::Gained { operation, takeover, surrender: surrender.clone(), offset_micros })
    }

    /// Updates the links after a commit. The new neighbour is the shrunken source, or after a merge the group beyond
    /// it.
    fn relink_after_gain(&mut self, takeover: &Takeover, loser: &Link, surrender: &Surrender, after: bool) {
        self.links.version = self.links.version.next();
        let next = match &surrender.outer {
            Some(outer) if outer.group != self.group => outer.clone(),
            Some(_) => self.link(),
            None => Link {
                range_version: self.range_version,
                range: remainder(&loser.range, &takeover.moving).unwrap_or_else(|| loser.range.clone()),
                ..loser.clone()
            },
        };
        if self.range.is_whole() {
            let own = self.link();
            self.links.predecessor = own.clone();
            self.links.successor = own;
            return;
        }
        self.take_neighbour(&next, after);
    }

    /// Sets the link on one side. On a ring of two groups it also sets the other side, if the group is still adjacent
    /// there.
    fn take_neighbour(&mut self, link: &Link, successor: bool) {
        let before = link.range.end == self.range.start;
        let behind = link.range.start == self.range.end;
        let sides = [(!successor, before, &mut self.links.predecessor), (successor, behind, &mut self.links.successor)];
        for (meant, adjacent, known) in sides {
            if meant || adjacent && known.group == link.group {
                *known = link.clone();
            }
        }
    }

    /// Applies a `TransferResolve` entry, and returns the range to drop after a commit.
    pub fn resolve(&mut self, resolve: &Resolve, slot: Slot) -> Option<Reshaped> {
        self.operations = self.operations.next();
        let Some(Pending::Loses { operation, takeover, gainer, .. }) = &self.pending else {
            return None;
        };
        if *operation != resolve.operation {
            return None;
        }
        let (operation, takeover, gainer) = (*operation, takeover.clone(), gainer.clone());
        let Some(committed) = resolve.committed else {
            self.pending = None;
            return None;
        };
        if takeover.merge {
            // The target's replicas end a merged group; the group never ends itself.
            return None;
        }
        let range = remainder(&self.range, &takeover.moving)?;
        self.pending = None;
        let after = takeover.moving.start == gainer.range.end;
        self.range = range;
        self.range_version = self.range_version.max(gainer.range_version).next();
        self.reshaped = slot;
        self.keys = self.keys.wrapping_sub(half(self.keys));
        self.bytes = self.bytes.wrapping_sub(half(self.bytes));
        self.counted = false;
        let wider = Link {
            range_version: self.range_version,
            range: joined(&gainer.range, &takeover.moving).unwrap_or_else(|| gainer.range.clone()),
            ..gainer
        };
        self.links.version = self.links.version.next();
        self.take_neighbour(&wider, !after);
        Some(Reshaped::Lost { operation, moving: takeover.moving, committed })
    }

    /// Returns true if entries are applied with the fixes of [`FeatureLevel::CORRECTED`].
    #[must_use]
    pub fn is_corrected(&self) -> bool {
        (self.feature_level >= FeatureLevel::CORRECTED).or_bug(Bug::AppliedAsBefore, || false)
    }

    /// Applies a `Settle` entry. Returns true if the operation was in the outbox.
    pub fn settle(&mut self, operation: OperationId) -> bool {
        let before = self.outbox.len();
        self.outbox.retain(|obligation| obligation.operation() != operation);
        self.outbox.len() < before
    }

    /// Returns true if `link` is adjacent on the given side, and supersedes the link stored for that side.
    #[must_use]
    pub fn is_news(&self, link: &Link, successor: bool) -> bool {
        let known = if successor { &self.links.successor } else { &self.links.predecessor };
        let adjacent = |link: &Link| {
            if successor { link.range.start == self.range.end } else { link.range.end == self.range.start }
        };
        // A stored link that is not adjacent, or names this group itself, was inherited from an outdated group. Its
        // version is meaningless for this side.
        let right = adjacent(known) && known.group != self.group;
        adjacent(link) && link.group != self.group && (!right || is_newer(link, known))
    }

    /// Applies a `Links` entry. Returns true if a link has changed.
    pub fn relink(&mut self, links: &[Link]) -> bool {
        let mut changed = false;
        for link in links {
            for successor in [false, true] {
                if self.is_news(link, successor) {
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

/// Returns true if `link` is newer than `known` on the same side. Versions of different groups are comparable, because
/// the range version of a position's owner only increases.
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
