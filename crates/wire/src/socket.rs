//! TCP socket options and statistics.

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
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(dead_after))?;
    Ok(())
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

/// Returns the round-trip time of a connection, if available.
#[must_use]
#[cfg(target_os = "linux")]
pub fn round_trip(stream: &TcpStream) -> Option<RoundTrip> {
    use std::os::fd::AsRawFd;
    // SAFETY: `tcp_info` contains only integers, so all zeroes is a valid value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: the descriptor is open as long as `stream` is borrowed, and the kernel writes at most `length` bytes.
    let result = unsafe {
        libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length)
    };
    // A kernel without a minimum reports 0 or `u32::MAX`.
    let minimum = if info.tcpi_min_rtt == 0 { info.tcpi_rtt } else { info.tcpi_min_rtt.min(info.tcpi_rtt) };
    let [smoothed, minimum] = [info.tcpi_rtt, minimum].map(|micros| Duration::from_micros(micros.into()));
    let (packets, lost_packets) =
        (info.tcpi_data_segs_out, info.tcpi_total_retrans.saturating_sub(info.tcpi_dsack_dups));
    (result == 0 && info.tcpi_rtt > 0).then_some(RoundTrip { smoothed, minimum, packets, lost_packets })
}

/// Returns `None`, because the round-trip time is only available on Linux.
#[must_use]
#[cfg(not(target_os = "linux"))]
pub fn round_trip(_: &TcpStream) -> Option<RoundTrip> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn a_slow_peer_raises_only_the_smoothed_round_trip() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let at_start = round_trip(&client).unwrap().minimum;
        for _ in 0..30 {
            SockRef::from(&server).set_tcp_quickack(false).unwrap();
            client.write_u8(1).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
            let byte = server.read_u8().await.unwrap();
            server.write_u8(byte).await.unwrap();
            client.read_u8().await.unwrap();
        }
        let RoundTrip { smoothed, minimum, .. } = round_trip(&client).unwrap();
        assert!(minimum <= at_start && minimum < smoothed, "{at_start:?}, then {minimum:?} and {smoothed:?}");
    }
}
