//! The limited bandwidth of one direction between two hosts, which their three connections use.

use crate::history::Time;
use crate::plan::SECOND;
use scatter_core::network::{Channel, Traffic};
use scatter_core::time::Instant;
use std::collections::VecDeque;

/// The bytes that a socket accepts at once, and that therefore do not count as queued.
const SOCKET_BYTES: u64 = 1_500;

/// The largest message that crosses a link which loses large packets.
const SMALL_PACKET_BYTES: u64 = 1_400;

/// The time after which the transport replaces a connection that delivers nothing.
const CONNECTION_TIMEOUT: Time = 5 * SECOND;

/// The capacity of all links between hosts.
#[derive(Clone, Copy, Debug)]
pub struct Bandwidth {
    /// The rate at which a connection sends.
    pub bytes_per_second: u64,
    /// True if all connections wait in one queue, as behind a router with a huge buffer, or with a peer that has no
    /// data connection.
    pub has_one_queue: bool,
}

/// A first-in-first-out connection.
#[derive(Clone, Debug, Default)]
struct Connection {
    /// The time at which the last byte of the queue is sent.
    free_at: Time,
    /// The times at which the first and the last byte of each message in transit arrive.
    arrivals: VecDeque<(Time, Time)>,
    /// The time at which the last whole message arrived.
    arrived_at: Option<Time>,
    /// The time at which the last connection with a lost packet times out, and the bytes that are stuck in it.
    stuck: Option<(Time, u64)>,
    /// The time at which the one before it timed out.
    timed_out_at: Option<Time>,
}

impl Connection {
    fn stuck_bytes(&self, now: Time) -> u64 {
        self.stuck.filter(|(until, _)| now < *until).map_or(0, |(_, bytes)| bytes)
    }

    fn timed_out_at(&self, now: Time) -> Option<Time> {
        self.stuck.map(|(until, _)| until).filter(|until| *until <= now).or(self.timed_out_at)
    }

    /// Returns the last time at which bytes arrived.
    fn advance(&mut self, now: Time) -> Option<Time> {
        while let Some((_, end)) = self.arrivals.pop_front_if(|(_, end)| *end <= now) {
            self.arrived_at = Some(end);
        }
        self.arrivals.front().filter(|(start, _)| *start <= now).map(|_| now).or(self.arrived_at)
    }
}

/// The connections of one link, indexed by [`Channel`].
#[derive(Clone, Debug, Default)]
pub(super) struct Connections([Connection; 3]);

impl Connections {
    /// Returns true if a link that loses large packets loses this message. A lost packet blocks all later messages
    /// of its connection, until that times out.
    pub(super) fn loses(&mut self, (channel, bytes): (Channel, u64), now: Time) -> bool {
        let connection = &mut self.0[channel as usize];
        match &mut connection.stuck {
            Some((until, stuck)) if now < *until => *stuck += bytes,
            _ if bytes <= SMALL_PACKET_BYTES => return false,
            stuck => connection.timed_out_at = stuck.replace((now + CONNECTION_TIMEOUT, bytes)).map(|(until, _)| until),
        }
        true
    }

    /// Returns the last time at which the connection of `channel` timed out.
    pub(super) fn timed_out_at(&self, channel: Channel, now: Time) -> Option<Time> {
        self.0[channel as usize].timed_out_at(now)
    }

    /// Queues a message whose last byte travels for `delay`, and returns its arrival time.
    pub(super) fn send(
        &mut self,
        bandwidth: Bandwidth,
        (channel, bytes): (Channel, u64),
        now: Time,
        delay: Time,
    ) -> Time {
        let duration = bytes * SECOND / bandwidth.bytes_per_second;
        let queue = &mut self.0[if bandwidth.has_one_queue { Channel::Control } else { channel } as usize];
        queue.free_at = queue.free_at.max(now) + duration;
        let earliest = queue.free_at + delay;
        let connection = &mut self.0[channel as usize];
        connection.advance(now);
        let arrival = connection.arrivals.back().map_or(earliest, |(_, previous)| earliest.max(previous + 1));
        connection.arrivals.push_back((arrival - duration, arrival));
        arrival
    }

    /// Returns the bytes that the sender has queued, except for snapshots.
    pub(super) fn queued_bytes(&self, bandwidth: Bandwidth, now: Time) -> usize {
        let connections = [Channel::Control, Channel::Data].map(|channel| &self.0[channel as usize]);
        let wait: Time = connections.iter().map(|it| it.free_at.saturating_sub(now)).sum();
        let stuck: u64 = connections.iter().map(|it| it.stuck_bytes(now)).sum();
        (wait * bandwidth.bytes_per_second / SECOND + stuck).saturating_sub(SOCKET_BYTES) as usize
    }

    /// Returns what the receiver, whose clock reads `clock`, has seen so far.
    pub(super) fn received(&mut self, now: Time, clock: Instant) -> Traffic {
        let local = |at: Option<Time>| at.map(|at| Instant(clock.0.saturating_sub(now - at)));
        let bytes_at = self.0.each_mut().map(|connection| connection.advance(now));
        Traffic {
            message_at: local(self.0[Channel::Control as usize].arrived_at),
            bytes_at: local(bytes_at[Channel::Control as usize].max(bytes_at[Channel::Data as usize])),
            bulk_at: local(bytes_at[Channel::Bulk as usize]),
            ..Traffic::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_message_overtakes_a_large_one_only_in_another_queue() {
        for (has_one_queue, channel, overtakes) in
            [(false, Channel::Control, true), (false, Channel::Data, false), (true, Channel::Control, false)]
        {
            let (mut link, bandwidth) = (Connections::default(), Bandwidth { bytes_per_second: 10_000, has_one_queue });
            assert_eq!(link.send(bandwidth, (Channel::Data, 20_000), 0, 5), 2 * SECOND + 5);
            assert_eq!(link.send(bandwidth, (channel, 10), 0, 0) < SECOND, overtakes);
            assert_eq!(link.received(SECOND, Instant(SECOND)).bytes_at, Some(Instant(SECOND)));
            assert!((8_500..8_600).contains(&link.queued_bytes(bandwidth, SECOND)));
        }
    }
}
