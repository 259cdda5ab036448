//! The noisy neighbours: clients that each overload the cluster in a different way.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::runtime::Runtime;

use crate::connection::Connection;
use crate::load::PAUSE_AFTER_FAILURE;
use crate::workload::Values;

/// The number of distinct keys with large values. The noisy neighbours that access several keys choose among these.
const VALUES: usize = 168;

/// The interval at which the value that the long polls watch is changed.
const CHANGE_INTERVAL: Duration = Duration::from_secs(2);

static VALUE: LazyLock<bytes::Bytes> = LazyLock::new(|| Values::Binary.value(1 << 20));

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Neighbour {
    LongPolls,
    OneValue,
    ManyValues,
    StalledUploads,
    UnreadReplies,
    AbandonedScans,
    LargeWrites,
}

/// The outcomes of a neighbour's requests.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) served: AtomicU64,
    pub(super) failed: AtomicU64,
}

impl Neighbour {
    fn connections(self) -> usize {
        match self {
            Self::LongPolls => 2000,
            Self::OneValue | Self::ManyValues => 400,
            Self::StalledUploads | Self::UnreadReplies => 200,
            Self::AbandonedScans => 8,
            Self::LargeWrites => 128,
        }
    }

    pub(super) fn title(self) -> String {
        let activity = match self {
            Self::LongPolls => "long-poll one value",
            Self::OneValue => "read one value",
            Self::ManyValues => "read different values",
            Self::StalledUploads => "stall before an upload's last byte",
            Self::UnreadReplies => "never read their replies",
            Self::AbandonedScans => "scan keys with a timeout of 10 ms",
            Self::LargeWrites => "write values",
        };
        format!("{} connections {activity}", self.connections())
    }

    /// Writes the values that the neighbour reads.
    pub(super) async fn prepare(self, gateway: SocketAddr) -> io::Result<()> {
        let needs_many = matches!(self, Self::ManyValues | Self::UnreadReplies | Self::AbandonedScans);
        let mut connection = Connection::open(gateway).await?;
        for number in 0..if needs_many { VALUES } else { 1 } {
            connection.request(&format!("PUT /v1/kv/blob/{number}"), "", &VALUE).await?;
        }
        Ok(())
    }

    /// Runs the noisy neighbour's load until the returned runtime is dropped. Its thread has the lowest priority,
    /// because a real neighbour would use another host's CPU.
    pub(super) fn start(self, gateway: SocketAddr, counts: &Arc<Counts>) -> io::Result<Runtime> {
        // SAFETY: the call takes no pointer, and on Linux it affects only the calling thread.
        let lower_priority = || _ = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 19) };
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).on_thread_start(lower_priority).enable_all().build()?;
        for number in 0..self.connections() {
            let counts = counts.clone();
            runtime.spawn(async move {
                while self.run(gateway, number, &counts).await.is_err() {
                    counts.failed.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                }
            });
        }
        Ok(runtime)
    }

    /// Opens one connection, and repeats this noisy neighbour's request on it until a request fails.
    async fn run(self, gateway: SocketAddr, number: usize, counts: &Counts) -> io::Result<()> {
        let (mut connection, mut tag) = (Connection::open(gateway).await?, "\"1\"".to_owned());
        let [get, put] = ["GET", "PUT"].map(|method| format!("{method} /v1/kv/blob/{}", number % VALUES));
        loop {
            tag = match self {
                Self::LongPolls if number == 0 => {
                    tokio::time::sleep(CHANGE_INTERVAL).await;
                    connection.request(&put, "", &VALUE).await?
                }
                Self::LongPolls => {
                    connection.request("GET /v1/kv/blob/0?wait=30s", &format!("if-none-match: {tag}\r\n"), &[]).await?
                }
                Self::OneValue => connection.request("GET /v1/kv/blob/0", "", &[]).await?,
                Self::ManyValues => connection.request(&get, "", &[]).await?,
                Self::LargeWrites => connection.request(&put, "", &VALUE).await?,
                Self::AbandonedScans => {
                    connection.request("GET /v1/kv?prefix=blob/&keys_only", "request-timeout: 10ms\r\n", &[]).await?
                }
                Self::StalledUploads => {
                    connection.send(&put, "request-timeout: 60s\r\n", VALUE.len(), &VALUE[1..]).await?;
                    std::future::pending().await
                }
                Self::UnreadReplies => {
                    // Send several requests, because unread replies pile up in the gateway only after the first few
                    // have filled the socket buffers.
                    for _ in 0..8 {
                        connection.send(&get, "", 0, &[]).await?;
                    }
                    std::future::pending().await
                }
            };
            counts.served.fetch_add(1, Ordering::Relaxed);
        }
    }
}
