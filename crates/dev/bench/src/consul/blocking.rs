//! Measures how long one change takes to reach many blocking queries, and their memory.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::try_join_all;

use super::servers::{Route, Servers};
use super::{ConsulOptions, TIMEOUT};
use crate::connection::Connection;
use crate::error::BoxError;
use crate::process;
use crate::table::{Table, cell, spread};

const WRITE: &str = "PUT /v1/kv/watched/key";
const READS: [(&str, &str); 2] = [("key", "GET /v1/kv/watched/key?"), ("prefix", "GET /v1/kv/watched/?recurse&")];

/// Starts new servers for each case, because memory that an earlier case has freed would hide the growth.
pub(super) fn measure(
    options: &ConsulOptions,
    start: impl Fn(Route) -> Result<Servers, BoxError>,
) -> Result<String, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut table = Table::new(&["query", "server", "p99, ms", "KiB per waiting query"]);
    for (name, read) in READS {
        for route in Route::ALL {
            eprintln!("queries on a {name} at {}", route.title());
            let (tails, kib) = runtime.block_on(run_case(options, &start(route)?, read))?;
            table.row([name.to_owned(), route.title().to_owned(), cell(spread(tails)), format!("{kib:.1}")]);
        }
    }
    Ok(table.text())
}

/// Returns the p99 of each change in milliseconds, and the memory per query before the first change in KiB.
async fn run_case(options: &ConsulOptions, servers: &Servers, read: &'static str) -> Result<(Vec<f64>, f64), BoxError> {
    let (endpoint, pids) = (servers.endpoint()?, servers.pids());
    let idle_memory = || -> Result<u64, BoxError> {
        process::wait_idle(&pids, TIMEOUT)?;
        pids.iter().map(|&pid| Ok(process::memory(pid)?.anonymous)).sum()
    };
    let mut writer = Connection::open(endpoint).await?;
    writer.request(WRITE, "", b"initial").await?;
    let before = idle_memory()?;
    let mut queries = Vec::new();
    for _ in 0..options.queries {
        queries.push(Query::open(endpoint, read).await?);
    }
    let (mut tails, mut growth) = (Vec::new(), None);
    for change in 0..options.changes {
        try_join_all(queries.iter_mut().map(Query::block)).await?;
        growth.get_or_insert(idle_memory()?.saturating_sub(before));
        let value = format!("change {change}");
        let (encoded, begun) = (BASE64_STANDARD.encode(&value), Instant::now());
        let replies = try_join_all(queries.iter_mut().map(|query| query.wait_for(&encoded)));
        let both = futures::future::try_join(writer.request(WRITE, "", value.as_bytes()), replies);
        let (_, arrivals) = tokio::time::timeout(TIMEOUT, both).await??;
        tails.extend(spread(arrivals.iter().map(|at| at.duration_since(begun).as_secs_f64() * 1e3)).map(|ms| ms.p99));
    }
    Ok((tails, growth.unwrap_or(0) as f64 / 1024.0 / f64::from(options.queries)))
}

struct Query {
    connection: Connection,
    read: &'static str,
}

impl Query {
    async fn open(endpoint: SocketAddr, read: &'static str) -> io::Result<Self> {
        let mut connection = Connection::open(endpoint).await?;
        connection.exchange(read, "", &[]).await?;
        Ok(Self { connection, read })
    }

    /// Sends a query with the index of the last reply.
    async fn block(&mut self) -> io::Result<()> {
        let index = self.connection.header("x-consul-index").ok_or_else(|| io::Error::other("a reply has no index"))?;
        self.connection.send(&format!("{}index={index}", self.read), "", 0, &[]).await
    }

    /// Returns the time at which a reply contains `value`.
    async fn wait_for(&mut self, value: &str) -> io::Result<Instant> {
        loop {
            let (status, body) = self.connection.reply().await?;
            let body = String::from_utf8_lossy(body);
            match status {
                200 if body.contains(value) => return Ok(Instant::now()),
                200 => self.block().await?,
                _ => return Err(io::Error::other(format!("a blocking query got {status}: {body}"))),
            }
        }
    }
}
