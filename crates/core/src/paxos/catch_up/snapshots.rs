//! Snapshot transfer: serves chunks to lagging members, fetches chunks, and installs the resulting state machine.

use crate::durable::Write;
use crate::effects::MachineOrder;
use crate::entry::{EntryKind, Room};
use crate::group::{Chunk, GroupState};
use crate::input::MachineReport;
use crate::message::{Message, Piece};
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{FeatureLevel, GroupId, Incarnation, NodeId, ReplicaName, Slot};
use bytes::Bytes;

/// A snapshot being fetched.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    from: ReplicaName,
    /// The sender's number for it; zero until the first piece came.
    snapshot: u64,
    /// Where the piece asked for begins; `None` for the first.
    cursor: Option<Bytes>,
    /// The last piece has come.
    whole: bool,
    /// A piece is being stored.
    storing: bool,
    /// The piece after it has come as well.
    ready: Option<Bytes>,
    /// When to ask again, and how often that was in vain.
    pub(crate) deadline: Instant,
    attempts: u32,
}

impl Replica {
    /// Somebody we asked, or the leader that streams to us, has forgotten what we lack.
    pub(crate) fn on_truncated(&mut self, from: ReplicaName, through: Slot, cx: &mut Context<'_>) {
        let barred = self.needs_no_news();
        // Whoever it asked for a snapshot and does not answer may be gone.
        let answers = |fetch: &Fetch| fetch.from == from || fetch.attempts == 0;
        if through <= self.state.decided || self.state.fetch.as_ref().is_some_and(answers) || barred {
            return;
        }
        self.state.begin_fetch(from, cx);
    }

    /// A machine that stands still for long takes a snapshot of somebody who has assembled, one member after the other.
    pub(crate) fn tick_stalled(&mut self, cx: &mut Context<'_>) {
        let Some((slot, until)) = self.state.stalled else { return };
        if cx.now.instant < until || self.state.fetch.is_some() {
            return;
        }
        self.state.stalled = Some((slot, cx.now.instant.after(cx.config.snapshot_patience / 4)));
        self.state.name_the_spent(cx);
        let leader = self.followed_leader();
        let others = self.state.others();
        let any = others.len().checked_sub(1).map(|most| others[(cx.rng.next() % (most as u64 + 1)) as usize]);
        if let Some(from) = leader.filter(|_| cx.rng.next().is_multiple_of(2)).or(any) {
            self.state.begin_fetch(from, cx);
        }
    }

    pub(crate) fn on_snapshot_pull(
        &mut self,
        from: ReplicaName,
        snapshot: u64,
        cursor: Option<Bytes>,
        cx: &mut Context<'_>,
    ) {
        let Some(level) = self.state.report.as_ref().map(|report| report.feature_level) else { return };
        if let Some(mut leading) = self.leading()
            && let Some(peer) = leading.leader.peers.get_mut(&from.node).filter(|peer| peer.name == from)
        {
            if (FeatureLevel::FIRST..level).contains(&peer.level) {
                // A release that does not understand the group would take it in and never start again: the change is given up.
                leading.on_no_room(from.node);
                return;
            }
            peer.progress.on_pull(snapshot, cursor.as_ref(), cx.now.instant);
        }
        if snapshot == 0 {
            // The log from the snapshot's slot on is kept for a while, so that the fetcher can go on from there.
            // The answer to an earlier pull may still reach it.
            let slot =
                self.state.pins.get(&from).map_or(self.state.applied, |(earlier, _)| self.state.applied.min(*earlier));
            self.state.pins.insert(from, (slot, cx.now.instant.after(cx.config.snapshot_patience)));
        } else if let Some((_, until)) = self.state.pins.get_mut(&from) {
            *until = cx.now.instant.after(cx.config.snapshot_patience);
        }
        cx.effects.orders.push(MachineOrder::ReadSnapshot {
            group: self.state.name.group,
            to: from,
            snapshot,
            cursor,
            bytes: cx.config.snapshot_chunk_bytes,
        });
    }

    /// The machine read a piece for somebody.
    pub(crate) fn on_snapshot_read(&mut self, to: ReplicaName, piece: Piece, cx: &mut Context<'_>) {
        if piece.snapshot != 0 {
            // Whatever was asked meanwhile, and answered otherwise.
            self.state.pins.insert(to, (piece.slot, cx.now.instant.after(cx.config.snapshot_patience)));
        } else {
            // There is none for now: the log need not be kept for it.
            self.state.pins.remove(&to);
            if let Role::Leader(leader) = &mut self.role
                && let Some(peer) =
                    leader.peers.get_mut(&to.node).filter(|peer| peer.name == to && piece.cursor.is_none())
            {
                peer.progress.on_wait(cx.now.instant);
            }
        }
        let state = self.state.report.as_ref().map(|report| report.state.clone());
        // What came back is part of the snapshot.
        let away = |state: &GroupState, child: GroupId| state.absorbed.iter().all(|(group, _)| *group != child);
        let children =
            state.map(|state| state.children.iter().filter(|(child, _)| away(&state, *child)).copied().collect());
        let children = children.unwrap_or_default();
        self.state.send(to, Message::SnapshotChunk { piece, children }, cx);
    }

    fn merges_or_retires(&self) -> bool {
        matches!(self.role, Role::Merged(_) | Role::Retired(_))
    }

    /// A split gave this replica its machine. The store does not hold it durably yet; the parent's log does.
    pub(crate) fn on_born(&mut self, report: MachineReport, cx: &mut Context<'_>) {
        self.install(report, false, cx);
    }

    /// The machine came to be, or a snapshot was switched in. It is durable.
    pub(crate) fn on_installed(&mut self, report: MachineReport, cx: &mut Context<'_>) {
        let from = self.state.fetch.as_ref().map(|fetch| fetch.from);
        self.install(report, true, cx);
        let leader = self.followed_leader();
        // Whoever sent it has kept the log from there on. A leader that came meanwhile may not have.
        if let Some(from) = from.filter(|from| leader.is_some_and(|leader| leader != *from)) {
            self.state.send(from, Message::CatchUp { first: self.state.decided.next() }, cx);
        }
    }

    fn install(&mut self, report: MachineReport, durable: bool, cx: &mut Context<'_>) {
        self.state.fetch = None;
        self.state.awaits = None;
        // What is decided may have come as far meanwhile; the machine has not, but by this.
        if self.state.report.is_some() && report.applied <= self.state.applied {
            return;
        }
        self.state.stalled = None;
        self.state.entered_at = cx.now.instant;
        let waited = self.state.report.is_none();
        let version = self.state.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        let overtaken = (report.applied > self.state.decided).or_bug(Bug::OvertakenLeads, || false);
        if overtaken && self.is_leader() {
            // Somebody else has decided more. What this one's followers hold of its ballot need not be that, and the leases that it has may
            // be of former members.
            self.step_down(None, cx);
        }
        // Readers on their way must not mix the old data with the new.
        self.state.word.withdraw();
        self.state.word.set_applied(report.applied);
        let through = report.applied;
        self.state.decided = self.state.decided.max(through);
        self.state.handed = self.state.handed.max(through);
        self.state.applied = through;
        if durable {
            self.state.flushed = through;
        }
        let newer =
            self.state.configuration.as_ref().is_none_or(|known| known.version <= report.state.configuration.version);
        if newer {
            self.state.configuration = Some(report.state.configuration.clone());
            self.state.configuration_slot = through;
        }
        self.state.report = Some(report);
        self.state.log.truncate(through);
        if durable {
            cx.write(Write::Truncate { group: self.state.name.group, through });
        }
        self.state.cursor.through = self.state.cursor.through.max(through);
        let stream =
            crate::paxos::acceptor::Unsynced::Stream(self.state.cursor.ballot, self.state.cursor.through.min(through));
        self.state.unsynced.push_back((cx.write, stream));
        if waited {
            // A replica that a split is to give its machine again after a restart: its log holds more.
            let decided = self.state.hard.decided;
            self.advance_decided(decided, cx);
            self.state.resume_stream(cx);
        }
        // A leader's first entry may be part of the snapshot, and nothing be written after it.
        self.after_apply(cx);
        // What a leader adopted may have been decided by a former one, and be part of the snapshot.
        self.after_structural(cx);
        self.restart_candidacy(version, cx);
        if self.state.is_removed() && !matches!(self.role, Role::Retired(_) | Role::Merged(_)) {
            self.retire(cx);
        }
    }
}

impl ReplicaState {
    fn begin_fetch(&mut self, from: ReplicaName, cx: &mut Context<'_>) {
        // A snapshot says that others have what was moved or born on its way. Those beside may yet need this replica for it.
        if self.awaits_replay(cx).or_bug(Bug::FetchesBeforeReplay, || false) || cx.now.instant < self.fetch_at {
            return;
        }
        self.fetch = Some(Fetch {
            from,
            snapshot: 0,
            cursor: None,
            whole: false,
            storing: false,
            ready: None,
            deadline: cx.now.instant,
            attempts: 0,
        });
        self.pull(cx);
    }

    /// The machine stands still before `slot`.
    pub(crate) fn on_stalled(&mut self, slot: Slot, cx: &mut Context<'_>) {
        if self.stalled.is_none() && slot > self.applied {
            self.stalled = Some((slot, cx.now.instant.after(cx.config.snapshot_patience / 2)));
        }
    }

    fn pull(&mut self, cx: &mut Context<'_>) {
        let patience = cx.config.snapshot_patience / 4;
        let Some(fetch) = &mut self.fetch else { return };
        fetch.deadline = cx.now.instant.after(patience);
        let (from, snapshot, cursor) = (fetch.from, fetch.snapshot, fetch.cursor.clone());
        self.send(from, Message::SnapshotPull { snapshot, cursor }, cx);
    }

    /// A fetch that makes no progress asks again, and after some attempts gives up; the next sign of lagging starts anew,
    /// perhaps elsewhere.
    pub(crate) fn tick_fetch(&mut self, cx: &mut Context<'_>) {
        let Some(fetch) = &mut self.fetch else { return };
        if cx.now.instant < fetch.deadline {
            return;
        }
        if fetch.storing {
            fetch.deadline = cx.now.instant.after(cx.config.snapshot_patience);
            return;
        }
        fetch.attempts += 1;
        if fetch.attempts > 4 {
            self.fetch = None;
        } else {
            self.pull(cx);
        }
    }

    /// A snapshot would take the place of data that belongs to a child now, and that this node may be one of few to hold: it has
    /// not applied the split. It waits until the child's replica here has its state, or is gone.
    pub(crate) fn awaits_children(
        &mut self,
        from: ReplicaName,
        slot: Slot,
        children: &[(GroupId, Slot)],
        cx: &mut Context<'_>,
    ) -> bool {
        // A newcomer has none of a child, and votes only once a majority has applied the split. A member from birth votes as soon
        // as it has its state, and then counts as one that holds the children. One that waits to be given its machine again had all
        // that its log holds as decided.
        let counts = (self.name.incarnation == Incarnation(1)).or_bug(Bug::BlankSkipsChild, || false);
        let had = |at: Slot| self.report.is_some() || self.log.truncated() < at && (counts || at <= self.hard.decided);
        let ahead = |at: Slot| self.applied < at && at <= slot && had(at);
        let missing = |child: GroupId| {
            // A child that can have its state only after this group has taken back a part of it would wait for ever.
            let has = cx.beside.get(&child).is_some_and(|beside| {
                let waits_for_us = beside.state.awaits == Some(self.name.group);
                beside.state.report.is_some()
                    || beside.merges_or_retires()
                    || waits_for_us
                    || beside.state.was_never_counted_on()
            });
            // Or another group here has taken over all of it, however it came by that.
            let absorbed = cx
                .beside
                .values()
                .filter_map(|beside| beside.state.report.as_ref())
                .any(|report| report.state.absorbed.iter().any(|(absorbed, _)| *absorbed == child));
            !has && !absorbed && cx.tombstones.get(child).is_none()
        };
        let awaited: Vec<GroupId> =
            children.iter().filter(|(child, at)| ahead(*at) && missing(*child)).map(|(child, _)| *child).collect();
        // Whoever sends the snapshot may have come after the split. Those who were members before it know of the child.
        let configuration = self.configuration.as_ref();
        let members = configuration.into_iter().flat_map(|known| &known.members).map(|member| member.node);
        let known: Vec<NodeId> = members.filter(|node| *node != self.name.node).chain([from.node]).collect();
        for group in &awaited {
            let named = |node| ReplicaName { group: *group, node, incarnation: Incarnation(1) };
            let asked = known[(cx.rng.next() % known.len() as u64) as usize];
            cx.wanted.push((named(self.name.node), named(asked)));
        }
        if !awaited.is_empty() {
            self.fetch = None;
        }
        !awaited.is_empty()
    }

    /// Whether others have ended the group, or gone on without this replica. A majority decided that and had all of the group; a replica that
    /// never held any of its log was not part of one.
    fn was_never_counted_on(&self) -> bool {
        let never_held = self.log.last().is_none() && self.log.truncated().max(self.hard.decided) <= Slot(1);
        let is_removed = self.removal.is_some().or_bug(Bug::LostChildAwaited, || false);
        (self.told_merged || is_removed) && self.report.is_none() && never_held
    }

    /// This replica is held up, perhaps for a gainer beside it that will never take over: the machines hear which those are.
    fn name_the_spent(&self, cx: &mut Context<'_>) {
        // What is replayed may still take over: others have counted on that.
        if !self.awaits_replay(cx) {
            let spent = cx.beside.values().filter(|gainer| gainer.state.is_spent());
            cx.effects.orders.extend(spent.map(|gainer| MachineOrder::Spent { replica: gainer.state.name }));
        }
    }

    /// Whether nobody needs this replica to take over anything any more. A majority has assembled before a member is dismissed, and every voter
    /// before a group is merged away. A recovery waits for neither, but each survivor holds its entry.
    fn is_spent(&self) -> bool {
        let last = self.log.last().and_then(|slot| self.log.get(slot));
        let survives = last.is_some_and(|(_, entry)| entry.kind == EntryKind::Recover);
        let is_dismissed = self.dismissed.or_bug(Bug::DismissedGainerAwaited, || false);
        is_dismissed || self.told_merged && (!survives).or_bug(Bug::MergedGainerAwaited, || false)
    }

    pub(crate) fn on_snapshot_chunk(&mut self, from: ReplicaName, piece: Piece, cx: &mut Context<'_>) {
        // A machine that stands still needs a snapshot although the log is here.
        let held = self.stalled.map_or(self.decided, |(slot, _)| Slot(slot.0.saturating_sub(1)));
        if (!self.on_disk).or_bug(Bug::SnapshotBeforeCreated, || false) {
            // In the store the snapshot takes the place of whatever an earlier replica here had; a log that brought that one
            // back would not fit. It is asked for again.
            return;
        }
        let Some(fetch) = &mut self.fetch else { return };
        let another = fetch.snapshot != 0 && piece.snapshot != 0 && piece.snapshot != fetch.snapshot;
        if fetch.from != from || another || fetch.whole || piece.cursor != fetch.cursor {
            return;
        }
        if piece.snapshot == 0 || piece.slot <= held {
            // It is no more, or was overtaken by the log.
            self.fetch = None;
            return;
        }
        let begins = self.report.is_none() && fetch.cursor.is_none();
        let level = if begins { Chunk::feature_level(&piece.chunk) } else { None };
        if level.is_some_and(|level| level > cx.config.feature_level).or_bug(Bug::TooNewTakenIn, || false) {
            // Nobody relies on it yet. Its leader hears so with the next answer, and does without it.
            self.too_new = true;
            self.fetch = None;
            return;
        }
        fetch.snapshot = piece.snapshot;
        fetch.whole = piece.after.is_none();
        fetch.cursor = piece.after;
        fetch.ready = Some(piece.chunk);
        fetch.attempts = 0;
        self.store_ready(cx);
    }

    /// Hands the piece that has come to the machine, unless that still stores the one before it, and asks for the next one.
    fn store_ready(&mut self, cx: &mut Context<'_>) {
        let replica = self.name;
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| !fetch.storing) else { return };
        let Some(chunk) = fetch.ready.take() else { return };
        let (snapshot, from) = (fetch.snapshot, fetch.from);
        fetch.storing = true;
        cx.effects.orders.push(MachineOrder::StoreSnapshot { replica, snapshot, from, chunk });
        if fetch.whole {
            fetch.deadline = cx.now.instant.after(cx.config.snapshot_patience);
        } else {
            self.pull(cx);
        }
    }

    /// The machine stored a piece.
    pub(crate) fn on_snapshot_stored(
        &mut self,
        snapshot: u64,
        cursor: Option<Bytes>,
        awaits: Option<GroupId>,
        cx: &mut Context<'_>,
    ) {
        self.awaits = awaits;
        if awaits.is_some() {
            self.name_the_spent(cx);
        }
        let Some(fetch) = &mut self.fetch else { return };
        if fetch.snapshot != snapshot {
            return;
        }
        if cursor.is_none() {
            self.fetch = None;
            if cx.room < Room::Enough {
                // It would only fill the disk up again.
                self.fetch_at = cx.now.instant.after(cx.config.snapshot_patience);
            }
            return;
        }
        fetch.storing = false;
        self.store_ready(cx);
    }
}
