//! Snapshot transfer: serves chunks to lagging members, fetches chunks, and installs the resulting state machine.

use super::space::Reservation;
use super::window::{Window, is_window_reply};
use crate::durable::Write;
use crate::effects::ApplierTask;
use crate::entry::{DiskSpace, EntryKind};
use crate::group::snapshot::WindowRequest;
use crate::group::{Chunk, GroupState};
use crate::input::ApplyReport;
use crate::message::{Message, SnapshotPiece};
use crate::planted::{Bug, OrBug};
use crate::replica::{Context, Replica, ReplicaState, Role};
use crate::time::Instant;
use crate::types::{Ballot, FeatureLevel, GroupId, Incarnation, NodeId, ReplicaName, Slot};
use bytes::Bytes;
use std::time::Duration;

/// The longest wait before a new replica again requests a chunk that arrived before its creation was fsynced.
const EARLY_CHUNK_RETRY: Duration = Duration::from_millis(500);

/// The number of times that a chunk request is repeated before the transfer is abandoned.
const MAX_RETRIES: u32 = 4;

/// The same limit if the sender leads. Its heartbeats show that it is only slow, and a new transfer would be no faster.
const MAX_LEADER_RETRIES: u32 = 24;

/// A snapshot being fetched.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    from: ReplicaName,
    /// The sender's id for the snapshot; zero until the first chunk arrives.
    snapshot: u64,
    /// The start of the next chunk to store; `None` for the first chunk.
    cursor: Option<Bytes>,
    /// True while the applier stores a chunk.
    storing: bool,
    /// The requested chunks that the applier has yet to get.
    pub(super) window: Window,
    /// The number of chunks that may still arrive from a sender that is down.
    stragglers: usize,
    /// The time at which the request is retried.
    pub(crate) deadline: Instant,
    /// The time of the last request for the awaited chunk.
    asked_at: Instant,
    attempts: u32,
    /// The promised ballot when the transfer began.
    ballot: Ballot,
    /// The disk space of the copy, once the first chunk has shown its size.
    pub(super) reservation: Option<Reservation>,
}

impl Fetch {
    /// Returns the cursor of a request that keeps the sender's snapshot and log pinned without asking for a chunk.
    /// After the last chunk, only the log stays pinned.
    fn keep_alive(&self) -> Option<Bytes> {
        let request = self.cursor.clone().map_or(WindowRequest::Release, |base| WindowRequest::Keep { base });
        (self.snapshot != 0).then(|| request.to_cursor())
    }

    /// Returns true if the sender's data is arriving, so that a repeated request would probably send a chunk twice.
    /// The data may belong to another group, so the wait ends before a membership change would give up. Without a
    /// keep-alive, it ends before the sender unpins its snapshot.
    fn may_be_arriving(&self, cx: &Context<'_>) -> bool {
        let (now, timeout) = (cx.now.instant, cx.config.snapshot_timeout);
        let limit = if self.keep_alive().is_some() { timeout * 2 } else { timeout * 2 / 3 };
        let arrived_at = cx.network.bulk_until(self.from.node, self.asked_at);
        now.since(self.asked_at) < limit && arrived_at > self.asked_at && now.since(arrived_at) < timeout / 8
    }

    /// Treats the open request as timed out if `node` is the sender, so that another member can take over.
    pub(crate) fn on_peer_down(&mut self, node: NodeId) {
        if (self.from.node == node).or_bug(Bug::DownSenderAwaited, || false) {
            self.stragglers = self.window.unanswered();
            self.attempts = self.attempts.max(1);
        }
    }
}

impl Replica {
    /// Starts a snapshot transfer, because this replica lacks entries that `from` has already truncated from its log.
    pub(crate) fn on_truncated(&mut self, from: ReplicaName, through: Slot, cx: &mut Context<'_>) {
        // `ask_another_for_entries` wants only entries. A leader that is merely busy has queued the snapshot request.
        // A learner's snapshot is welcome, because a quarantined leader cannot hand over to a learner.
        let has_asked = self.state.report.is_some() && cx.now.instant < self.state.state_asked_at;
        let is_other =
            self.followed_leader().is_some_and(|leader| leader != from) && self.state.member_votes(from.node);
        let barred = self.ignores_catch_up() || has_asked && is_other;
        // A new learner copies from an active leader. Another member may lag behind the leader's log, and the leader
        // extends its membership change only for the chunks that it sends itself.
        let is_new = self.state.report.is_none() && self.state.name.incarnation > Incarnation(1);
        let from = self.followed_leader().filter(|_| is_new && self.has_active_leader(None, cx)).unwrap_or(from);
        // A new leader takes over a transfer without data, because its predecessor may never answer. Otherwise a
        // transfer switches to a new sender only after the current sender has timed out.
        let may_take_over = self.state.report.is_none() && self.followed_leader() == Some(from);
        let is_orphaned = |fetch: &Fetch| may_take_over && fetch.snapshot == 0 && fetch.ballot < self.state.promised;
        let answers =
            |fetch: &Fetch| (fetch.from == from || fetch.attempts == 0 || fetch.storing) && !is_orphaned(fetch);
        if through <= self.state.decided || self.state.fetch.as_ref().is_some_and(answers) || barred {
            return;
        }
        self.state.begin_fetch(from, cx);
    }

    /// Requests a snapshot from the leader or a random member if the state machine has been stalled for too long.
    pub(crate) fn tick_stalled(&mut self, cx: &mut Context<'_>) {
        let Some((slot, until)) = self.state.stalled else { return };
        if cx.now.instant < until || self.state.fetch.is_some() {
            return;
        }
        self.state.stalled = Some((slot, cx.now.instant.after(cx.config.snapshot_timeout / 4)));
        self.state.report_obsolete_replicas(cx);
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
        if let Some(leading) = self.leading().filter(|leading| snapshot == 0 && leading.is_joining(from)) {
            leading.leader.early_pulls.insert(from);
            return;
        }
        if let Some(mut leading) = self.leading()
            && let Some(peer) = leading.leader.peers.get_mut(&from.node).filter(|peer| peer.name == from)
        {
            if (FeatureLevel::FIRST..level).contains(&peer.level) {
                // The requester runs a release that does not support the group's feature level. It would install the
                // snapshot and then fail to start, so abandon the membership change that adds it.
                leading.on_replica_rejected(from.node);
                return;
            }
            peer.progress.on_pull(snapshot, cursor.as_ref(), cx.now.instant);
            leading.note_snapshot_request(from.node, cx);
        }
        if snapshot == 0 {
            // Keep the log after the snapshot's slot from being truncated, so that the receiver can continue from
            // there. If the log is already pinned at a lower slot for this receiver, keep that slot, because the reply
            // to its earlier request may still arrive.
            let slot =
                self.state.pins.get(&from).map_or(self.state.applied, |(earlier, _)| self.state.applied.min(*earlier));
            self.state.pins.insert(from, (slot, cx.now.instant.after(cx.config.snapshot_timeout)));
        } else if let Some((_, until)) = self.state.pins.get_mut(&from) {
            *until = cx.now.instant.after(cx.config.snapshot_timeout);
        }
        self.read_snapshot(from, snapshot, cursor, cx);
    }

    /// Fails a membership change that adds `from`, and releases the view and the log that were pinned for it.
    pub(crate) fn on_snapshot_declined(
        &mut self,
        from: ReplicaName,
        snapshot: Option<u64>,
        needed_bytes: u64,
        cx: &mut Context<'_>,
    ) {
        if self.state.report.is_none() {
            return;
        }
        if let Some(mut leading) = self.leading()
            && leading.leader.peers.get(&from.node).is_some_and(|peer| peer.name == from)
        {
            leading.on_copy_declined(from.node, needed_bytes);
            leading.note_snapshot_request(from.node, cx);
        }
        if let Some(snapshot) = snapshot {
            self.state.pins.remove(&from);
            self.read_snapshot(from, snapshot, Some(WindowRequest::Release.to_cursor()), cx);
        }
    }

    fn read_snapshot(&self, to: ReplicaName, snapshot: u64, cursor: Option<Bytes>, cx: &mut Context<'_>) {
        let (group, bytes) = (self.state.name.group, cx.config.snapshot_chunk_bytes);
        cx.effects.tasks.push(ApplierTask::ReadSnapshot { group, to, snapshot, cursor, bytes });
    }

    /// Starts the snapshots that new learners requested before they had joined.
    pub(crate) fn serve_early_pulls(&mut self, cx: &mut Context<'_>) {
        let Some(leading) = self.leading().filter(|leading| !leading.leader.early_pulls.is_empty()) else { return };
        for from in std::mem::take(&mut leading.leader.early_pulls) {
            self.on_snapshot_pull(from, 0, None, cx);
        }
    }

    /// Sends a snapshot chunk that the applier has read.
    pub(crate) fn on_snapshot_read(&mut self, to: ReplicaName, piece: SnapshotPiece, cx: &mut Context<'_>) {
        if piece.snapshot != 0 {
            // Pin the log again, so that the entries after the snapshot are not truncated. Answering another request
            // from this receiver may have removed the pin.
            self.state.pins.insert(to, (piece.slot, cx.now.instant.after(cx.config.snapshot_timeout)));
        } else if is_window_reply(&piece).or_bug(Bug::EmptyReadEndsCopy, || false) {
            // The request was beyond the last chunk, or needs no reply. The receiver still needs the log.
            return;
        } else {
            // No snapshot is available now, so the log need not be retained.
            self.state.pins.remove(&to);
            if let Role::Leader(leader) = &mut self.role
                && let Some(peer) =
                    leader.peers.get_mut(&to.node).filter(|peer| peer.name == to && piece.cursor.is_none())
            {
                peer.progress.on_wait(cx.now.instant);
            }
        }
        let state = self.state.report.as_ref().map(|report| report.state.clone());
        // List the groups split off from this one, whose data the snapshot lacks. Omit any that were merged back,
        // because the snapshot contains their data.
        let away = |state: &GroupState, child: GroupId| state.absorbed.iter().all(|(group, _)| *group != child);
        let children =
            state.map(|state| state.children.iter().filter(|(child, _)| away(&state, *child)).copied().collect());
        let children = children.unwrap_or_default();
        self.state.send(to, Message::SnapshotChunk { piece, children }, cx);
    }

    fn is_merged_or_retired(&self) -> bool {
        matches!(self.role, Role::Merged(_) | Role::Retired(_))
    }

    /// Installs the state machine that a split has created. The state machine is not flushed yet, so after a crash it
    /// must be rebuilt from the parent's log.
    pub(crate) fn on_child_created(&mut self, report: ApplyReport, cx: &mut Context<'_>) {
        self.install(report, false, cx);
    }

    /// Installs a durable state machine, from a snapshot or from bootstrap.
    pub(crate) fn on_installed(&mut self, report: ApplyReport, cx: &mut Context<'_>) {
        let from = self.state.fetch.as_ref().map(|fetch| fetch.from);
        self.install(report, true, cx);
        let leader = self.followed_leader();
        // Ask the snapshot's sender for the entries that follow the snapshot. The sender has retained those entries,
        // whereas the current leader may have truncated them.
        if let Some(from) = from.filter(|from| leader.is_some_and(|leader| leader != *from)) {
            self.state.send(from, Message::CatchUp { first: self.state.decided.next() }, cx);
        }
    }

    fn install(&mut self, report: ApplyReport, durable: bool, cx: &mut Context<'_>) {
        self.state.fetch = None;
        self.state.awaits = None;
        self.state.partial_bytes = 0;
        cx.copy_space.on_installed(self.state.name.group);
        if self.state.contradicts_snapshot(&report) {
            self.state.has_diverged = true;
            return;
        }
        // Compare the snapshot with the applied slot, not the decided slot. A replica whose state machine is stalled
        // needs the snapshot even if its log has caught up.
        if self.state.report.is_some() && report.applied <= self.state.applied {
            return;
        }
        self.state.stalled = None;
        self.state.last_entry_at = cx.now.instant;
        let waited = self.state.report.is_none();
        let version = self.state.configuration.as_ref().map(|known| known.version).unwrap_or_default();
        let overtaken = (report.applied > self.state.decided).or_bug(Bug::OvertakenLeads, || false);
        if overtaken && self.is_leader() {
            // Another leader has decided more slots, so step down. This leader's undecided entries may conflict with
            // those slots, and its leases may come from former members.
            self.step_down(None, cx);
        }
        // Reads in flight must not mix old and new data.
        self.state.read_gate.revoke();
        self.state.read_gate.set_applied(report.applied);
        let through = report.applied;
        self.state.decided = self.state.decided.max(through);
        self.state.applying = self.state.applying.max(through);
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
        self.state.load_report(report);
        self.state.log.truncate(through);
        if durable {
            cx.write(Write::Truncate { group: self.state.name.group, through });
        }
        self.state.cursor.through = self.state.cursor.through.max(through);
        let stream =
            crate::paxos::acceptor::Unsynced::Stream(self.state.cursor.ballot, self.state.cursor.through.min(through));
        self.state.unsynced.push_back((cx.write, stream));
        if waited {
            // If this is a child group whose state machine was recreated after a restart, its log already has later
            // entries.
            let decided = self.state.hard_state.decided;
            self.advance_decided(decided, cx);
            self.state.resume_stream(cx);
        }
        // The snapshot may cover the first new entry of this leader's ballot (the barrier). A leader normally notices
        // that the barrier is applied when it applies an entry. Run that check now, because no further entry may
        // follow.
        self.after_apply(cx);
        // The snapshot may cover a configuration entry that this leader found in phase 1 and is still waiting for.
        self.after_structural(cx);
        self.restart_candidacy(version, cx);
        if self.state.is_removed() && !matches!(self.role, Role::Retired(_) | Role::Merged(_)) {
            self.retire(cx);
        }
    }
}

impl ReplicaState {
    pub(crate) fn begin_fetch(&mut self, from: ReplicaName, cx: &mut Context<'_>) {
        // After a restart, fetch no snapshot until the log is replayed. During the replay, another replica on this node
        // may need this group's data to repeat a split or a range transfer. Installing a snapshot would discard that
        // data.
        if self.awaits_space(cx) || self.awaits_replay(cx).or_bug(Bug::FetchesBeforeReplay, || false) {
            return;
        }
        self.fetch = Some(Fetch {
            from,
            snapshot: 0,
            cursor: None,
            storing: false,
            window: Window::new(cx.now.instant, cx.timeout(from.node, cx.config.election_min)),
            stragglers: 0,
            deadline: cx.now.instant,
            asked_at: cx.now.instant,
            attempts: 0,
            ballot: self.promised,
            reservation: None,
        });
        self.pull(cx);
    }

    /// Records that the state machine cannot apply `slot`.
    pub(crate) fn on_stalled(&mut self, slot: Slot, cx: &mut Context<'_>) {
        if self.stalled.is_none() && slot > self.applied {
            self.stalled = Some((slot, cx.now.instant.after(cx.config.snapshot_timeout / 2)));
        }
    }

    fn pull(&mut self, cx: &mut Context<'_>) {
        let timeout = cx.config.snapshot_timeout / 4;
        let Some(fetch) = &mut self.fetch else { return };
        (fetch.asked_at, fetch.deadline) = (cx.now.instant, cx.now.instant.after(cx.timeout(fetch.from.node, timeout)));
        let (from, snapshot, cursor) = (fetch.from, fetch.snapshot, fetch.cursor.clone());
        self.send(from, Message::SnapshotPull { snapshot, cursor }, cx);
    }

    /// Retries a chunk request after a timeout, and abandons the transfer after several attempts. The next `Truncated`
    /// message starts a new transfer.
    pub(crate) fn tick_fetch(&mut self, leader: Option<ReplicaName>, cx: &mut Context<'_>) {
        let Some(fetch) = &mut self.fetch else { return };
        if cx.now.instant < fetch.deadline {
            return;
        }
        if fetch.storing || fetch.may_be_arriving(cx) {
            fetch.deadline = cx.now.instant.after(cx.config.snapshot_timeout / 4);
            let (from, snapshot) = (fetch.from, fetch.snapshot);
            // A busy applier must not lose its snapshot, and a hung one must not pin the sender's log forever.
            let is_hung = cx.now.instant.since(fetch.asked_at) >= cx.config.snapshot_timeout * 2;
            let is_hung = is_hung.or_bug(Bug::StoringReceiverSilent, || fetch.storing);
            if let Some(cursor) = fetch.keep_alive().filter(|_| !is_hung) {
                self.send(from, Message::SnapshotPull { snapshot, cursor: Some(cursor) }, cx);
            }
            return;
        }
        fetch.attempts += 1;
        fetch.window.is_repeated = true;
        // Before the first chunk, only a rebuild loses anything by starting again: its state machine moves on.
        let is_patient = leader == Some(fetch.from) && (fetch.snapshot != 0 || self.rebuild.is_some());
        if fetch.attempts > if is_patient { MAX_LEADER_RETRIES } else { MAX_RETRIES } {
            self.fetch = None;
        } else {
            self.pull(cx);
        }
    }

    /// Returns true if the snapshot must wait for child groups. In that case, also asks the node to create replicas of
    /// those groups.
    ///
    /// The snapshot would skip a split that this replica has not applied, and so discard data that now belongs to a
    /// child. This node may be one of few that hold the data. The snapshot therefore waits until the child's local
    /// replica has its own state or a tombstone.
    pub(crate) fn awaits_children(
        &mut self,
        from: ReplicaName,
        slot: Slot,
        children: &[(GroupId, Slot)],
        cx: &mut Context<'_>,
    ) -> bool {
        // If this replica has no state machine, its history determines which child groups it must wait for:
        // - A new learner waits for none. It holds no data of a child, and votes only after a majority has applied the
        //   split.
        // - An initial member of the group votes as soon as it has a state machine, so its node must hold the children
        //   too.
        // - A replica that lost its state machine in a crash waits for the children of all splits that are marked as
        //   decided in its log.
        let counts = (self.name.incarnation == Incarnation(1)).or_bug(Bug::EmptyReplicaSkipsChild, || false);
        let had =
            |at: Slot| self.report.is_some() || self.log.truncated() < at && (counts || at <= self.hard_state.decided);
        let ahead = |at: Slot| self.applied < at && at <= slot && had(at);
        let missing = |child: GroupId| {
            // Waiting for a child that in turn waits for this group would deadlock.
            let has = cx.local_replicas.get(&child).is_some_and(|local| {
                let waits_for_us = local.state.awaits == Some(self.name.group);
                local.state.report.is_some()
                    || local.is_merged_or_retired()
                    || waits_for_us
                    || local.state.ended_without_data()
            });
            // The child may also have been merged into another local group.
            let absorbed = cx
                .local_replicas
                .values()
                .filter_map(|local| local.state.report.as_ref())
                .any(|report| report.state.absorbed.iter().any(|(absorbed, _)| *absorbed == child));
            !has && !absorbed && cx.tombstones.get(child).is_none()
        };
        let awaited: Vec<GroupId> =
            children.iter().filter(|(child, at)| ahead(*at) && missing(*child)).map(|(child, _)| *child).collect();
        // The snapshot's sender may have joined after the split, and then may not know the child group. So also ask the
        // members of this replica's older configuration, which do know the child.
        let configuration = self.configuration.as_ref();
        let members = configuration.into_iter().flat_map(|known| &known.members).map(|member| member.node);
        let known: Vec<NodeId> = members.filter(|node| *node != self.name.node).chain([from.node]).collect();
        for group in &awaited {
            let named = |node| ReplicaName { group: *group, node, incarnation: Incarnation(1) };
            let asked = known[(cx.rng.next() % known.len() as u64) as usize];
            cx.invitations.push((named(self.name.node), named(asked)));
        }
        if !awaited.is_empty() {
            self.fetch = None;
        }
        !awaited.is_empty()
    }

    /// Returns true if this replica was removed or merged before it held any entry. The majority that decided the
    /// removal or merge held all of the group's data, and did not rely on this replica.
    fn ended_without_data(&self) -> bool {
        let never_held = self.log.last().is_none() && self.log.truncated().max(self.hard_state.decided) <= Slot(1);
        let is_removed = self.removal.is_some().or_bug(Bug::LostChildAwaited, || false);
        (self.reported_merged || is_removed) && self.report.is_none() && never_held
    }

    /// Tells the applier which replicas on this node no longer need to import transferred ranges (see `is_obsolete`).
    /// Otherwise this replica could wait indefinitely for one of them to import a range that this group gave up.
    fn report_obsolete_replicas(&self, cx: &mut Context<'_>) {
        // Report nothing while the log is being replayed after a restart. The replay must repeat earlier imports of
        // transferred ranges, because peers rely on this node having that data.
        if !self.awaits_replay(cx) {
            let spent = cx.local_replicas.values().filter(|target| target.state.is_obsolete());
            cx.effects.tasks.extend(spent.map(|target| ApplierTask::Obsolete { replica: target.state.name }));
        }
    }

    /// Returns true if no peer relies on this replica to import the data of any more range transfers. That holds in two
    /// cases. If its removal is confirmed, a majority has already finished the group's imports. If its group was merged
    /// into another, every voter has finished them.
    ///
    /// An unsafe recovery is also reported as a merge but gives no such guarantee, so a replica that holds a `Recover`
    /// entry is still needed.
    fn is_obsolete(&self) -> bool {
        let last = self.log.last().and_then(|slot| self.log.get(slot));
        let survives = last.is_some_and(|(_, entry)| entry.kind == EntryKind::Recover);
        let is_dismissed = self.dismissed.or_bug(Bug::RemovedTargetAwaited, || false);
        is_dismissed || self.reported_merged && (!survives).or_bug(Bug::MergedTargetAwaited, || false)
    }

    pub(crate) fn on_snapshot_chunk(&mut self, from: ReplicaName, piece: SnapshotPiece, cx: &mut Context<'_>) {
        // A stalled state machine needs a snapshot even though its log is complete. A quarantined one needs a snapshot
        // even of the slot that it has applied.
        let needed = self.rebuild.map(|_| self.applied).or(self.stalled.map(|(slot, _)| slot));
        let held = needed.map_or(self.decided, |slot| Slot(slot.0.saturating_sub(1)));
        let Some(fetch) = &mut self.fetch else { return };
        if (!self.on_disk).or_bug(Bug::SnapshotBeforeCreated, || false) {
            // This replica's creation is not fsynced yet, so a crash could bring back an earlier local replica of the
            // group. The snapshot would replace that replica's data. Drop the chunk; the request is retried.
            fetch.deadline = fetch.deadline.min(cx.now.instant.after(EARLY_CHUNK_RETRY));
            return;
        }
        let another = fetch.snapshot != 0 && piece.snapshot != 0 && piece.snapshot != fetch.snapshot;
        if fetch.from != from || another {
            return;
        }
        let Some(index) = fetch.window.index_of(&piece, fetch.cursor.as_ref()) else { return };
        if piece.snapshot == 0 || piece.slot <= held {
            // The snapshot is no longer available, or this replica has meanwhile caught up to the snapshot's slot.
            let is_refused = fetch.snapshot == 0 && piece.snapshot == 0;
            self.fetch = None;
            if is_refused {
                self.ask_another_for_entries(from, cx);
            }
            return;
        }
        let level = if fetch.cursor.is_none() { Chunk::feature_level(&piece.chunk) } else { None };
        let is_too_new = self.report.is_none() && level.is_some_and(|level| level > cx.config.feature_level);
        if is_too_new.or_bug(Bug::UnsupportedLevelInstalled, || false) {
            // This release does not support the snapshot's feature level. The replica will reject the next `Accept`,
            // which makes the leader remove the replica. That is safe because the group does not rely on this replica
            // yet.
            self.too_new = true;
            self.fetch = None;
            return;
        }
        fetch.snapshot = piece.snapshot;
        fetch.attempts = u32::from(fetch.stragglers > 0);
        fetch.stragglers = fetch.stragglers.saturating_sub(1);
        fetch.window.insert(index, piece, cx.now.instant);
        self.store_ready(cx);
    }

    /// Passes the next chunk to the applier once the previous chunk is stored, and requests further ones.
    fn store_ready(&mut self, cx: &mut Context<'_>) {
        let (replica, now) = (self.name, cx.now.instant);
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| !fetch.storing) else { return };
        let Some(piece) = fetch.window.pop() else { return };
        let (snapshot, from) = (fetch.snapshot, fetch.from);
        if !self.admits_chunk(from, &piece, cx) {
            return;
        }
        let Some(fetch) = &mut self.fetch else { return };
        (fetch.asked_at, fetch.deadline) = (now, now.after(cx.timeout(from.node, cx.config.snapshot_timeout / 4)));
        let cursors = if let Some(after) = &piece.after {
            fetch.window.fill(after, cx.grants_window(replica.group, from.node), now)
        } else {
            fetch.window.close();
            Vec::from_iter(is_window_reply(&piece).then(|| WindowRequest::Release.to_cursor()))
        };
        (fetch.storing, fetch.cursor) = (true, piece.after);
        cx.effects.tasks.push(ApplierTask::StoreSnapshot { replica, snapshot, from, chunk: piece.chunk });
        for cursor in cursors {
            self.send(from, Message::SnapshotPull { snapshot, cursor: Some(cursor) }, cx);
        }
    }

    /// Continues or ends the transfer after the applier has handled a chunk.
    pub(crate) fn on_snapshot_stored(
        &mut self,
        snapshot: u64,
        cursor: Option<Bytes>,
        awaits: Option<GroupId>,
        cx: &mut Context<'_>,
    ) {
        self.awaits = awaits;
        if awaits.is_some() {
            self.report_obsolete_replicas(cx);
        }
        let Some(fetch) = &mut self.fetch else { return };
        if fetch.snapshot != snapshot {
            return;
        }
        if cursor.is_none() {
            let (from, reservation) = (fetch.from, fetch.reservation);
            self.fetch = None;
            if cx.disk_space < DiskSpace::Enough {
                // An immediate retry would only fill the disk again.
                self.fetch_at = cx.now.instant.after(cx.config.snapshot_timeout);
            }
            if let Some(reservation) = reservation.filter(|_| awaits.is_none()) {
                self.on_chunk_rejected(reservation, (from, snapshot), cx);
            }
            return;
        }
        fetch.storing = false;
        if let Some(rebuild) = &mut self.rebuild {
            rebuild.advanced_at = cx.now.instant;
        }
        self.store_ready(cx);
    }
}
