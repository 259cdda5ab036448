//! Generates load through the client library, which costs far less CPU per operation than HTTP through a gateway.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_client::{Client, ClientConfig, Key, ReadOptions, StartError, WriteOptions};

use crate::cluster;
use crate::load::{LoadError, PAUSE_AFTER_FAILURE, Shared};
use crate::measure::{Failure, Tally};
use crate::workload::{Op, OpSource, key_text};

/// Connects to a benchmark's cluster with default settings and the given request timeout.
pub async fn connect(seeds: &[SocketAddr], timeout: Duration) -> Result<Client, StartError> {
    let (cluster_name, seeds) = (cluster::NAME.to_owned(), seeds.iter().map(ToString::to_string).collect());
    Client::connect(ClientConfig { cluster_name, seeds, timeout, ..ClientConfig::default() }).await
}

/// Runs one worker for each number in `workers` until the measured window ends. The workers share `clients` instances
/// of the client library.
pub fn run(shared: &Shared, seeds: &[SocketAddr], clients: usize, workers: Range<usize>) -> Result<Tally, LoadError> {
    let tally = RefCell::new(Tally::new(shared.window, shared.plan.keep_timings));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let connecting = (0..clients.max(1)).map(|_| connect(seeds, shared.plan.deadline));
        let clients = futures::future::try_join_all(connecting).await?;
        let workers = workers.map(|number| {
            let (client, value_bytes) = (&clients[number % clients.len()], shared.plan.workload.value_bytes);
            work(shared, &tally, async move |op, key, source| attempt(client, op, key, source, value_bytes).await)
        });
        join(workers).await;
        Ok::<_, LoadError>(())
    })?;
    Ok(tally.into_inner())
}

/// Runs all workers in the calling task.
///
/// Tokio normally lets a task complete only 128 operations per poll. All other ready workers would be polled in vain,
/// and requests would leave in batches of at most that size.
pub(crate) async fn join(workers: impl Iterator<Item = impl Future<Output = ()>>) {
    tokio::task::unconstrained(workers.collect::<FuturesUnordered<_>>().count()).await;
}

/// Runs one worker, which sends one request at a time through `attempt`.
pub(crate) async fn work(
    shared: &Shared,
    tally: &RefCell<Tally>,
    attempt: impl AsyncFn(Op, u64, &mut OpSource) -> Result<(), Failure>,
) {
    let mut source = OpSource::new(shared.plan.workload);
    let mut retry = None;
    let mut sent_at = Instant::now();
    while shared.is_open(sent_at) {
        let Some((op, key)) = retry.take().or_else(|| source.next(&shared.order)) else { return };
        let outcome = attempt(op, key, &mut source).await;
        let now = Instant::now();
        match outcome {
            Ok(()) => {
                tally.borrow_mut().success(op, sent_at, now);
                shared.progress.fetch_add(1, Ordering::Relaxed);
                sent_at = now;
            }
            Err(reason) => {
                tally.borrow_mut().failure(reason, now);
                shared.failed.fetch_add(1, Ordering::Relaxed);
                retry = shared.must_retry().then_some((op, key));
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                sent_at = Instant::now();
            }
        }
    }
}

async fn attempt(client: &Client, op: Op, key: u64, source: &mut OpSource, value_bytes: usize) -> Result<(), Failure> {
    let key = Key::new(key_text(key)).map_err(|_| Failure::Client)?;
    if op == Op::Put {
        let written = client.put(key, source.value().into(), WriteOptions::default()).await;
        return written.map(drop).map_err(|_| Failure::Client);
    }
    let reply = client.get(&key, ReadOptions::default()).await.map_err(|_| Failure::Client)?;
    if reply.found.is_some_and(|found| found.value.len() == value_bytes) { Ok(()) } else { Err(Failure::WrongValue) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn all_ready_workers_advance_in_one_poll() {
        assert!(join((0..1_000).map(|_| tokio::task::coop::consume_budget())).now_or_never().is_some());
    }
}
