//! Runs all clients of a trial on one thread.

use std::thread::ScopedJoinHandle;
use std::time::Duration;

use futures::TryStreamExt as _;
use futures::stream::FuturesUnordered;

use crate::error::BoxError;
use crate::interrupt;

/// Time limit of a step that normally takes less than a second.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// Runs `load` until it ends or the program is interrupted.
pub(super) fn run<T>(load: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        // All clients are one task. With Tokio's budget per task, thousands of them would be polled in vain.
        let mut load = std::pin::pin!(tokio::task::unconstrained(load));
        loop {
            interrupt::check()?;
            if let Ok(outcome) = tokio::time::timeout(Duration::from_millis(200), &mut load).await {
                return outcome;
            }
        }
    })
}

/// Runs `clients` concurrently until all have ended or one fails.
pub(super) async fn all<T>(
    clients: impl Iterator<Item = impl Future<Output = Result<T, BoxError>>>,
) -> Result<Vec<T>, BoxError> {
    clients.collect::<FuturesUnordered<_>>().try_collect().await
}

/// Limits `step` to [`PATIENCE`], and adds `name` to its error.
pub(super) async fn step<T>(name: &str, step: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    let outcome = tokio::time::timeout(PATIENCE, step).await.map_err(|_| format!("{name} took over {PATIENCE:?}"))?;
    outcome.map_err(|error| format!("{name}: {error}").into())
}

pub(super) fn join<T>(thread: ScopedJoinHandle<'_, Result<T, BoxError>>) -> Result<T, BoxError> {
    thread.join().map_err(|_| "a thread panicked")?
}
