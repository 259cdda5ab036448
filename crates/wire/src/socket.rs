//! TCP socket options and statistics.

pub use crate::platform::round_trip;

use crate::platform;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// Sets `TCP_NODELAY`, keepalive and `TCP_USER_TIMEOUT`. The kernel then detects a dead peer within about `dead_after`,
/// whether the connection is idle or has unacknowledged data.
pub fn configure(stream: &TcpStream, dead_after: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let probe = (dead_after / 4).max(Duration::from_secs(1));
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(probe).with_interval(probe).with_retries(3))?;
    platform::set_user_timeout(stream, dead_after)
}

/// The state of a connection whose kernel holds bytes that it could not send yet.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// The time since data was last sent or last acknowledged, whichever is longer.
    pub idle: Duration,
    /// True if the peer has acknowledged all data, but accepts no more.
    pub is_window_closed: bool,
}

/// The kernel's measurements of a connection's round-trip time and packet loss.
#[derive(Clone, Copy, Debug)]
pub struct RoundTrip {
    /// The moving average. It includes delayed acknowledgements, so it grows by milliseconds when the peer is busy.
    pub smoothed: Duration,
    /// The minimum of the last five minutes (`net.ipv4.tcp_min_rtt_wlen`), which measures the distance alone.
    pub minimum: Duration,
    /// The number of data packets sent.
    pub packets: u32,
    /// The number of retransmitted packets, except those that the peer reported as duplicates.
    pub lost_packets: u32,
}
