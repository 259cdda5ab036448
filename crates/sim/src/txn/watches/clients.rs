//! Readers that watch, stall, disconnect and resume. Some share feeds, as the watchers of one gateway do.

use super::mirror::Mirror;
use super::whole::WholeReader;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{CoordinationPlan, SECOND};
use crate::txn::calls::{OpenCall, Request, Response, Sender};
use crate::txn::oracle::Oracle;
use crate::world::World;
use scatter_core::ring::Key;
use scatter_core::scan::Scan;
use scatter_core::time::{Instant, nanos};
use scatter_core::types::{ClusterId, Version};
use scatter_core::watch::{
    ChangeKind, Cursor, DeleteCause, Event, EventKind, Follower, Holdback, MAX_HELD_BYTES, Next, PROGRESS_INTERVAL,
    Poll, Query, SharedFeed, Start, Subscription, WatchCall, WatchError, WatchSpec, Watcher,
};
use std::sync::Arc;

const CLUSTER: ClusterId = ClusterId(1);

/// The time after which a poll is given up, in addition to its wait.
const POLL_TIMEOUT: Time = 2 * SECOND;

/// The origin of a reader's events.
#[derive(Debug)]
enum Link {
    Disconnected,
    /// A watcher of its own, and the time as of which its next `live` or `progress` must be current.
    Own(Watcher, Time),
    /// The feed of the reader with this index.
    Shared(usize, Follower),
}

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) mirror: Mirror,
    start: Start,
    /// The cursor of the last event.
    cursor: Option<Arc<Cursor>>,
    link: Link,
    pub(super) is_live: bool,
    is_stalled: bool,
    shares: bool,
    /// The feed that this reader fills for other readers.
    feed: Option<SharedFeed>,
    /// The holdback of a user with a whole watch. The other fields describe the events that enter it.
    whole: Option<WholeReader>,
}

/// The watch clients of a run.
#[derive(Default, Debug)]
pub(in crate::txn) struct Watches {
    pub(super) readers: Vec<Reader>,
    /// The readers that stand for users and have not ended.
    pub(super) users: Vec<usize>,
    /// The last time at which a replica lost its feed in a restart or to a snapshot.
    pub(in crate::txn) history_lost_at: Time,
}

pub(in crate::txn) fn failed(error: WatchError) -> InvariantViolation {
    InvariantViolation { number: 96, text: format!("a watch fails: {error}") }
}

impl World {
    /// Starts, ends, stalls, disconnects or resumes a random reader.
    pub(in crate::txn) fn disturb_watches(&mut self, plan: CoordinationPlan) -> CheckResult {
        if self.txn.watches.users.len() < plan.readers {
            let (spec, start) = (self.draw_spec()?, self.txn.random.pick(&[Start::Now, Start::State]).clone());
            let (is_whole, shares) = (self.txn.random.permille(500), self.txn.random.permille(600));
            return self.add_user(spec.with_whole(is_whole), start, shares);
        }
        let user = self.txn.random.index(plan.readers);
        let index = self.txn.watches.users[user];
        match self.txn.random.below(100) {
            0..10 => {
                self.txn.watches.users.swap_remove(user);
                self.disconnect(index);
            }
            10..25 => self.disconnect(index),
            25..35 => self.txn.watches.readers[index].is_stalled = true,
            35..75 => self.resume(index)?,
            _ => {}
        }
        Ok(())
    }

    pub(in crate::txn) fn draw_spec(&mut self) -> Result<WatchSpec, InvariantViolation> {
        let (watches, random) = (&self.txn.watches, &mut self.txn.random);
        if !watches.users.is_empty() && random.permille(400) {
            return Ok(watches.readers[*random.pick(&watches.users)].mirror.spec.clone().with_whole(false));
        }
        let key = random.pick(&self.txn.keys);
        let scan = match random.below(6) {
            0 => Some(Scan::key(key)),
            1 => Scan::segment(random.below(2) as u32, 2).ok(),
            2 => Scan::between(Some(&key.bytes()[..3]), Some(key.bytes())).ok(),
            _ => Scan::prefix(key.bytes().slice(..*random.pick(&[0, 0, 2, 3]))).ok(),
        };
        WatchSpec::new(scan.expect("generated ranges are valid"), random.permille(200)).map_err(failed)
    }

    /// Starts a reader of `scan` that begins with a listing, and returns its index.
    pub(super) fn watch(&mut self, scan: Scan) -> Result<usize, InvariantViolation> {
        self.add_user(WatchSpec::new(scan, false).map_err(failed)?, Start::State, false)?;
        Ok(self.txn.watches.readers.len() - 1)
    }

    fn add_user(&mut self, spec: WatchSpec, start: Start, shares: bool) -> CheckResult {
        let index = self.txn.watches.readers.len();
        let max_held_bytes = spec.is_whole().then(|| *self.txn.random.pick(&[1_000, MAX_HELD_BYTES, MAX_HELD_BYTES]));
        let whole = max_held_bytes.map(|bytes| WholeReader::new(spec.clone(), bytes));
        self.txn.watches.readers.push(Reader { shares, whole, ..Reader::new(Mirror::new(spec), start) });
        self.txn.watches.users.push(index);
        self.resume(index)
    }

    /// Ends a reader's connection, which loses the changes that it holds back.
    pub(super) fn disconnect(&mut self, index: usize) {
        if let Some(whole) = &mut self.txn.watches.readers[index].whole {
            whole.holdback = None;
        }
        self.unlink(index);
    }

    /// Drops a reader's watcher or its place in a feed. A feed ends with its last follower.
    fn unlink(&mut self, index: usize) {
        self.txn.calls.retain(|_, call| call.sender != Sender::Reader(index));
        let reader = &mut self.txn.watches.readers[index];
        reader.feed.iter_mut().for_each(SharedFeed::close);
        if let Link::Shared(source, _) = std::mem::replace(&mut reader.link, Link::Disconnected)
            && self.followers_of_feed(source).is_empty()
        {
            self.disconnect(source);
        }
    }

    /// Lets a stalled reader continue, or reconnects it with the encoded cursor of its last event.
    pub(super) fn resume(&mut self, index: usize) -> CheckResult {
        let clock = self.watch_clock();
        let reader = &mut self.txn.watches.readers[index];
        reader.is_stalled = false;
        if matches!(reader.link, Link::Disconnected) {
            let spec = reader.mirror.spec.clone();
            if let Some(whole) = reader.whole.as_ref().filter(|whole| whole.holdback.is_none()) {
                // The new connection continues from the released events, which may end inside the listing.
                reader.cursor.clone_from(&whole.cursor);
                reader.mirror = whole.mirror.clone();
                reader.mirror.may_repeat = true;
            }
            let cursor = reader.cursor.as_ref().map(|it| Cursor::decode(&it.encode(CLUSTER, &spec), CLUSTER, &spec));
            self.txn.counts.count("resumptions", usize::from(cursor.is_some()));
            let start = cursor.transpose().map_err(failed)?.map_or(reader.start.clone(), Start::After);
            reader.is_live = false;
            if let Some(whole) = &mut reader.whole {
                whole.connect(&start, self.now);
            }
            reader.link = Link::Own(Watcher::new(spec.clone(), start.clone(), clock), self.now);
            self.note([57, index as u64, 0], || format!("Reader({index}) watches {spec:?} from {start:?}"));
        }
        self.run_watcher(index, |_| false)?;
        self.read_feed(index)
    }

    /// Handles the result of a poll. I95: a replica that is merely behind the cursor causes no reset.
    pub(in crate::txn) fn on_poll_ended(
        &mut self,
        index: usize,
        token: u64,
        poll: &Poll,
        response: Option<Response>,
    ) -> CheckResult {
        let clock = self.watch_clock();
        let reader = &mut self.txn.watches.readers[index];
        let (Link::Own(watcher, _), resets) = (&mut reader.link, reader.mirror.resets) else { return Ok(()) };
        let reply = if let Some(Response::Watched(reply)) = response { Some(*reply) } else { None };
        let to = reply.as_ref().and_then(|reply| reply.batch.as_ref()?.to.clone());
        let head = reply.as_ref().map(|reply| reply.head);
        watcher.on_reply(token, reply, clock).map_err(failed)?;
        self.run_watcher(index, |key| poll.scan.contains(key) && to.as_ref().is_none_or(|to| key.position() < *to))?;
        if self.txn.watches.readers[index].mirror.resets > resets {
            self.txn.counts.count("resets", 1);
            let is_behind = matches!(&poll.query, Query::Changes { after } if after.at(&poll.position()) > head);
            require(95, !is_behind || self.txn.oracle.is_suspended, || format!("revision {head:?} resets {poll:?}"))?;
        }
        self.publish_feed(index)?;
        self.join_feed(index)
    }

    /// Delivers the events of a reader's own watcher, and sends its requests.
    fn run_watcher(&mut self, index: usize, is_covered: impl Fn(&Key) -> bool) -> CheckResult {
        let clock = self.watch_clock();
        let reader = &mut self.txn.watches.readers[index];
        let Link::Own(watcher, _) = &mut reader.link else { return Ok(()) };
        let (events, subscriptions) = (watcher.take_events(), watcher.take_subscriptions());
        let calls = if reader.is_stalled { Vec::new() } else { watcher.take_calls(clock) };
        self.send_polls(Sender::Reader(index), calls, &subscriptions);
        for event in events {
            self.deliver_event(index, &event)?;
            let reader = &mut self.txn.watches.readers[index];
            reader.mirror.check_whole(&self.txn.oracle, &event, &is_covered)?;
            if let Some(feed) = &mut reader.feed {
                feed.push(event);
            }
        }
        Ok(())
    }

    pub(in crate::txn) fn send_polls(&mut self, sender: Sender, calls: Vec<WatchCall>, subscriptions: &[Subscription]) {
        for WatchCall { token, mut poll, delay } in calls {
            poll.wait_ms = poll.wait_ms.div_ceil(self.watch_speed() as u32);
            let pause = if self.txn_fault(self.plan.txn.pause_permille) { self.txn.random.below(SECOND) } else { 0 };
            let (position, request) = (poll.position(), Request::Watch(Box::new(poll)));
            let mut call = OpenCall::new(sender, position, request, self.now + POLL_TIMEOUT);
            (call.token, call.deadline) = (Some(token), call.deadline + call.wait());
            self.schedule_call(call, nanos(delay) + pause);
        }
        subscriptions.iter().for_each(|subscription| self.subscribe_members(subscription));
    }

    fn deliver_event(&mut self, index: usize, event: &Event) -> CheckResult {
        self.note([57, index as u64, 1], || format!("Reader({index}) gets {event:?}"));
        let by_session =
            event.changes.iter().filter(|it| it.kind == ChangeKind::Deleted { cause: DeleteCause::Session });
        self.txn.counts.count("watched changes", event.changes.len());
        self.txn.counts.count("watched cleanups", by_session.count());
        let with_meta = (0..event.changes.len()).filter(|index| !event.attributes(*index).meta().is_empty());
        self.txn.counts.count("watched changes with metadata", with_meta.count());
        self.txn.counts.count("progress events", usize::from(event.kind == EventKind::Progress));
        let next_progress = self.now + nanos(PROGRESS_INTERVAL) / self.watch_speed();
        let reader = &mut self.txn.watches.readers[index];
        let since = match (&mut reader.link, event.kind) {
            (Link::Own(_, since), EventKind::Reset) => std::mem::replace(since, self.now),
            (Link::Own(_, since), EventKind::Live | EventKind::Progress) => std::mem::replace(since, next_progress),
            // The reader that fills a feed checks the times of its events.
            _ => 0,
        };
        reader.is_live = event.kind == EventKind::Live || reader.is_live && event.kind != EventKind::Reset;
        reader.cursor = Some(event.cursor.clone());
        reader.mirror.on_event(&self.txn.oracle, event, since)?;
        if let Some(whole) = &mut reader.whole {
            let states = whole.on_event(&self.txn.oracle, event)?;
            self.txn.counts.count("whole states", states);
        }
        Ok(())
    }

    /// Moves a live reader to the feed of its range, which is created if necessary.
    fn join_feed(&mut self, index: usize) -> CheckResult {
        let readers = &self.txn.watches.readers;
        let Reader { mirror, cursor: Some(cursor), shares: true, is_live: true, whole, .. } = &readers[index] else {
            return Ok(());
        };
        if whole.as_ref().and_then(|whole| whole.holdback.as_ref()).is_some_and(Holdback::needs_round) {
            return Ok(());
        }
        let is_open = |reader: &Reader| reader.feed.as_ref().is_some_and(|feed| !feed.is_closed());
        let found = readers.iter().position(|reader| is_open(reader) && reader.mirror.spec == mirror.spec);
        let (source, cursor) = (found.unwrap_or(readers.len()), cursor.clone());
        if found.is_none() {
            let reader = Reader::new(mirror.clone(), Start::After(Cursor::clone(&cursor)));
            self.txn.watches.readers.push(Reader { feed: Some(SharedFeed::new(cursor.clone())), ..reader });
            self.resume(source)?;
        }
        if let Some(follower) = self.txn.watches.readers[source].feed.as_ref().and_then(|feed| feed.join(&cursor)) {
            self.txn.counts.count("joins of shared feeds", usize::from(found.is_some()));
            self.unlink(index);
            self.txn.watches.readers[index].link = Link::Shared(source, follower);
        }
        self.read_feed(index)
    }

    /// Lets the followers of a feed read its new events, and then trims it.
    fn publish_feed(&mut self, source: usize) -> CheckResult {
        self.followers_of_feed(source).into_iter().try_for_each(|index| self.read_feed(index))?;
        if let (Some(feed), Some(plan)) = (&mut self.txn.watches.readers[source].feed, self.plan.coordination) {
            feed.trim(plan.shared_bytes);
        }
        Ok(())
    }

    fn read_feed(&mut self, index: usize) -> CheckResult {
        while let Reader { link: Link::Shared(source, follower), is_stalled: false, .. } =
            &self.txn.watches.readers[index]
            && let Some(feed) = &self.txn.watches.readers[*source].feed
        {
            let (source, mut follower) = (*source, follower.clone());
            let (next, cursor) = (feed.next(&mut follower), follower.cursor().clone());
            self.txn.watches.readers[index].link = Link::Shared(source, follower);
            match next {
                Next::Event(event) => self.deliver_event(index, &event)?,
                Next::Pending => break,
                Next::Behind => {
                    self.txn.watches.readers[index].cursor = Some(cursor);
                    self.unlink(index);
                    self.resume(index)?;
                }
            }
        }
        Ok(())
    }

    fn followers_of_feed(&self, source: usize) -> Vec<usize> {
        let Watches { readers, users, .. } = &self.txn.watches;
        users
            .iter()
            .copied()
            .filter(|user| matches!(readers[*user].link, Link::Shared(it, _) if it == source))
            .collect()
    }

    fn watch_speed(&self) -> u64 {
        self.plan.coordination.map_or(1, |plan| plan.watch_speed)
    }

    pub(in crate::txn) fn watch_clock(&self) -> Instant {
        Instant(self.now * self.watch_speed())
    }
}

impl Reader {
    const fn new(mirror: Mirror, start: Start) -> Self {
        let link = Link::Disconnected;
        Self {
            mirror,
            start,
            cursor: None,
            link,
            is_live: false,
            is_stalled: false,
            shares: false,
            feed: None,
            whole: None,
        }
    }

    /// Returns true if the reader has received and released all changes of a key whose stored version is `stored`.
    pub(super) fn agrees(&self, oracle: &Oracle, key: &Key, stored: Option<Version>) -> bool {
        let has_released = |whole: &WholeReader| whole.is_live && whole.mirror.agrees(oracle, key, stored);
        self.mirror.agrees(oracle, key, stored) && self.whole.as_ref().is_none_or(has_released)
    }
}
