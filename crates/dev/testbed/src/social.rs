//! A social graph with Twitter's skew, and the requests of its users.
//!
//! The parameters approximate Kwak and others, "What is Twitter, a Social Network or a News Media?" (WWW 2010).

use rand::distr::weighted::WeightedIndex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeSet;

/// The number of users in the evaluation.
pub const USERS: usize = 10_000;
const MEAN_FOLLOWS: usize = 35;
/// The exponent of Zipf's law for the number of a user's followers.
const FOLLOWER_SKEW: f64 = 0.8;
/// The exponent for the number of a user's posts. Popular users post more, but not in proportion.
const POST_SKEW: f64 = 0.4;

/// Users and whom they follow. Users are numbered by falling popularity.
#[derive(Debug)]
pub struct Graph {
    follows: Vec<Vec<usize>>,
    authors: WeightedIndex<f64>,
}

impl Graph {
    /// Generates the graph that `seed` determines. It has at least two users.
    #[must_use]
    pub fn new(users: usize, seed: u64) -> Self {
        let users = users.max(2);
        let zipf = |skew: f64| {
            WeightedIndex::new((1..=users).map(|rank| (rank as f64).powf(-skew))).expect("the weights are positive")
        };
        let (popularity, mut rng) = (zipf(FOLLOWER_SKEW), SmallRng::seed_from_u64(seed));
        let follow = |user| {
            let (count, mut followed) = (rng.random_range(1..2 * MEAN_FOLLOWS).min(users / 2), BTreeSet::new());
            while followed.len() < count {
                followed.extend(Some(rng.sample(&popularity)).filter(|other| *other != user));
            }
            Vec::from_iter(followed)
        };
        Self { follows: (0..users).map(follow).collect(), authors: zipf(POST_SKEW) }
    }

    /// Returns the number of users.
    #[must_use]
    pub const fn users(&self) -> usize {
        self.follows.len()
    }

    /// Returns the users whom `user` follows. There is at least one.
    #[must_use]
    pub fn follows(&self, user: usize) -> &[usize] {
        &self.follows[user]
    }

    /// Returns an endless sequence of the authors of posts.
    pub fn authors(&self, seed: u64) -> impl Iterator<Item = usize> {
        SmallRng::seed_from_u64(seed).sample_iter(&self.authors)
    }

    /// Returns an endless sequence of the users whose posts are fetched, as random readers load their timelines.
    pub fn fetched(&self, seed: u64) -> impl Iterator<Item = usize> {
        let mut rng = SmallRng::seed_from_u64(seed);
        std::iter::repeat_with(move || self.follows(rng.random_range(0..self.users()))).flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_graph_is_skewed_and_repeatable() {
        let graph = Graph::new(USERS, 1);
        assert_eq!(graph.follows, Graph::new(USERS, 1).follows);
        assert!((0..USERS).all(|user| !graph.follows(user).contains(&user)));
        assert!((340_000..360_000).contains(&graph.follows.iter().map(Vec::len).sum::<usize>()));
        let is_in_top_percent = |user: &usize| *user < USERS / 100;
        assert!((24_000..31_000).contains(&graph.fetched(2).take(100_000).filter(is_in_top_percent).count()));
        assert!((5_000..7_000).contains(&graph.authors(2).take(100_000).filter(is_in_top_percent).count()));
    }

    #[test]
    fn two_users_follow_each_other() {
        assert_eq!(Graph::new(0, 1).follows, [[1], [0]]);
    }
}
