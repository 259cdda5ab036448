//! The properties of a link between two sites, and the packets in transit in one of its directions.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const DEFAULT_BUFFER: Duration = Duration::from_millis(50);
/// The number of packets in transit in one direction at which further packets are dropped.
const MAX_PACKETS: usize = 100_000;

/// A link between two sites. Each direction has its own rate, buffer and losses.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    /// The round trip of a small packet on the idle link.
    pub round_trip: Duration,
    /// The rate in Mbit/s, including IP headers. `None` means no limit.
    pub mbit: Option<u32>,
    /// The size of the drop-tail buffer: a packet is dropped if it would wait longer than this for earlier packets.
    pub buffer: Duration,
    /// The percentage of packets that are lost at random.
    pub loss_percent: f64,
}

impl Link {
    /// Returns a link without a rate limit and without losses.
    #[must_use]
    pub const fn new(round_trip: Duration) -> Self {
        Self { round_trip, mbit: None, buffer: DEFAULT_BUFFER, loss_percent: 0.0 }
    }

    /// Returns the time that `bytes` occupy the link.
    #[must_use]
    pub fn transmission_time(&self, bytes: usize) -> Duration {
        self.mbit.map_or(Duration::ZERO, |mbit| Duration::from_nanos(bytes as u64 * 8_000 / u64::from(mbit.max(1))))
    }
}

/// One direction of a link. Packets arrive in the order in which they were sent.
pub(super) struct Direction {
    link: Link,
    /// The time at which the last accepted packet has left the buffer.
    idle_at: Instant,
    /// The packets, each with its time of arrival.
    in_transit: VecDeque<(Instant, Vec<u8>)>,
}

impl Direction {
    pub(super) const fn new(link: Link, now: Instant) -> Self {
        Self { link, idle_at: now, in_transit: VecDeque::new() }
    }

    /// Decides at random whether the next packet is lost.
    pub(super) fn draw_loss(&self) -> bool {
        self.link.loss_percent > 0.0 && rand::random::<f64>() * 100.0 < self.link.loss_percent
    }

    /// Accepts a packet. Returns false if the buffer is full.
    pub(super) fn send(&mut self, packet: &[u8], now: Instant) -> bool {
        if self.idle_at > now + self.link.buffer || self.in_transit.len() >= MAX_PACKETS {
            return false;
        }
        self.idle_at = self.idle_at.max(now) + self.link.transmission_time(packet.len());
        self.in_transit.push_back((self.idle_at + self.link.round_trip / 2, packet.to_vec()));
        true
    }

    pub(super) fn next_arrival(&self) -> Option<Instant> {
        self.in_transit.front().map(|(arrival, _)| *arrival)
    }

    /// Removes the next packet if it has arrived.
    pub(super) fn receive(&mut self, now: Instant) -> Option<Vec<u8>> {
        self.next_arrival().filter(|arrival| *arrival <= now)?;
        self.in_transit.pop_front().map(|(_, packet)| packet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn a_burst_fills_the_buffer_and_arrives_in_order_at_the_rate() {
        // A packet of 1,000 bytes occupies this link for a millisecond.
        let (link, start) = (Link { mbit: Some(8), ..Link::new(20 * MILLISECOND) }, Instant::now());
        let mut direction = Direction::new(link, start);
        let accepted = Vec::from_iter((0..100).filter(|number| direction.send(&[*number; 1000], start)));
        assert_eq!(accepted, Vec::from_iter(0..=50));
        assert!(direction.send(&[51; 1000], start + MILLISECOND), "the first packet has left the buffer");
        for number in 0..=51 {
            let arrival = start + (11 + u32::from(number)) * MILLISECOND;
            assert_eq!(direction.receive(arrival - Duration::from_nanos(1)), None);
            assert_eq!(direction.receive(arrival), Some(vec![number; 1000]));
        }
        let later = start + 1000 * MILLISECOND;
        assert!(direction.send(&[0; 1000], later));
        assert_eq!(direction.next_arrival(), Some(later + 11 * MILLISECOND), "an idle link saves up no credit");
    }

    #[test]
    fn a_link_without_a_rate_only_delays() {
        let start = Instant::now();
        let mut direction = Direction::new(Link::new(20 * MILLISECOND), start);
        assert_eq!((0..=MAX_PACKETS).filter(|_| direction.send(&[0], start)).count(), MAX_PACKETS);
        assert_eq!(std::iter::from_fn(|| direction.receive(start + 10 * MILLISECOND)).count(), MAX_PACKETS);
    }

    #[test]
    fn losses_follow_the_percentage() {
        let losses = |loss_percent| {
            let direction = Direction::new(Link { loss_percent, ..Link::new(MILLISECOND) }, Instant::now());
            (0..100_000).filter(|_| direction.draw_loss()).count()
        };
        assert_eq!(losses(0.0), 0);
        // The bounds are eleven standard deviations from the mean.
        assert!((250..750).contains(&losses(0.5)));
    }
}
