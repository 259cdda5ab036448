//! A node's side of watches: holds polls until their keys change, and bounds the memory of the feeds.
//!
//! The server runs on the thread of the [`Applier`], so no entry is applied between checking a poll and parking it.

mod backfill;
mod parked;
mod serve;

pub use backfill::Fetch;
pub(crate) use serve::MAX_EXAMINED;
pub use serve::{Listing, PollError, Served};

use crate::applier::{Applier, ApplyOutput};
use crate::codec::{Decode, Encode};
use crate::planted::{Bug, OrBug};
use crate::store::Store;
use crate::time::Instant;
use crate::types::{GroupId, Version};
use crate::watch::{
    Cursor, HistoryPage, HistoryRequest, MAX_POLL_WAIT, MIN_RETENTION, Poll, PollReply, Query, Subscription,
    WatchLimits,
};
use backfill::{Backfills, initial_fill};
use parked::ParkedPolls;
use serve::serve;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum memory size of the polls that wait on one node.
pub const MAX_PARKED_BYTES: usize = 128 << 20;

/// The approximate memory size of a parked poll, excluding its positions.
const POLL_BYTES: usize = 2 << 10;

/// The limit on the replies that one batch triggers in a group, in bytes. Further polls get an empty reply and come
/// again, which lets the applier continue in between.
const MAX_WOKEN_BYTES: usize = 16 << 20;

/// The cost of examining one change, as a share of [`MAX_WOKEN_BYTES`].
const EXAMINED_BYTES: usize = 32;

/// The size of a [`HistoryPage`], as a multiple of [`WatchLimits::reply_bytes`].
const REPLIES_PER_PAGE: usize = 4;

/// The interval at which expired subscriptions are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Waiter<W> {
    group: GroupId,
    poll: Poll,
    weight: usize,
    deadline: Instant,
    reply_to: W,
}

/// The watch server of one node. `W` is the handle for replying to a poll, and `V` is the store's view.
#[derive(Debug)]
pub struct WatchServer<W, V> {
    limits: WatchLimits,
    /// The memory size of each feed that has subscriptions.
    feeds: BTreeMap<GroupId, usize>,
    /// The same feeds in order of size. A full history evicts after every batch.
    by_size: BTreeSet<(usize, GroupId)>,
    history_bytes: usize,
    next_expiry: Option<Instant>,
    backfills: Backfills,
    waiters: BTreeMap<u64, Waiter<W>>,
    parked: BTreeMap<GroupId, ParkedPolls>,
    parked_bytes: usize,
    deadlines: BTreeSet<(Instant, u64)>,
    last_number: u64,
    replies: Vec<(W, Result<Served<V>, PollError>)>,
}

impl<W, V> WatchServer<W, V> {
    /// Creates the server of a node that has just started.
    pub fn new<S: Store<View = V>>(applier: &mut Applier<S>, limits: WatchLimits, now: Instant) -> Self {
        let mut server = Self {
            limits: WatchLimits { retention: limits.retention.max(MIN_RETENTION), ..limits },
            feeds: BTreeMap::new(),
            by_size: BTreeSet::new(),
            history_bytes: 0,
            next_expiry: None,
            backfills: Backfills::default(),
            waiters: BTreeMap::new(),
            parked: BTreeMap::new(),
            parked_bytes: 0,
            deadlines: BTreeSet::new(),
            last_number: 0,
            replies: Vec::new(),
        };
        applier.applied_slots().into_iter().for_each(|(group, _)| server.track(applier, group, now));
        server
    }

    /// Returns the number of waiting polls.
    #[must_use]
    pub fn polls(&self) -> usize {
        self.waiters.len()
    }

    /// Returns the memory size of all feeds.
    #[must_use]
    pub const fn history_bytes(&self) -> usize {
        self.history_bytes
    }

    /// Returns the time at which [`Self::tick`] must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines
            .first()
            .map(|(at, _)| *at)
            .into_iter()
            .chain(self.next_expiry)
            .chain(self.backfills.next_retry)
            .min()
    }

    /// Removes and returns the answers that are ready.
    pub fn take_replies(&mut self) -> Vec<(W, Result<Served<V>, PollError>)> {
        std::mem::take(&mut self.replies)
    }

    /// Removes and returns the requests to send to other nodes.
    pub fn take_fetches(&mut self) -> Vec<Fetch> {
        std::mem::take(&mut self.backfills.fetches)
    }

    /// Iterates in order over the groups that are copying their history after a restart or a snapshot.
    pub fn restoring(&self) -> impl Iterator<Item = GroupId> {
        self.backfills.restoring()
    }

    /// Removes and returns the updates to [`Self::restoring`]: true for a group that is in it now.
    pub fn take_restoring_changes(&mut self) -> BTreeMap<GroupId, bool> {
        std::mem::take(&mut self.backfills.restoring_changes)
    }

    /// Answers another node's [`Fetch`]. Returns `None` if this node cannot, at least for now.
    #[must_use]
    pub fn history<S: Store>(
        &self,
        applier: &Applier<S>,
        request: &HistoryRequest,
        now: Instant,
    ) -> Option<HistoryPage> {
        let machine = applier.machine(request.group).filter(|machine| machine.feed.is_started)?;
        if applier.is_quarantined(request.group) {
            return None;
        }
        machine.feed.page(machine.state(), &request.floors, REPLIES_PER_PAGE * self.limits.reply_bytes as usize, now)
    }

    /// Handles the reply to a [`Fetch`], or `None` after a failure.
    pub fn on_fetched<S: Store<View = V>>(
        &mut self,
        applier: &mut Applier<S>,
        group: GroupId,
        token: u64,
        page: Option<HistoryPage>,
        now: Instant,
    ) {
        if let Some(machine) = applier.machine_mut(group) {
            self.backfills.on_fetched(machine, token, page, now);
        }
        self.track(applier, group, now);
        self.evict(applier, now);
    }

    /// Handles a poll for a group that this node leads. The caller has made the check of [`Poll::confirm`].
    pub fn poll<S: Store<View = V>>(
        &mut self,
        applier: &mut Applier<S>,
        group: GroupId,
        poll: Poll,
        reply_to: W,
        now: Instant,
    ) {
        let served = self.serve(applier, group, &poll, self.limits, now);
        let head = match &served {
            Ok(Served::Reply(reply)) if should_wait(&poll, reply) => reply.head,
            _ => return self.replies.push((reply_to, served)),
        };
        // The copy keeps the poll from pinning the connection's receive buffer.
        let encoded = Poll { query: Query::Start, ..poll }.to_bytes();
        let weight = POLL_BYTES + encoded.len();
        let Some(poll) = Poll::from_all(encoded).ok().filter(|_| self.parked_bytes < MAX_PARKED_BYTES) else {
            return self.replies.push((reply_to, Err(PollError::Full)));
        };
        let deadline = now.after(Duration::from_millis(poll.wait_ms.into()).min(MAX_POLL_WAIT));
        self.last_number += 1;
        self.parked_bytes += weight;
        let parked = self.parked.entry(group).or_default();
        parked.quiet_through = head;
        parked.insert(self.last_number, poll.scan.clone());
        self.deadlines.insert((deadline, self.last_number));
        self.waiters.insert(self.last_number, Waiter { group, poll, weight, deadline, reply_to });
    }

    /// Makes a local replica keep the changes of some keys.
    pub fn subscribe<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, request: &Subscription, now: Instant) {
        let is_wanted = (!request.scan.is_empty()).or_bug(Bug::FollowersKeepNoFeed, || false);
        if let Some(machine) = applier.machine_mut(request.group).filter(|_| is_wanted) {
            let (revision, fill) = (machine.state().revision, initial_fill(machine));
            machine.feed.subscribe(&request.scan.span(), revision, now.after(self.limits.retention), fill);
            self.track(applier, request.group, now);
        }
    }

    /// Answers the polls whose keys have changed. Must be called with every output of the applier, before any other
    /// method.
    pub fn on_applied<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, output: &ApplyOutput, now: Instant) {
        if self.feeds.is_empty() && output.moved.is_empty() {
            return;
        }
        output.moved.iter().for_each(|group| self.on_deposed(applier, *group, now));
        for group in output.groups() {
            self.wake(applier, group, now);
            self.track(applier, group, now);
        }
        self.evict(applier, now);
    }

    /// Answers all polls of a group that this node no longer leads. The replies advance the cursors, which improves the
    /// chance that the new leader's feed reaches back to them.
    pub fn on_deposed<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, group: GroupId, now: Instant) {
        let numbers = self.parked.get(&group).map(ParkedPolls::numbers).unwrap_or_default();
        self.answer(applier, group, numbers, now);
    }

    /// Answers the polls that have timed out, retries backfills, and ends the subscriptions that have expired.
    pub fn tick<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, now: Instant) {
        while let Some(&(_, number)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.answer(applier, self.waiters[&number].group, [number], now);
        }
        if self.backfills.next_retry.take_if(|at| *at <= now).is_some() {
            for group in self.backfills.groups() {
                applier.machine_mut(group).into_iter().for_each(|machine| self.backfills.advance(machine, now));
                self.track(applier, group, now);
            }
        }
        if self.next_expiry.take_if(|at| *at <= now).is_some() {
            for group in self.feeds.keys().copied().collect::<Vec<_>>() {
                applier.machine_mut(group).into_iter().for_each(|machine| machine.feed.expire(now));
                self.track(applier, group, now);
            }
        }
    }

    fn evict<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, now: Instant) {
        while let Some(excess @ 1..) = self.history_bytes.checked_sub(self.limits.history_bytes)
            && let Some(&(bytes, group)) = self.by_size.last()
        {
            if let Some(machine) = applier.machine_mut(group) {
                machine.feed.shrink_to(bytes.saturating_sub(excess));
            }
            self.track(applier, group, now);
        }
    }

    fn wake<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, group: GroupId, now: Instant) {
        let Some(parked) = self.parked.get_mut(&group) else { return };
        let Some(machine) = applier.machine(group).filter(|machine| machine.feed.is_started) else {
            return self.on_deposed(applier, group, now);
        };
        let (mut woken, head) = (Vec::new(), machine.state().revision);
        machine.feed.after(parked.quiet_through).for_each(|record| parked.take_covering(&record.position, &mut woken));
        self.answer(applier, group, woken, now);
        self.parked.entry(group).and_modify(|parked| parked.quiet_through = head);
    }

    fn answer<S: Store<View = V>>(
        &mut self,
        applier: &mut Applier<S>,
        group: GroupId,
        numbers: impl IntoIterator<Item = u64>,
        now: Instant,
    ) {
        let mut parked = self.parked.remove(&group).unwrap_or_default();
        let examined = applier.machine(group).map_or(0, |machine| machine.feed.after(parked.quiet_through).len());
        let mut spent = 0;
        for number in numbers {
            let Some(Waiter { poll, weight, deadline, reply_to, .. }) = self.waiters.remove(&number) else { continue };
            self.deadlines.remove(&(deadline, number));
            self.parked_bytes -= weight;
            parked.remove(number, &poll.scan);
            let poll = Poll { query: Query::Changes { after: Cursor::uniform(parked.quiet_through) }, ..poll };
            let limits =
                if spent < MAX_WOKEN_BYTES { self.limits } else { WatchLimits { reply_bytes: 0, ..self.limits } };
            let served = self.serve(applier, group, &poll, limits, now);
            if let Ok(Served::Reply(reply)) = &served {
                spent += reply.weight() + examined * EXAMINED_BYTES;
            }
            self.replies.push((reply_to, served));
        }
        if !parked.is_empty() {
            self.parked.insert(group, parked);
        }
    }

    fn serve<S: Store<View = V>>(
        &mut self,
        applier: &mut Applier<S>,
        group: GroupId,
        poll: &Poll,
        limits: WatchLimits,
        now: Instant,
    ) -> Result<Served<V>, PollError> {
        let served = serve(applier.machine_mut(group).ok_or(PollError::NotServed)?, poll, &limits, now);
        self.track(applier, group, now);
        served
    }

    /// Starts the feed of a newly loaded replica and any due backfill, and updates the recorded size of the feed.
    fn track<S: Store<View = V>>(&mut self, applier: &mut Applier<S>, group: GroupId, now: Instant) {
        if let Some(bytes) = self.feeds.remove(&group) {
            self.history_bytes -= bytes;
            self.by_size.remove(&(bytes, group));
        }
        let Some(machine) = applier.machine_mut(group) else { return self.backfills.remove(group) };
        if !std::mem::replace(&mut machine.feed.is_started, true) {
            let floor = machine.state().revision.or_bug(Bug::FeedCompleteAfterSnapshot, || Version(0));
            machine.feed.presume_watched(floor, now.after(MIN_RETENTION));
        }
        self.backfills.start(machine, now);
        if machine.feed.is_subscribed() {
            self.history_bytes += machine.feed.bytes();
            self.feeds.insert(group, machine.feed.bytes());
            self.by_size.insert((machine.feed.bytes(), group));
            self.next_expiry.get_or_insert(now.after(EXPIRY_INTERVAL));
        }
    }
}

/// Returns true if the reply would tell the watcher only that none of its keys have changed.
fn should_wait(poll: &Poll, reply: &PollReply) -> bool {
    let Some(batch) = &reply.batch else { return false };
    matches!(poll.query, Query::Changes { .. })
        && poll.wait_ms > 0
        && batch.changes.is_empty()
        && batch.through == reply.head
        && batch.to == poll.scan.span().1
}
