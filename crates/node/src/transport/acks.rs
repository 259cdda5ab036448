//! Acknowledgements on connections between nodes. TCP's own prove nothing, because a proxy acknowledges any data.
//!
//! The receiver sends one byte shortly after it has read any bytes. A large frame on a slow link is thus acknowledged
//! while it arrives, and an idle connection carries nothing.

use bytes::BytesMut;
use scatter_tls::Stream;
use std::io;
use std::time::Duration;
use tokio::sync::Notify;

/// The number of acknowledgement delays in the timeout.
pub(super) const INTERVALS: u32 = 5;

/// The state of one end of a connection.
pub(super) struct Acks {
    /// The delay of an acknowledgement, or `None` if the peer's wire version has none.
    interval: Option<Duration>,
    traffic: Notify,
}

impl Acks {
    pub(super) fn new(version: u16, timeout: Duration) -> Self {
        Self { interval: (version >= scatter_wire::path::SINCE).then(|| timeout / INTERVALS), traffic: Notify::new() }
    }

    /// Records that this end has written or read bytes of a frame.
    pub(super) fn on_traffic(&self) {
        self.traffic.notify_one();
    }

    async fn next_traffic(&self) -> Duration {
        let Some(interval) = self.interval else { return std::future::pending().await };
        self.traffic.notified().await;
        interval
    }

    /// Runs `reads` at the receiving end, and acknowledges its traffic.
    pub(super) async fn send_during<T>(&self, stream: &Stream, reads: impl Future<Output = T>) -> T {
        let send = async {
            loop {
                tokio::time::sleep(self.next_traffic().await).await;
                // A broken connection also fails the next read.
                drop(stream.try_write(&[0]));
            }
        };
        tokio::select! {
            biased;
            result = send => result,
            result = reads => result,
        }
    }

    /// Waits at the sending end until the connection closes, or its traffic stays unacknowledged.
    pub(super) async fn broken(&self, stream: &Stream) -> io::Error {
        let mut buffer = BytesMut::with_capacity(64);
        loop {
            let silence = async {
                let interval = self.next_traffic().await;
                // Several short sleeps keep a pause of this process from looking like silence.
                for _ in 0..INTERVALS {
                    tokio::time::sleep(interval).await;
                }
            };
            let read = tokio::select! {
                biased;
                read = stream.receive(&mut buffer) => read,
                () = silence => Err(io::Error::new(io::ErrorKind::TimedOut, "the peer acknowledges nothing")),
            };
            match read {
                Ok(0) => return io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection"),
                Ok(_) => buffer.clear(),
                Err(error) => return error,
            }
            // The acknowledgement may cover all traffic so far, so only later traffic must await another.
            std::pin::pin!(self.traffic.notified()).enable();
        }
    }
}
