//! The calls for Linux.

use super::{Process, check, read_clock};
use crate::socket::{Backlog, RoundTrip};
use libc::pid_t;
use socket2::{Domain, SockRef, Socket, Type};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;

/// Returns the time since boot. Unlike `Instant`, it can be sent to another process and includes a suspend of the host.
#[must_use]
pub fn uptime() -> Duration {
    read_clock(libc::CLOCK_BOOTTIME)
}

/// Returns a path that runs this program, even if its file has been replaced.
pub fn own_program() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Makes this process the parent of its orphaned descendants, so that daemons remain descendants.
pub fn adopt_orphans() -> io::Result<()> {
    // SAFETY: the call takes only integers.
    check(unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1) })
}

/// Has this process killed when the thread that started it exits. The function is async-signal-safe.
pub fn die_with_parent() -> io::Result<()> {
    // SAFETY: the call takes only integers.
    check(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) })
}

/// Returns the process with this ID.
#[must_use]
pub fn process(pid: pid_t) -> Option<Process> {
    // The format is `PID (NAME) STATE …`, and the name can contain any byte. proc(5) numbers the fields from 1.
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
    let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<i32>().ok();
    let (parent, group, threads, ignored) = (field(4)?, field(5)?, field(20)?, field(33).unwrap_or(0));
    let ignores_interrupt = ignored & (1 << (libc::SIGINT - 1)) != 0;
    // A process keeps its files open until its last thread exits.
    let has_exited = rest.starts_with(['Z', 'X']) && threads <= 1;
    Some(Process { pid, group, ignores_interrupt, parent, name: name.to_owned(), has_exited })
}

/// Returns all processes.
#[must_use]
pub fn processes() -> Vec<Process> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| process(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// Makes the connection fail when data stays unacknowledged for `timeout`.
pub fn set_user_timeout(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(timeout))
}

/// Lets the connection keep 8 MiB in flight, if `net.core.wmem_max` allows it. By default the kernel's own tuning stops
/// at 4 MiB, which is too little for a distant peer.
pub fn widen_send_buffer(stream: &TcpStream) -> io::Result<()> {
    const BUFFER_BYTES: usize = 8 << 20;
    const UNSENT_BYTES: u32 = 512 << 10;
    // A fixed size ends the tuning for good, so try it on another socket. The kernel doubles the requested size.
    let trial = Socket::new(Domain::for_address(stream.local_addr()?), Type::STREAM, None)?;
    trial.set_send_buffer_size(BUFFER_BYTES / 2)?;
    let limits = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_wmem")?;
    let tuned: usize = limits.split_whitespace().last().unwrap_or_default().parse().map_err(io::Error::other)?;
    if trial.send_buffer_size()? <= tuned {
        return Ok(());
    }
    let socket = SockRef::from(stream);
    // A full buffer is writable only after a third has drained, so a slow link would look stalled.
    socket.set_tcp_notsent_lowat(UNSENT_BYTES)?;
    socket.set_send_buffer_size(BUFFER_BYTES / 2)
}

fn tcp_info(stream: &TcpStream) -> Option<libc::tcp_info> {
    // SAFETY: `tcp_info` contains only integers, so all zeroes is a valid value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: the descriptor is open as long as `stream` is borrowed, and the kernel writes at most `length` bytes.
    let result = unsafe {
        libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length)
    };
    (result == 0).then_some(info)
}

/// Returns the state of a connection's unsent bytes, or `None` if there are none.
#[must_use]
pub fn backlog(stream: &TcpStream) -> Option<Backlog> {
    let info = tcp_info(stream).filter(|info| info.tcpi_notsent_bytes > 0)?;
    let idle = Duration::from_millis(info.tcpi_last_data_sent.max(info.tcpi_last_ack_recv).into());
    Some(Backlog { idle, is_window_closed: info.tcpi_unacked == 0 })
}

/// Returns the round-trip time of a connection, if available.
#[must_use]
pub fn round_trip(stream: &TcpStream) -> Option<RoundTrip> {
    let info = tcp_info(stream)?;
    // A kernel without a minimum reports 0 or `u32::MAX`.
    let minimum = if info.tcpi_min_rtt == 0 { info.tcpi_rtt } else { info.tcpi_min_rtt.min(info.tcpi_rtt) };
    let [smoothed, minimum] = [info.tcpi_rtt, minimum].map(|micros| Duration::from_micros(micros.into()));
    let (packets, lost_packets) =
        (info.tcpi_data_segs_out, info.tcpi_total_retrans.saturating_sub(info.tcpi_dsack_dups));
    (info.tcpi_rtt > 0).then_some(RoundTrip { smoothed, minimum, packets, lost_packets })
}

#[cfg(test)]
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
