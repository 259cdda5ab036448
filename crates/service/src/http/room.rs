//! Derives the connection limit from the open file limit, and rejects connections over the limit.

use super::connection;
use crate::problem::{self, Kind, Problem, WriteOutcome};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The default number of file descriptors reserved for uses other than HTTP connections.
pub(super) const OTHER_FILES: u64 = 256;

/// The maximum number of rejected connections kept open to deliver their 503. Beyond that, the oldest is closed early,
/// and a TCP reset may destroy its reply.
pub(super) const MOST_REFUSED: usize = 32;

/// The minimum interval between log lines about a recurring error.
const COMPLAIN_EVERY: Duration = Duration::from_secs(60);

/// Raises the open file limit to its maximum. Returns `wanted`, reduced if necessary to leave `other_files` descriptors
/// free.
pub(super) fn most_connections(wanted: usize, other_files: u64) -> usize {
    let files = match rlimit::increase_nofile_limit(u64::MAX) {
        Ok(files) => files,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit on open files");
            return wanted;
        }
    };
    let most = within(files, other_files);
    if most < wanted {
        tracing::warn!(
            files,
            connections = most,
            "the open file limit is too low for `http.maximum_connections`; raise it (ulimit -n)"
        );
    }
    wanted.min(most)
}

/// Returns the number of connections that fit in a limit of `files` descriptors. Connections get at least a quarter of
/// the limit, so that the program stays reachable.
fn within(files: u64, other_files: u64) -> usize {
    let most = files.saturating_sub(other_files + MOST_REFUSED as u64).max(files / 4).max(1);
    usize::try_from(most).unwrap_or(usize::MAX)
}

/// The start of a liveness probe. A full server still passes the probe, because a restart would not help.
const ASKS_FOR_LIFE: &[u8] = b"GET /livez ";

const ALIVE: &[u8] =
    b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/plain; charset=utf-8\r\ncache-control: no-store\r\n\
    content-length: 3\r\n\r\nok\n";

/// How long to wait for the request line of a rejected connection.
const FIRST_WORDS: Duration = Duration::from_secs(1);

/// Connections over the limit that are still receiving their reply, oldest first.
#[derive(Default)]
pub(super) struct Refused(VecDeque<Seat>);

struct Seat {
    leave: CancellationToken,
    task: JoinHandle<()>,
}

impl Refused {
    /// Replies with 503, or with 200 to a liveness probe, and closes the connection.
    ///
    /// If too many rejected connections are open, the oldest is closed first. Normal clients send their request
    /// immediately, so the oldest is the most likely to be stalled.
    pub(super) async fn refuse(&mut self, stream: TcpStream) {
        self.0.retain(|seat| !seat.task.is_finished());
        if self.0.len() >= MOST_REFUSED
            && let Some(Seat { leave, task }) = self.0.pop_front()
        {
            leave.cancel();
            // Wait until the task has closed its socket. The panic hook logs any panic.
            drop(task.await);
        }
        let leave = CancellationToken::new();
        let task = tokio::spawn(hear(stream, leave.clone()));
        self.0.push_back(Seat { leave, task });
    }
}

async fn hear(mut stream: TcpStream, leave: CancellationToken) {
    let asks_for_life = tokio::select! {
        // Read a request that has already arrived, even if the task is cancelled.
        biased;
        asks = tokio::time::timeout(FIRST_WORDS, asks_for_life(&mut stream)) => asks.unwrap_or(false),
        () = leave.cancelled() => false,
    };
    // One write is enough, because the reply fits in the empty send buffer.
    let _ = if asks_for_life { stream.try_write(ALIVE) } else { stream.try_write(&no_room()) };
    tokio::select! {
        // Drain received input even if cancelled. Otherwise the kernel sends a reset that can destroy the reply.
        biased;
        () = connection::linger(&mut stream) => {}
        () = leave.cancelled() => {}
    }
}

async fn asks_for_life(stream: &mut TcpStream) -> bool {
    let mut said = [0; ASKS_FOR_LIFE.len()];
    let mut length = 0;
    while length < said.len() && ASKS_FOR_LIFE.starts_with(&said[..length]) {
        match stream.read(&mut said[length..]).await {
            Ok(0) | Err(_) => return false,
            Ok(read) => length += read,
        }
    }
    said == ASKS_FOR_LIFE
}

fn no_room() -> Vec<u8> {
    let detail = "all connections are busy (`http.maximum_connections`, or the limit on open files)";
    let body = Problem::new(Kind::Overloaded, detail).with_outcome(WriteOutcome::NotApplied).document();
    let head = format!(
        "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\nretry-after: 1\r\ncontent-type: {}\r\n\
         content-length: {}\r\n\r\n",
        problem::MEDIA_TYPE,
        body.len()
    );
    [head.into_bytes(), body].concat()
}

/// Rate-limits log lines about a recurring error.
#[derive(Default)]
pub(super) struct Complaint {
    logged: Option<Instant>,
    times: u64,
}

impl Complaint {
    /// Records one occurrence. If a log line is due, returns the number of occurrences since the previous line.
    pub(super) fn due(&mut self) -> Option<u64> {
        self.times += 1;
        if self.logged.is_some_and(|at| at.elapsed() < COMPLAIN_EVERY) {
            return None;
        }
        self.logged = Some(Instant::now());
        Some(std::mem::take(&mut self.times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_rest() {
        let refused = MOST_REFUSED as u64;
        assert_eq!(within(1024, 500), 524 - MOST_REFUSED);
        assert_eq!(within(1024, 1024 - refused - 256), 256);
        assert_eq!(within(1024, 5000), 256, "connections get at least a quarter");
        assert_eq!(within(2, 256), 1);
        assert_eq!(within(u64::MAX, 256), usize::MAX - 256 - MOST_REFUSED);
    }

    #[test]
    fn the_same_trouble_is_logged_now_and_then() {
        let mut complaint = Complaint::default();
        assert_eq!((complaint.due(), complaint.due(), complaint.due()), (Some(1), None, None));
        complaint.logged = Instant::now().checked_sub(COMPLAIN_EVERY);
        assert_eq!(complaint.due(), Some(3));
    }
}
