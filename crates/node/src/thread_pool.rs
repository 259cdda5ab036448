//! A pool of named threads for blocking work. Threads start on demand and exit when they are idle.

use tokio::runtime::{Builder, Runtime};

/// A thread pool with an unbounded queue. Callers limit the number of jobs that they submit.
pub(crate) struct ThreadPool(Option<Runtime>);

impl ThreadPool {
    /// Creates a pool. A new thread inherits the priority of the thread that submits its first job.
    pub(crate) fn new(name: &str, max_threads: usize) -> std::io::Result<Self> {
        Builder::new_current_thread().thread_name(name).max_blocking_threads(max_threads).build().map(Some).map(Self)
    }

    /// Queues a job. Jobs start in order.
    pub(crate) fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        if let Some(runtime) = &self.0 {
            runtime.spawn_blocking(job);
        }
    }
}

impl Drop for ThreadPool {
    /// Does not wait for the threads, because an async task or one of the pool's own jobs may drop the pool.
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
