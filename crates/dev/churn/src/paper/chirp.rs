//! The `plain` Chirp load: each user's latest post is one key. Requests start at a fixed rate, and are never retried.
//!
//! Each acknowledged post is fetched from another site. Readers also fetch independently of the posts, because a group
//! that is unavailable acknowledges no post, and would otherwise fail no fetch.

use crate::client::Shared;
use crate::timeline::{Kind, Outcome, Statistics, Timeline};
use scatter_e2e::http::{Reply, Request};
use scatter_testbed::social::{Graph, USERS};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const REQUEST_INTERVAL: Duration = Duration::from_millis(8);
/// One in this many scheduled requests is a post.
const POST_EVERY: usize = 5;
const POST_BYTES: usize = 140;
/// A request has failed if it has no answer this long after it was due. This also bounds the number of threads.
const DEADLINE: Duration = Duration::from_secs(3);

/// An acknowledged post.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Post {
    version: u64,
    number: usize,
}

impl Post {
    /// Returns true if the reply has this post, or another one that has replaced it.
    fn is_covered_by(self, reply: &Reply) -> bool {
        let version = reply.version().filter(|_| reply.status == 200);
        if reply.body == text(self.number) { version == Some(self.version) } else { version > Some(self.version) }
    }
}

fn text(number: usize) -> Vec<u8> {
    format!("{number:.<POST_BYTES$}").into_bytes()
}

pub(super) struct Chirp<'a> {
    shared: &'a Shared,
    graph: Graph,
    seed: u64,
    /// The latest acknowledged post of each user.
    latest: Mutex<Vec<Option<Post>>>,
    timeline: Timeline,
    freshness: Mutex<Freshness>,
}

/// Counts the answered fetches of users who have an acknowledged post.
#[derive(Default)]
pub(super) struct Freshness {
    pub checked: u64,
    pub missed: u64,
}

impl<'a> Chirp<'a> {
    pub(super) fn new(shared: &'a Shared, duration: Duration, seed: u64) -> Self {
        let (graph, latest) = (Graph::new(USERS, seed), Mutex::new(vec![None; USERS]));
        Self { shared, graph, seed, latest, timeline: Timeline::new(duration), freshness: Mutex::default() }
    }

    /// Sends requests through the sites in turn, until the clients are stopped.
    pub(super) fn run(&self) {
        let users = self.graph.authors(self.seed).zip(self.graph.fetched(self.seed));
        let mut due = Instant::now();
        std::thread::scope(|scope| {
            for (number, (author, followed)) in users.enumerate().take_while(|_| !self.shared.stopped()) {
                due += REQUEST_INTERVAL;
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                scope.spawn(move || match number % POST_EVERY {
                    0 => self.post(number, author, due),
                    _ => self.fetch(number, followed, due),
                });
            }
        });
    }

    pub(super) fn finish(self) -> (Statistics, Freshness) {
        (self.timeline.finish(), self.freshness.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    fn latest(&self) -> MutexGuard<'_, Vec<Option<Post>>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn post(&self, number: usize, user: usize, due: Instant) {
        let Some(version) = self.send(Kind::Write, number, user, due).and_then(|reply| reply.version()) else { return };
        let mut latest = self.latest();
        latest[user] = latest[user].max(Some(Post { version, number }));
        drop(latest);
        self.fetch(number + 1, user, Instant::now());
    }

    fn fetch(&self, number: usize, user: usize, due: Instant) {
        let expected = self.latest()[user];
        let (Some(reply), Some(post)) = (self.send(Kind::Read, number, user, due), expected) else { return };
        let mut freshness = self.freshness.lock().unwrap_or_else(PoisonError::into_inner);
        freshness.checked += 1;
        if !post.is_covered_by(&reply) {
            freshness.missed += 1;
            self.shared.record_unexpected(format!("a fetch of user {user} missed {post:?}: {reply:?}"));
        }
    }

    /// Sends a request through the site that `number` selects, and records the outcome. Returns a successful reply.
    fn send(&self, kind: Kind, number: usize, user: usize, due: Instant) -> Option<Reply> {
        let (method, body, successes) = match kind {
            Kind::Read => ("GET", Vec::new(), [200, 404]),
            Kind::Write => ("PUT", text(number), [200, 201]),
        };
        let (path, gateways) = (format!("/v1/kv/chirp.{user}/latest"), &self.shared.gateways);
        let request = Request { timeout: DEADLINE, ..Request::new(method, &path).with_body(&body) };
        let reply = request.call(gateways[number % gateways.len()]).ok();
        let reply = reply.filter(|reply| successes.contains(&reply.status));
        let is_answered = reply.is_some() && due.elapsed() <= DEADLINE;
        self.timeline.record(kind, due, if is_answered { Outcome::Success } else { Outcome::Unknown });
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_post_or_a_later_one_covers_it() {
        let covers = |status: u16, version: u64, number| {
            let head = format!("HTTP/1.1 {status} \r\nETag: \"{version}\"\r\nContent-Length: {POST_BYTES}\r\n\r\n");
            let reply = Reply::parse(&[head.into_bytes(), text(number)].concat()).unwrap();
            Post { version: 7, number: 20 }.is_covered_by(&reply)
        };
        assert!(covers(200, 7, 20) && covers(200, 8, 25));
        assert!(!covers(200, 6, 15), "an older post");
        assert!(!covers(200, 7, 15), "the wrong text");
        assert!(!covers(200, 8, 20), "applied twice");
        assert!(!covers(404, 8, 25), "no post");
    }
}
