//! The chunks that a snapshot's receiver has requested: how many there may be, and in which order they are stored.

use crate::group::snapshot::{MAX_WINDOW_CHUNKS, WindowRequest};
use crate::message::SnapshotPiece;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::{GroupId, NodeId};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;

/// The maximum size of a window of several chunks, if none is larger than the transfer's recent chunks.
const MAX_WINDOW_BYTES: usize = 9 << 20;

/// The maximum number of a node's incoming transfers whose window has several chunks.
const MAX_WIDE_WINDOWS: usize = 4;

/// A window shrinks if a chunk takes this much longer than the fastest one. Further chunks would only fill queues, and
/// delay the heartbeats that share the link.
const MAX_QUEUEING: Duration = Duration::from_millis(100);

/// A window also shrinks if a chunk takes this long, so a slow link carries one chunk at a time.
const MAX_LATENCY: Duration = Duration::from_millis(500);

/// Returns true if `piece` answers a [`WindowRequest`].
pub(super) fn is_window_reply(piece: &SnapshotPiece) -> bool {
    piece.cursor.as_ref().and_then(WindowRequest::parse).is_some()
}

#[derive(Clone, Debug)]
struct Request {
    /// The cursor that was sent, and that the reply echoes.
    cursor: Option<Bytes>,
    sent_at: Instant,
    /// The length of the window at that time, including this request.
    depth: usize,
    reply: Option<SnapshotPiece>,
}

/// The requests for consecutive chunks, starting at the transfer's cursor.
#[derive(Clone, Debug)]
pub(super) struct Window {
    requests: VecDeque<Request>,
    /// The number of requests to keep open.
    limit: usize,
    fastest: Duration,
    election_timeout: Duration,
    /// The size of the largest recent chunk.
    largest_bytes: usize,
    /// True if the first request has been repeated, and is still unanswered.
    pub(super) is_repeated: bool,
}

impl Window {
    /// Creates the window of a transfer that requests its first chunk.
    pub(super) fn new(now: Instant, election_timeout: Duration) -> Self {
        let requests = VecDeque::from([Request { cursor: None, sent_at: now, depth: 1, reply: None }]);
        Self { requests, limit: 1, fastest: MAX_LATENCY, election_timeout, largest_bytes: 1, is_repeated: false }
    }

    pub(super) fn unanswered(&self) -> usize {
        self.requests.iter().filter(|request| request.reply.is_none()).count()
    }

    fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns the index of the open request that `piece` answers. The first request is repeated with the transfer's
    /// `cursor`.
    pub(super) fn index_of(&self, piece: &SnapshotPiece, cursor: Option<&Bytes>) -> Option<usize> {
        let is_first = piece.cursor.as_ref() == cursor;
        let index = self.requests.iter().position(|request| is_first || request.cursor == piece.cursor)?;
        self.requests[index].reply.is_none().then_some(index)
    }

    /// Keeps a chunk until its turn, and adapts the limit to its latency.
    pub(super) fn insert(&mut self, index: usize, piece: SnapshotPiece, now: Instant) {
        let request = &mut self.requests[index];
        let latency = now.since(request.sent_at);
        let was_lost = index == 0 && std::mem::take(&mut self.is_repeated) && !is_window_reply(&piece);
        self.fastest = self.fastest.min(latency);
        self.largest_bytes = (self.largest_bytes - self.largest_bytes / 8).max(piece.chunk.len());
        request.reply = Some(piece);
        // By Little's law, a window of `scaled / actual` chunks has the target latency.
        let micros = |time: Duration| usize::try_from(time.as_micros()).unwrap_or(usize::MAX).max(1);
        let queueing = MAX_QUEUEING.min(self.election_timeout / 3);
        let (target, actual) = (micros(MAX_LATENCY.min(self.fastest + queueing)), micros(latency));
        let scaled = request.depth * target;
        // A heartbeat can wait behind the chunks, so two of them must take less than an election timeout.
        let may_grow = (2 * self.fastest < self.election_timeout).or_bug(Bug::WindowDelaysHeartbeats, || true);
        let limit = if actual <= target && may_grow {
            scaled.div_ceil(actual).clamp(self.limit, self.limit + 1)
        } else {
            self.limit.min(scaled / actual)
        };
        self.limit = limit.min(MAX_WINDOW_BYTES / self.largest_bytes).clamp(1, MAX_WINDOW_CHUNKS);
        if was_lost {
            // The other missing chunks are as old. Request them again without a timeout for each.
            self.requests.truncate(self.requests.iter().take_while(|request| request.reply.is_some()).count());
            self.limit = 1;
        }
    }

    /// Removes the chunk at the transfer's cursor, if it has arrived.
    pub(super) fn pop(&mut self) -> Option<SnapshotPiece> {
        let index = self.requests.iter().position(|request| request.reply.is_some());
        let index = index.filter(|index| (*index == 0).or_bug(Bug::ChunksStoredOnArrival, || true))?;
        self.requests.remove(index)?.reply
    }

    /// Forgets the requests beyond the last chunk.
    pub(super) fn close(&mut self) {
        self.requests.clear();
    }

    /// Returns the cursors to send after the transfer has advanced to `base`.
    pub(super) fn fill(&mut self, base: &Bytes, may_widen: bool, now: Instant) -> Vec<Bytes> {
        if !may_widen {
            self.limit = 1;
        }
        let cursor = |skip: u8| match skip {
            0 => base.clone(),
            _ => WindowRequest::Ahead { skip, base: base.clone() }.to_cursor(),
        };
        let mut cursors: Vec<Bytes> = (0..).take(self.limit).skip(self.requests.len()).map(cursor).collect();
        for cursor in &cursors {
            let depth = self.requests.len() + 1;
            self.requests.push_back(Request { cursor: Some(cursor.clone()), sent_at: now, depth, reply: None });
        }
        if cursors.is_empty().or_bug(Bug::ShrinkingWindowSilent, || false) {
            // A slow link or store can take longer to drain the window than the sender waits for a request.
            cursors.push(WindowRequest::Keep { base: base.clone() }.to_cursor());
        }
        cursors
    }
}

impl Context<'_> {
    /// Returns true if `group` may request several chunks from `sender`. Only one group per sender may, because its
    /// window fills the connection that all of them share.
    pub(super) fn grants_window(&mut self, group: GroupId, sender: NodeId) -> bool {
        let (replicas, windows) = (self.local_replicas, &mut self.copy_space.wide_windows);
        windows.retain(|_, holder| {
            let fetch = replicas.get(holder).and_then(|replica| replica.state.fetch.as_ref());
            *holder != group && fetch.is_some_and(|fetch| fetch.window.len() > 1)
        });
        let is_granted = windows.len() < MAX_WIDE_WINDOWS && *windows.entry(sender).or_insert(group) == group;
        is_granted.or_bug(Bug::EveryWindowWide, || true)
    }
}

#[cfg(test)]
mod tests {
    use super::Window;
    use crate::message::SnapshotPiece;
    use crate::time::Instant;
    use crate::types::Slot;
    use bytes::Bytes;
    use std::time::Duration;

    /// Copies 200 chunks over a link with a round trip of 80 ms, which carries one chunk in `chunk_ms`. Returns the
    /// widest window, and the duration in round trips.
    fn copy(chunk_bytes: usize, chunk_ms: u64) -> (usize, u128) {
        copy_with_timeout(chunk_bytes, chunk_ms, 310)
    }

    fn copy_with_timeout(chunk_bytes: usize, chunk_ms: u64, election_ms: u64) -> (usize, u128) {
        let (chunk, mut now, mut widest) = (Bytes::from(vec![0; chunk_bytes]), Instant(0), 0);
        let mut window = Window::new(now, Duration::from_millis(election_ms));
        for number in 0..200 {
            let request = window.requests[0].clone();
            now = now.max(request.sent_at.after(Duration::from_millis(80))).after(Duration::from_millis(chunk_ms));
            let (cursor, chunk) = (request.cursor, chunk.clone());
            window.insert(0, SnapshotPiece { snapshot: 1, slot: Slot(1), cursor, after: None, chunk }, now);
            assert!(window.pop().is_some());
            window.fill(&Bytes::from(vec![2, number]), true, now);
            widest = widest.max(window.len());
        }
        (widest, now.since(Instant(0)).as_millis() / 80)
    }

    #[test]
    fn window_is_bounded_in_bytes_and_chunks() {
        assert_eq!([4096, 1 << 20, 4 << 20, 10 << 20].map(|bytes| copy(bytes, 1).0), [16, 9, 2, 1]);
    }

    #[test]
    fn gigabit_link_carries_six_default_chunks_per_round_trip() {
        assert!(copy((1 << 20) + 100, 9).1 <= 200 / 6);
    }

    #[test]
    fn slow_link_gets_no_long_queue() {
        assert!((2..=5).contains(&copy(1 << 20, 50).0));
        assert_eq!(copy(1 << 20, 170).0, 1);
        assert_eq!(copy(1 << 20, 1000).0, 1);
    }

    #[test]
    fn short_election_timeout_gets_a_short_queue() {
        assert!(copy_with_timeout(4096, 14, 190).0 < copy(4096, 14).0);
    }
}
