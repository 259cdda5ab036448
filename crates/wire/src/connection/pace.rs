//! Measures a connection's round trip and notices its slow transfers, so that callers can tell a late reply from one
//! that is still on its way.

use super::{Call, CallError, Connection, Shared, Transport};
use crate::dial::timeout::scaled;
use crate::reply::ReplyBody;
use crate::{platform, socket};
use scatter_protocol::types::RequestId;
use std::time::Duration;
use tokio::time::Instant;

/// A transfer counts as slow once it has occupied the connection for this long.
const SLOW_TRANSFER: Duration = Duration::from_millis(20);

/// The pause that a slow transfer may make. It exceeds TCP's minimum retransmission timeout of 200 ms.
const TRANSFER_PAUSE: Duration = Duration::from_millis(500);

/// The interval at which [`Call::within`] looks for a slow transfer.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The longest time for which transfers extend [`Call::within`]. They may belong to later requests.
const MAX_TRANSFER_WAIT: Duration = Duration::from_secs(60);

/// From this round trip on, a link can be thin. The nodes of one data centre are closer.
const DISTANT: Duration = Duration::from_millis(2);

/// The measurements of one connection.
#[derive(Debug)]
pub(super) struct Pace {
    /// The fastest exchange with the node. Unlike TCP's measurement, it includes the way behind a proxy.
    fastest: Duration,
    /// The request that is being timed, and its start. Another one replaces it once it cannot be the fastest.
    timed: Option<(RequestId, Instant)>,
    /// Since when every read has left an incomplete frame.
    receiving_since: Option<Instant>,
    /// The last progress of a slow transfer.
    transferred_at: Option<Instant>,
}

impl Pace {
    pub(super) const fn new(handshake: Duration) -> Self {
        Self { fastest: handshake, timed: None, receiving_since: None, transferred_at: None }
    }

    pub(super) fn on_request(&mut self, id: RequestId) {
        let now = Instant::now();
        if self.timed.is_none_or(|(_, sent)| now - sent > self.fastest) {
            self.timed = Some((id, now));
        }
    }

    pub(super) fn on_reply(&mut self, id: RequestId) {
        if let Some((_, sent)) = self.timed.take_if(|(timed, _)| *timed == id) {
            self.fastest = self.fastest.min(sent.elapsed());
        }
    }

    pub(super) fn on_read(&mut self, is_frame_incomplete: bool) {
        if !is_frame_incomplete {
            self.receiving_since = None;
            return;
        }
        let now = Instant::now();
        if now - *self.receiving_since.get_or_insert(now) >= SLOW_TRANSFER {
            self.transferred_at = Some(now);
        }
    }
}

impl Shared {
    fn round_trip(&self) -> Duration {
        // Within a data centre, TCP's average mostly shows delayed acknowledgements, which would slow every failover.
        let fastest = self.state.lock().pace.fastest;
        let measured = (fastest >= DISTANT).then(|| socket::round_trip(self.stream.socket())).flatten();
        measured.map_or(fastest, |measured| measured.smoothed.max(fastest))
    }
}

impl Connection {
    /// Returns the shortest round trip to the node. It is zero for a local node.
    #[must_use]
    pub fn distance(&self) -> Duration {
        let Transport::Remote(handle) = &self.transport else { return Duration::ZERO };
        handle.shared.state.lock().pace.fastest
    }

    /// Returns true if the node is so far away that the link to it can be thin.
    #[must_use]
    pub fn is_distant(&self) -> bool {
        self.distance() >= DISTANT
    }
}

impl Call {
    /// Returns the timeout for this call's reply, according to [`scaled`].
    #[must_use]
    pub fn timeout(&self, configured: Duration) -> Duration {
        self.remote.as_ref().map_or(configured, |(shared, _)| scaled(configured, shared.round_trip()))
    }

    /// Returns true if a slow transfer in either direction has made progress since the request was `sent`, and has not
    /// stopped. The request or its reply is then part of that transfer, or waits behind it.
    #[must_use]
    pub fn is_in_transfer(&self, sent: Instant) -> bool {
        let Some((shared, _)) = &self.remote else { return false };
        let (pause, backlog) = (self.timeout(TRANSFER_PAUSE), platform::backlog(shared.stream.socket()));
        let uploaded_at = backlog.and_then(|backlog| Instant::now().checked_sub(backlog.idle));
        let pace = &mut shared.state.lock().pace;
        pace.transferred_at = pace.transferred_at.max(uploaded_at.filter(|at| *at >= sent + SLOW_TRANSFER));
        pace.transferred_at.is_some_and(|at| at > sent && at.elapsed() < pause)
    }

    /// Waits for the reply until [`Self::timeout`] has passed without a slow transfer. The outer error is that timeout.
    pub async fn within(mut self, configured: Duration) -> Result<Result<ReplyBody, CallError>, Duration> {
        let sent = Instant::now();
        let (mut quiet_since, mut left) = (sent, configured);
        loop {
            if let Ok(reply) = tokio::time::timeout(left.min(CHECK_INTERVAL), &mut self).await {
                return Ok(reply);
            }
            if sent.elapsed() < MAX_TRANSFER_WAIT && self.is_in_transfer(sent) {
                quiet_since = Instant::now();
            }
            let limit = self.timeout(configured);
            left = limit.saturating_sub(quiet_since.elapsed());
            if left.is_zero() {
                return Err(limit);
            }
        }
    }
}
