//! The rumour queue. The queue holds only the keys of changed entries; the current value is read at send time.

use crate::exchange::Kind;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of queued rumours. A change that is dropped from the queue still reaches peers through
/// anti-entropy exchanges.
pub(crate) const MAX_RUMORS: usize = 1024;

/// The table and key of a changed entry.
pub(crate) type Topic = (Kind, u64);

/// The changes that gossip has yet to spread. Each change is sent a limited number of times, and the change that has
/// been sent least often goes first.
#[derive(Default)]
pub(crate) struct Rumors {
    /// The transmission count and the insertion sequence number of each topic.
    topics: BTreeMap<Topic, (u8, u64)>,
    order: BTreeSet<(u8, u64, Topic)>,
    next: u64,
}

impl Rumors {
    pub(crate) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Queues `topic` with a transmission count of zero. Evicts the most transmitted topic if the queue is full.
    pub(crate) fn add(&mut self, topic: Topic) {
        self.drop_topic(topic);
        if self.topics.len() >= MAX_RUMORS
            && let Some((_, _, most_sent)) = self.order.last().copied()
        {
            self.drop_topic(most_sent);
        }
        self.place(topic, 0);
    }

    /// Counts one transmission of `topic`, and removes the topic when the count reaches `max_transmissions`.
    pub(crate) fn count_transmission(&mut self, topic: Topic, max_transmissions: u8) {
        let Some((times, _)) = self.topics.get(&topic).copied() else { return };
        self.drop_topic(topic);
        if times + 1 < max_transmissions {
            self.place(topic, times + 1);
        }
    }

    pub(crate) fn drop_topic(&mut self, topic: Topic) {
        if let Some((times, order)) = self.topics.remove(&topic) {
            self.order.remove(&(times, order, topic));
        }
    }

    /// Returns up to `count` topics to send next.
    pub(crate) fn next(&self, count: usize) -> Vec<Topic> {
        self.order.iter().take(count).map(|(_, _, topic)| *topic).collect()
    }

    fn place(&mut self, topic: Topic, times: u8) {
        self.next += 1;
        self.topics.insert(topic, (times, self.next));
        self.order.insert((times, self.next, topic));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_least_transmitted_first_up_to_limit() {
        let mut rumors = Rumors::default();
        let (one, other) = ((Kind::Node, 1), (Kind::Group, 1));
        rumors.add(one);
        rumors.add(other);
        assert_eq!(rumors.next(9), [one, other]);
        rumors.count_transmission(one, 2);
        assert_eq!(rumors.next(9), [other, one]);
        rumors.count_transmission(one, 2);
        assert_eq!(rumors.next(9), [other]);
        rumors.count_transmission(one, 2);
        rumors.count_transmission(other, 1);
        assert!(rumors.is_empty());
    }

    #[test]
    fn full_queue_evicts_most_transmitted() {
        let mut rumors = Rumors::default();
        for key in 0..MAX_RUMORS as u64 {
            rumors.add((Kind::Group, key));
        }
        rumors.count_transmission((Kind::Group, 5), 9);
        rumors.add((Kind::Group, u64::MAX));
        assert_eq!(rumors.topics.len(), MAX_RUMORS);
        assert_eq!(rumors.order.len(), MAX_RUMORS);
        assert!(!rumors.topics.contains_key(&(Kind::Group, 5)));
    }
}
