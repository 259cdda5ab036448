//! The requests of plain Chirp, in which one key holds the latest posts of a user.

use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use scatter_testbed::social::Graph;

use crate::workload::{Op, Trace};

const SEED: u64 = 1;
const POSTS_PER_USER: usize = 3;
const FETCHES_PER_POST: usize = 9;
/// After the shift, every third request concerns one of ten users.
const TRENDING_EVERY: usize = 3;
const TRENDING_USERS: usize = 10;

/// The two variants of the load. They are the same in every run.
pub(super) struct Traces {
    /// Fetches and posts with the skew of the social graph.
    pub(super) steady: Trace,
    /// The same requests after a few random users have started to trend.
    pub(super) shifted: Trace,
}

impl Traces {
    pub(super) fn new(users: usize) -> Self {
        let (graph, mut rng) = (Graph::new(users, SEED), SmallRng::seed_from_u64(SEED));
        // The graph numbers users by popularity, but a user's key must not depend on it.
        let mut keys = Vec::from_iter(0..users as u64);
        keys.shuffle(&mut rng);
        let posts = graph.authors(SEED).take(users * POSTS_PER_USER).map(|user| (Op::Put, keys[user]));
        let fetched = graph.fetched(SEED).take(users * POSTS_PER_USER * FETCHES_PER_POST);
        let steady: Trace = posts.chain(fetched.map(|user| (Op::Get, keys[user]))).collect();
        let trending = Vec::from_iter(keys.sample(&mut rng, TRENDING_USERS).copied());
        let mut shifted = steady.to_vec();
        for ((_, key), user) in shifted.iter_mut().step_by(TRENDING_EVERY).zip(trending.iter().cycle()) {
            *key = *user;
        }
        Self { steady, shifted: shifted.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shift_concentrates_the_requests_and_keeps_their_mix() {
        let Traces { steady, shifted } = Traces::new(1_000);
        assert_eq!(shifted, Traces::new(1_000).shifted);
        let mut gains = [0_i32; 1_000];
        for (trace, sign) in [(steady, -1), (shifted, 1)] {
            assert_eq!((trace.len(), trace.iter().filter(|(op, _)| *op == Op::Put).count()), (30_000, 3_000));
            trace.iter().for_each(|(_, key)| gains[*key as usize] += sign);
        }
        assert_eq!(gains.iter().filter(|gain| **gain > 700).count(), 10);
    }
}
