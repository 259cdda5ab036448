//! Reads that may have to wait for the disk, on threads that nobody else waits for.
//!
//! Most reads find their block in the page cache, and take less time than waking a thread. So one thread runs them in
//! turn, and more threads join only while reads wait for I/O. Reads that are slow for lack of CPU get no further
//! thread: it would take CPU from consensus, and cause elections.

use crate::courier::Courier;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// A read that takes longer may have waited for the disk.
const SLOW: Duration = Duration::from_micros(80);

/// How long the reads behind one that hangs wait for another thread.
const LOOK_AGAIN: Duration = Duration::from_millis(2);

/// The most threads that read at a time.
const MOST_THREADS: usize = 256;

/// The most reads that wait for a thread. Further reads are dropped, and their clients retry.
const MAX_WAITING: usize = 1 << 16;

/// Stands for a thread that has not taken its first read yet.
const STARTING: libc::pid_t = 0;

type Reading = Box<dyn FnOnce() + Send>;

/// Takes reads.
pub struct DiskReads(Arc<Courier<Reading>>);

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Reading>,
    threads: usize,
    /// The id of the thread that last looked for a read, or [`STARTING`].
    last_thread: libc::pid_t,
    is_watched: bool,
}

type Shared = Arc<Mutex<Queue>>;

impl Default for DiskReads {
    fn default() -> Self {
        let shared = Shared::default();
        Self(Courier::new(move |readings| {
            // Without a runtime the process is ending, and those who wait hear that nothing was read.
            let Ok(runtime) = Handle::try_current() else { return };
            let mut queue = shared.lock();
            let room = MAX_WAITING - queue.waiting.len();
            queue.waiting.extend(readings.take(room));
            let (is_idle, is_watched) = (queue.threads == 0, std::mem::replace(&mut queue.is_watched, true));
            drop(queue);
            if is_idle {
                add_thread(&shared, &runtime);
            }
            if !is_watched {
                runtime.spawn(watch(shared.clone()));
            }
        }))
    }
}

impl DiskReads {
    /// Has `read` called soon. To be called inside a runtime.
    pub fn read(&self, read: impl FnOnce() + Send + 'static) {
        self.0.send(Box::new(read));
    }
}

fn add_thread(shared: &Shared, runtime: &Handle) {
    let mut queue = shared.lock();
    if queue.waiting.is_empty() || queue.threads >= MOST_THREADS {
        return;
    }
    queue.threads += 1;
    queue.last_thread = STARTING;
    drop(queue);
    let shared = shared.clone();
    runtime.spawn_blocking(move || {
        let (thread, mut blocks) = (thread_id(), blocks_read());
        while let Some(reading) = take(&shared, thread) {
            let begun = Instant::now();
            reading();
            if begun.elapsed() > SLOW && std::mem::replace(&mut blocks, blocks_read()) != blocks {
                add_thread(&shared, &Handle::current());
            }
        }
    });
}

fn thread_id() -> libc::pid_t {
    // SAFETY: the call takes no argument and cannot fail.
    unsafe { libc::gettid() }
}

/// Whether a thread of this process runs or waits for a core. False if that is not known.
fn is_runnable(thread: libc::pid_t) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('R'))
}

/// The blocks that the calling thread has read from a disk.
fn blocks_read() -> libc::c_long {
    // SAFETY: all zeros are a valid `rusage`, and the call only fills it.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage.ru_inblock
    }
}

/// The next read. A thread that finds none no longer counts.
fn take(shared: &Shared, thread: libc::pid_t) -> Option<Reading> {
    let mut queue = shared.lock();
    let reading = queue.waiting.pop_front();
    queue.last_thread = thread;
    queue.threads -= usize::from(reading.is_none());
    reading
}

/// Adds a thread whenever the thread with the latest read is blocked, until no read waits.
async fn watch(shared: Shared) {
    loop {
        tokio::time::sleep(LOOK_AGAIN).await;
        let mut queue = shared.lock();
        if queue.waiting.is_empty() {
            queue.is_watched = false;
            return;
        }
        let thread = queue.last_thread;
        drop(queue);
        if thread != STARTING && !is_runnable(thread) {
            add_thread(&shared, &Handle::current());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use tokio::sync::mpsc::unbounded_channel;

    #[tokio::test]
    async fn reads_that_only_lack_cpu_share_one_thread() {
        let (reads, (tell, mut done)) = (DiskReads::default(), unbounded_channel());
        let busy_for = 10 * LOOK_AGAIN;
        for _ in 0..20 {
            let tell = tell.clone();
            reads.read(move || {
                let begun = Instant::now();
                while begun.elapsed() < busy_for {
                    std::hint::spin_loop();
                }
                tell.send(thread_id()).expect("the test listens");
            });
        }
        let mut threads = std::collections::BTreeSet::new();
        for _ in 0..20 {
            threads.insert(done.recv().await.expect("a read ends"));
        }
        // A page fault or a lock may block the thread for a moment.
        assert!(threads.len() <= 5, "{threads:?}");
    }

    #[tokio::test]
    async fn reads_that_hang_keep_no_other_waiting() {
        let (reads, (tell, mut done)) = (DiskReads::default(), unbounded_channel());
        for _ in 0..2 {
            // None of them ends before all have begun.
            let all = Arc::new(Barrier::new(5));
            for _ in 0..5 {
                let (all, tell) = (all.clone(), tell.clone());
                reads.read(move || tell.send(all.wait()).expect("somebody listens"));
            }
            for _ in 0..5 {
                tokio::time::timeout(Duration::from_secs(60), done.recv()).await.expect("all are read at once");
            }
        }
    }
}
