//! An open-loop client: it sends requests at a fixed rate, even while earlier requests wait for their replies.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;

use super::{BackupOptions, data};
use crate::connection::Connection;
use crate::error::BoxError;
use crate::interrupt;
use crate::measure::Timing;
use crate::workload::Op;

/// A request counts as failed if this many are already in flight.
const MAX_IN_FLIGHT: usize = 2_048;
const DEADLINE: Duration = Duration::from_secs(10);
const WARM_UP: Duration = Duration::from_secs(1);

/// The client's requests. The timings include those of failed requests.
#[derive(Default)]
pub(super) struct Requests {
    pub puts: Vec<Timing>,
    pub gets: Vec<Timing>,
    pub failed: u64,
}

/// Reads and overwrites random existing keys while `work` runs.
pub(super) fn beside<T>(
    options: &BackupOptions,
    gateway: SocketAddr,
    work: impl FnOnce() -> Result<T, BoxError>,
) -> Result<(Requests, T), BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::scope(|scope| {
        let (running, stopped) = oneshot::channel();
        let client = scope.spawn(|| runtime.block_on(run(options, gateway, stopped)));
        interrupt::sleep(WARM_UP)?;
        let outcome = work()?;
        drop(running);
        Ok((client.join().map_err(|_| "the steady client panicked")?, outcome))
    })
}

async fn run(options: &BackupOptions, gateway: SocketAddr, mut stopped: oneshot::Receiver<()>) -> Requests {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / options.requests);
    let (mut idle, mut in_flight) = (VecDeque::new(), FuturesUnordered::new());
    let (mut requests, mut op, mut is_running) = (Requests::default(), Op::Get, true);
    loop {
        tokio::select! {
            _ = &mut stopped, if is_running => is_running = false,
            _ = ticks.tick(), if is_running => {
                op = if op == Op::Put { Op::Get } else { Op::Put };
                if in_flight.len() < MAX_IN_FLIGHT {
                    in_flight.push(send(idle.pop_front(), gateway, op, rand::random_range(0..options.keys)));
                } else {
                    requests.failed += 1;
                }
            }
            Some((op, timing, outcome)) = in_flight.next() => {
                match op {
                    Op::Put => requests.puts.push(timing),
                    Op::Get => requests.gets.push(timing),
                }
                match outcome {
                    Ok(connection) => idle.push_back(connection),
                    Err(error) => {
                        if requests.failed == 0 {
                            eprintln!("the first failed request is a {op}: {error}");
                        }
                        requests.failed += 1;
                    }
                }
            }
            else => return requests,
        }
    }
}

/// Sends one request. Returns the connection for reuse if the request succeeds.
async fn send(idle: Option<Connection>, gateway: SocketAddr, op: Op, key: u64) -> (Op, Timing, io::Result<Connection>) {
    let ((key, value), sent_at) = (data::pair(key), Instant::now());
    let request = async {
        let mut connection = match idle {
            Some(connection) => connection,
            None => Connection::open(gateway).await?,
        };
        connection.request(&format!("{op} /v1/kv/{key}"), "", if op == Op::Put { &value } else { &[] }).await?;
        Ok(connection)
    };
    let outcome = tokio::time::timeout(DEADLINE, request).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    (op, Timing { sent_at, done: Instant::now() }, outcome)
}
