//! Reads that may have to wait for the disk, on threads that nobody else waits for.
//!
//! Most of them find their block in the system's page cache, and take less time than it takes to wake a thread. So one thread does one after
//! the other, and more join it as soon as reads turn out to be slow.

use crate::courier::Courier;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// A read that takes longer has waited for something.
const SLOW: Duration = Duration::from_micros(80);

/// How long the reads behind one that hangs wait for another thread.
const LOOK_AGAIN: Duration = Duration::from_millis(2);

/// The most threads that read at a time.
const MOST_THREADS: usize = 256;

type Reading = Box<dyn FnOnce() + Send>;

/// Takes reads.
pub struct DiskReads(Arc<Courier<Reading>>);

#[derive(Default)]
struct Queue {
    /// At most one for each request that came while the disk hung.
    waiting: VecDeque<Reading>,
    threads: usize,
    /// Reads that threads have taken.
    taken: u64,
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
            queue.waiting.extend(readings);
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
    drop(queue);
    let shared = shared.clone();
    runtime.spawn_blocking(move || {
        let mut sleeps = thread_sleeps();
        while let Some(reading) = take(&shared) {
            let begun = Instant::now();
            reading();
            // A read is also slow when the node lacks CPU. More threads would then starve consensus.
            if begun.elapsed() > SLOW && std::mem::replace(&mut sleeps, thread_sleeps()) != sleeps {
                add_thread(&shared, &Handle::current());
            }
        }
    });
}

/// How often the calling thread has blocked. Being preempted or throttled does not count.
fn thread_sleeps() -> libc::c_long {
    // SAFETY: all zeros are a valid `rusage`, and the call only fills it.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage.ru_nvcsw
    }
}

/// The next read. A thread that finds none no longer counts.
fn take(shared: &Shared) -> Option<Reading> {
    let mut queue = shared.lock();
    let reading = queue.waiting.pop_front();
    match reading {
        Some(_) => queue.taken += 1,
        None => queue.threads -= 1,
    }
    reading
}

/// Adds a thread whenever none has taken a read for a while, until none waits.
async fn watch(shared: Shared) {
    loop {
        let taken = shared.lock().taken;
        tokio::time::sleep(LOOK_AGAIN).await;
        let mut queue = shared.lock();
        if queue.waiting.is_empty() {
            queue.is_watched = false;
            return;
        }
        if queue.taken == taken {
            drop(queue);
            add_thread(&shared, &Handle::current());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use tokio::sync::mpsc::unbounded_channel;

    #[test]
    fn a_thread_that_blocks_is_counted() {
        let before = thread_sleeps();
        std::thread::sleep(Duration::from_millis(1));
        assert!(thread_sleeps() > before);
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
