//! The client's counters. They are plain atomics, which the embedding program can export.

use std::sync::atomic::{AtomicU64, Ordering};

/// The highest number of attempts that has its own bucket in [`ClientMetrics::hops`].
pub const MOST_HOPS: usize = 6;

macro_rules! counters {
    ($(#[doc = $doc:literal] $name:ident,)*) => {
        /// Counters since the client started.
        #[derive(Default, Debug)]
        pub struct ClientMetrics {
            $(#[doc = $doc] pub(crate) $name: Counter,)*
            /// A histogram of completed requests by number of attempts ("hops"). The last bucket counts requests with
            /// more than `MOST_HOPS` attempts.
            hops: [Counter; MOST_HOPS + 2],
            /// The total number of attempts of completed requests.
            all_hops: Counter,
        }

        impl ClientMetrics {
            /// Returns the name, help text and value of each counter, always in the same order.
            #[must_use]
            pub fn values(&self) -> Vec<(&'static str, &'static str, u64)> {
                vec![$((stringify!($name), $doc, self.$name.get()),)*]
            }
        }
    };
}

counters! {
    /// Reads started.
    reads,
    /// Writes started.
    writes,
    /// Requests whose first attempt found its target in the cache.
    cache_hits,
    /// Requests whose first attempt had to wait for a route or a connection.
    cache_misses,
    /// Attempts after a request's first attempt.
    retries,
    /// Retries because the node was not the leader or did not own the key.
    redirects,
    /// Retries sent while an earlier attempt was still awaiting its reply.
    hedges,
    /// Linearizable reads and scan pages that a voter other than the leader answered.
    member_reads,
    /// Linearizable reads and scan pages that fell back to the leader after a follower failed to serve them.
    member_fallbacks,
    /// Requests refused because of overload, by this client or by a node's admission control.
    shed,
    /// Requests abandoned after too many retries under overload.
    budget_exhausted,
    /// Writes that ended with an unknown outcome.
    unknown_outcomes,
    /// Searches for a group's leader or for the ring's groups.
    searches,
    /// Iterative lookups (ring walks) for the owner of a position whose route is missing or stale.
    walks,
    /// Nodes queried during ring walks.
    walk_steps,
    /// Attempts rejected because a group operation had sealed the key's range, or a transaction had locked the key.
    sealed,
    /// Connections that reached a different node than expected.
    wrong_node,
}

#[derive(Default, Debug)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn add_many(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl ClientMetrics {
    /// Records a completed request and its number of attempts.
    pub(crate) fn ended(&self, attempts: u32) {
        let attempts = attempts as usize;
        self.hops[attempts.min(self.hops.len() - 1)].add();
        self.all_hops.add_many(attempts as u64);
    }

    /// Returns a histogram of completed requests by number of attempts, and the total number of attempts. The last
    /// bucket counts requests with more than [`MOST_HOPS`] attempts.
    #[must_use]
    pub fn hops(&self) -> ([u64; MOST_HOPS + 2], u64) {
        let mut counts = [0; MOST_HOPS + 2];
        for (count, hops) in counts.iter_mut().zip(&self.hops) {
            *count = hops.get();
        }
        (counts, self.all_hops.get())
    }

    /// Returns the value of the counter called `name`.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<u64> {
        self.values().into_iter().find_map(|(known, _, value)| (known == name).then_some(value))
    }
}
