//! A non-blocking log writer.
//!
//! Logging threads push lines onto a bounded queue, and a dedicated thread writes them to standard error. A full pipe
//! therefore blocks only that thread. Lines that cannot be queued or written are dropped and counted.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::io::{self, Stderr, Write};
use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long an exiting program waits for queued lines to be written.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The capacity of the queue, sized to absorb bursts. Lines that do not fit are dropped.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// The delay before retrying a write that returned `WouldBlock`.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The program's log.
pub(super) static LOG: LogQueue = LogQueue::new();

/// A queue of log lines. Its writer thread starts when the first line is pushed.
pub(super) struct LogQueue {
    queue: Mutex<Queue>,
    /// Wakes the writer thread when a line is queued.
    line_queued: Condvar,
    /// Wakes callers of `flush` when all lines have been written.
    written: Condvar,
    has_thread: OnceLock<bool>,
    dropped: AtomicU64,
    /// The number of dropped lines that were audit lines.
    dropped_audit: AtomicU64,
}

/// A line, including its line break.
pub(super) struct Entry {
    pub(super) bytes: Vec<u8>,
    pub(super) is_audit: bool,
}

struct Queue {
    waiting: VecDeque<Entry>,
    bytes: usize,
    /// True while a dequeued line is being written.
    is_writing: bool,
}

impl LogQueue {
    const fn new() -> Self {
        Self {
            queue: Mutex::new(Queue { waiting: VecDeque::new(), bytes: 0, is_writing: false }),
            line_queued: Condvar::new(),
            written: Condvar::new(),
            has_thread: OnceLock::new(),
            dropped: AtomicU64::new(0),
            dropped_audit: AtomicU64::new(0),
        }
    }

    /// Queues a line, or drops it if the queue is full. Never blocks on standard error.
    pub(super) fn push(&'static self, line: Entry) {
        self.has_thread.get_or_init(|| {
            let write = move || self.run_writer(Sink::new(io::stderr()));
            std::thread::Builder::new().name("log".to_owned()).spawn(write).is_ok()
        });
        let mut queue = self.queue.lock();
        if queue.bytes + line.bytes.len() > MAX_QUEUED_BYTES {
            self.count_dropped(&line);
            return;
        }
        queue.bytes += line.bytes.len();
        queue.waiting.push_back(line);
        drop(queue);
        self.line_queued.notify_one();
    }

    /// Returns the number of dropped lines.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Returns the used and the total bytes of the queue.
    pub(super) fn backlog(&self) -> (usize, usize) {
        (self.queue.lock().bytes, MAX_QUEUED_BYTES)
    }

    pub(super) fn dropped_audit(&self) -> u64 {
        self.dropped_audit.load(Ordering::Relaxed)
    }

    fn count_dropped(&self, line: &Entry) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
        self.dropped_audit.fetch_add(line.is_audit.into(), Ordering::Relaxed);
    }

    /// Waits until all lines are written, but no longer than `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        if self.has_thread.get() == Some(&false) {
            // The writer thread could not be spawned. Write directly, so that the reason for exiting is still logged.
            let mut sink = Sink::new(DeadlineWriter { out: io::stderr(), deadline });
            while let Some(line) = self.take() {
                self.write(&mut sink, &line);
            }
            return;
        }
        let mut queue = self.queue.lock();
        while queue.is_writing || !queue.waiting.is_empty() {
            if self.written.wait_until(&mut queue, deadline).timed_out() {
                return;
            }
        }
    }

    fn run_writer(&self, mut sink: Sink<Stderr>) {
        let mut reported = 0;
        loop {
            let Some(line) = self.take() else {
                let mut queue = self.queue.lock();
                if queue.waiting.is_empty() {
                    self.line_queued.wait(&mut queue);
                }
                continue;
            };
            let dropped = self.dropped();
            // Report dropped lines once writing works again and the queue is empty.
            if self.write(&mut sink, &line) && dropped > reported && self.queue.lock().waiting.is_empty() {
                tracing::warn!(lines = dropped - reported, "earlier log lines could not be written and are lost");
                reported = dropped;
            }
        }
    }

    /// Dequeues the next line. If the queue is empty, wakes callers of `flush`.
    fn take(&self) -> Option<Entry> {
        let mut queue = self.queue.lock();
        let line = queue.waiting.pop_front();
        queue.bytes -= line.as_ref().map_or(0, |line| line.bytes.len());
        queue.is_writing = line.is_some();
        if line.is_none() {
            self.written.notify_all();
        }
        line
    }

    fn write<W: Write>(&self, sink: &mut Sink<W>, line: &Entry) -> bool {
        let is_written = sink.write_line(&line.bytes).is_ok();
        if !is_written {
            self.count_dropped(line);
        }
        is_written
    }
}

/// A writer that fails with `TimedOut` instead of blocking past a deadline.
struct DeadlineWriter<W> {
    out: W,
    deadline: Instant,
}

impl<W: Write + AsRawFd> Write for DeadlineWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now()).as_millis();
        let mut descriptor = libc::pollfd { fd: self.out.as_raw_fd(), events: libc::POLLOUT, revents: 0 };
        // SAFETY: the pointer refers to exactly one `pollfd`, which outlives the call.
        match unsafe { libc::poll(&raw mut descriptor, 1, libc::c_int::try_from(left).unwrap_or(libc::c_int::MAX)) } {
            0 => Err(io::ErrorKind::TimedOut.into()),
            // A writable pipe accepts `PIPE_BUF` bytes without blocking.
            1.. => self.out.write(&bytes[..bytes.len().min(libc::PIPE_BUF)]),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A log destination whose writes may fail, even in the middle of a line.
struct Sink<W> {
    out: W,
    /// True if the last line was only partly written.
    is_torn: bool,
}

impl<W: Write> Sink<W> {
    const fn new(out: W) -> Self {
        Self { out, is_torn: false }
    }

    /// Writes a line. If the previous line was only partly written, writes a line break first.
    fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.out.write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    bytes = &bytes[count..];
                    self.is_torn = !bytes.is_empty();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The output is a terminal or pipe that another process shares and has switched to non-blocking mode.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(WRITE_RETRY_DELAY),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mock writer. Each entry of `plan` scripts one write: the number of bytes to accept, or an error.
    struct MockWriter {
        plan: VecDeque<Result<usize, io::ErrorKind>>,
        taken: Vec<u8>,
    }

    impl Write for MockWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let max = self.plan.pop_front().unwrap_or(Ok(usize::MAX))?;
            let count = bytes.len().min(max);
            self.taken.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn written(plan: &[Result<usize, io::ErrorKind>], lines: &[&str]) -> (String, Vec<bool>) {
        let mut sink = Sink::new(MockWriter { plan: plan.iter().copied().collect(), taken: Vec::new() });
        let whole = lines.iter().map(|line| sink.write_line(line.as_bytes()).is_ok()).collect();
        (String::from_utf8(sink.out.taken).expect("text"), whole)
    }

    #[test]
    fn dropped_audit_lines_are_counted_separately() {
        static LINES: LogQueue = LogQueue::new();
        for is_audit in [true, false] {
            LINES.push(Entry { bytes: vec![0; MAX_QUEUED_BYTES + 1], is_audit });
            LINES.write(&mut Sink::new(&mut [0_u8; 0][..]), &Entry { bytes: vec![0], is_audit });
        }
        assert_eq!((LINES.dropped(), LINES.dropped_audit()), (4, 2));
    }

    #[test]
    fn partial_line_is_terminated_before_the_next() {
        let full = Err(io::ErrorKind::StorageFull);
        let lines = ["one\n", "two\n", "three\n", "four\n"];
        assert_eq!(
            written(&[Ok(9), Ok(2), full, full], &lines),
            ("one\ntw\nfour\n".to_owned(), vec![true, false, false, true])
        );
        assert_eq!(written(&[full], &lines[..2]), ("two\n".to_owned(), vec![false, true]));
    }

    #[test]
    fn write_to_full_pipe_times_out() {
        let (reader, out) = io::pipe().expect("a pipe");
        let mut sink = Sink::new(DeadlineWriter { out, deadline: Instant::now() });
        let lines = std::iter::repeat_with(|| sink.write_line(&[b'x'; 10_000]));
        let failed = lines.take(1000).find_map(Result::err).expect("the pipe should fill up");
        assert_eq!(failed.kind(), io::ErrorKind::TimedOut);
        drop(reader);
    }

    #[test]
    fn retries_blocked_and_interrupted_writes() {
        let (later, interrupted) = (Err(io::ErrorKind::WouldBlock), Err(io::ErrorKind::Interrupted));
        let plan = [interrupted, later, Ok(1), later, Ok(2)];
        assert_eq!(written(&plan, &["one\n", "two\n"]), ("one\ntwo\n".to_owned(), vec![true, true]));
    }
}
