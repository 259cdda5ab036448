//! An open-loop client: it sends requests at a fixed rate, even while earlier requests wait for their replies.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;

use crate::connection::Connection;
use crate::error::BoxError;
use crate::interrupt;
use crate::measure::Timing;
use crate::workload::Op;

/// A request counts as failed if this many are already in flight.
const MAX_IN_FLIGHT: usize = 2_048;
const DEADLINE: Duration = Duration::from_secs(10);
const WARM_UP: Duration = Duration::from_secs(1);

/// The client's load.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    /// Requests per second.
    pub rate: u32,
    /// True if every second request is a GET. All other requests are PUTs.
    pub has_reads: bool,
    pub keys: u64,
    /// Returns the key and a value for a number below `keys`.
    pub pair: fn(u64) -> (String, Bytes),
}

/// The client's requests. The timings include those of failed requests.
#[derive(Default)]
pub(crate) struct Requests {
    pub puts: Vec<Timing>,
    pub gets: Vec<Timing>,
    pub succeeded: u64,
    pub failed: u64,
}

/// Sends requests for random existing keys while `work` runs.
pub(crate) fn beside<T>(
    load: Load,
    gateway: SocketAddr,
    work: impl FnOnce() -> Result<T, BoxError>,
) -> Result<(Requests, T), BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::scope(|scope| {
        let (running, stopped) = oneshot::channel();
        let client = scope.spawn(|| runtime.block_on(run(load, gateway, stopped)));
        interrupt::sleep(WARM_UP)?;
        let outcome = work()?;
        drop(running);
        Ok((client.join().map_err(|_| "the steady client panicked")?, outcome))
    })
}

async fn run(load: Load, gateway: SocketAddr, mut stopped: oneshot::Receiver<()>) -> Requests {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / load.rate);
    let (mut idle, mut in_flight) = (VecDeque::new(), FuturesUnordered::new());
    let (mut requests, mut op, mut is_running) = (Requests::default(), Op::Get, true);
    loop {
        tokio::select! {
            _ = &mut stopped, if is_running => is_running = false,
            _ = ticks.tick(), if is_running => {
                op = if op == Op::Put && load.has_reads { Op::Get } else { Op::Put };
                if in_flight.len() < MAX_IN_FLIGHT {
                    let pair = (load.pair)(rand::random_range(0..load.keys));
                    in_flight.push(send(idle.pop_front(), gateway, op, pair));
                } else {
                    requests.failed += 1;
                }
            }
            Some((op, timing, outcome)) = in_flight.next() => {
                match op {
                    Op::Put => requests.puts.push(timing),
                    Op::Get => requests.gets.push(timing),
                }
                requests.succeeded += u64::from(outcome.is_ok());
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
async fn send(
    idle: Option<Connection>,
    gateway: SocketAddr,
    op: Op,
    (key, value): (String, Bytes),
) -> (Op, Timing, io::Result<Connection>) {
    let sent_at = Instant::now();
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
