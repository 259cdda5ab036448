//! The bulk thread: socket I/O for large frames, mainly snapshot chunks.
//!
//! Copying one chunk takes about as long as a whole client write. Bulk connections are therefore read and written on
//! this low-priority thread. The consensus thread still opens, accepts and closes them.

use super::link::wait_for_close;
use super::metrics::TransportMetrics;
use crate::priority::lower_thread_priority;
use bytes::Bytes;
use scatter_tls::{Detached, Stream};
use scatter_wire::{Frame, FrameBuffer};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, oneshot};

/// The number of outgoing frames that the bulk thread buffers per connection. Further frames wait in the peer's send
/// queue on the consensus thread.
const WRITE_BUFFER_FRAMES: usize = 2;

/// The number of incoming frames buffered per connection.
const READ_BUFFER_FRAMES: usize = 2;

/// A handle to the bulk thread. Dropping it stops the thread and closes its connections.
pub(super) struct BulkThread {
    tasks: mpsc::UnboundedSender<Task>,
}

/// A connection to which the bulk thread writes.
pub(super) struct BulkWriter {
    /// The channel for outgoing frames. It closes when the connection ends.
    pub(super) frames: mpsc::Sender<Frame>,
    /// Dropping this sender closes the connection and discards its unwritten frames.
    _close_on_drop: oneshot::Sender<()>,
}

enum Task {
    Read(Detached, FrameBuffer, mpsc::Sender<io::Result<Bytes>>),
    Write(Detached, mpsc::Receiver<Frame>, oneshot::Receiver<()>),
}

impl BulkThread {
    /// Starts the thread. A socket write fails if it makes no progress for the duration `stall`.
    pub(super) fn start(metrics: Arc<TransportMetrics>, stall: Duration) -> io::Result<Self> {
        let (tasks, received) = mpsc::unbounded_channel();
        let (ready, started) = std::sync::mpsc::channel();
        std::thread::Builder::new().name("bulk".to_owned()).spawn(move || {
            lower_thread_priority();
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    // The send cannot fail, because `start` is waiting for it.
                    let _ = ready.send(Ok(()));
                    runtime.block_on(run(received, &metrics, stall));
                }
                Err(error) => drop(ready.send(Err(error))),
            }
        })?;
        started.recv().map_err(io::Error::other)??;
        Ok(Self { tasks })
    }

    /// Reads frames from `buffer` and then from `stream`, until the connection ends or the returned receiver is
    /// dropped. The receiver gets no further items after an error.
    pub(super) fn read(&self, stream: Stream, buffer: FrameBuffer) -> io::Result<mpsc::Receiver<io::Result<Bytes>>> {
        let (frames, received) = mpsc::channel(READ_BUFFER_FRAMES);
        self.submit(Task::Read(stream.detach()?, buffer, frames))?;
        Ok(received)
    }

    /// Moves a connection to the bulk thread for writing.
    pub(super) fn write(&self, stream: Stream) -> io::Result<BulkWriter> {
        let (frames, received) = mpsc::channel(WRITE_BUFFER_FRAMES);
        let (close_on_drop, closed) = oneshot::channel();
        self.submit(Task::Write(stream.detach()?, received, closed))?;
        Ok(BulkWriter { frames, _close_on_drop: close_on_drop })
    }

    fn submit(&self, task: Task) -> io::Result<()> {
        self.tasks.send(task).map_err(|_| io::Error::other("the bulk thread has exited"))
    }
}

async fn run(mut tasks: mpsc::UnboundedReceiver<Task>, metrics: &Arc<TransportMetrics>, stall: Duration) {
    while let Some(task) = tasks.recv().await {
        let metrics = Arc::clone(metrics);
        match task {
            Task::Read(stream, buffer, frames) => {
                tokio::spawn(async move { read(stream, buffer, &frames, &metrics).await });
            }
            Task::Write(stream, mut frames, closed) => {
                tokio::spawn(async move {
                    tokio::select! {
                        ended = write(stream, &mut frames, &metrics, stall) => if let Err(error) = ended {
                            tracing::debug!(%error, "a bulk connection ended");
                        },
                        _ = closed => {}
                    }
                    frames.close();
                    while frames.recv().await.is_some() {
                        metrics.dropped_disconnected.add(1);
                    }
                });
            }
        }
    }
}

async fn read(
    stream: Detached,
    mut buffer: FrameBuffer,
    frames: &mpsc::Sender<io::Result<Bytes>>,
    metrics: &TransportMetrics,
) {
    let ended = async {
        let mut stream = stream.attach()?;
        buffer.trust();
        loop {
            while let Some(frame) = buffer.next_frame()? {
                if frames.send(Ok(frame)).await.is_err() {
                    return Ok(());
                }
            }
            let space = buffer.space();
            let read = tokio::select! {
                read = stream.read_buf(space) => read?,
                () = frames.closed() => 0,
            };
            if read == 0 {
                return Ok(());
            }
            buffer.filled(read);
            metrics.bytes_received.add(read);
        }
    };
    let ended: io::Result<()> = ended.await;
    if let Err(error) = ended {
        // The error is irrelevant if the receiver is gone.
        let _ = frames.send(Err(error)).await;
    }
}

async fn write(
    stream: Detached,
    frames: &mut mpsc::Receiver<Frame>,
    metrics: &TransportMetrics,
    stall: Duration,
) -> io::Result<()> {
    let stream = stream.attach()?;
    loop {
        let frame = tokio::select! {
            error = wait_for_close(&stream) => return Err(error),
            frame = frames.recv() => frame,
        };
        let Some(frame) = frame else { return Ok(()) };
        let written = tokio::select! {
            error = wait_for_close(&stream) => Err(error),
            written = write_frame(&stream, frame, metrics, stall) => written,
        };
        match written {
            Ok(()) => metrics.frames_sent.add(1),
            Err(error) => {
                metrics.dropped_disconnected.add(1);
                return Err(error);
            }
        }
    }
}

async fn write_frame(stream: &Stream, mut frame: Frame, metrics: &TransportMetrics, stall: Duration) -> io::Result<()> {
    while !frame.is_empty() || stream.has_unsent() {
        let parts = frame.parts().map(|part| IoSlice::new(part));
        let written = match stream.try_write_vectored(&parts) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "writing to the peer timed out");
                tokio::time::timeout(stall, stream.socket().writable()).await.map_err(stalled)??;
                continue;
            }
            written => written?,
        };
        metrics.writes.add(1);
        metrics.bytes_sent.add(written);
        frame.advance(written);
    }
    Ok(())
}
