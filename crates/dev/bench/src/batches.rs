//! Bulk loading through the client library. Batches are needed to write millions of keys in reasonable time.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use scatter_client::{Client, ClientConfig, Key, Write, WriteOptions};

use crate::error::BoxError;
use crate::{cluster, interrupt, probe};

/// Keys per batch.
pub const BATCH: u64 = 125;

/// Writes `pair(n)` for each `n` in `0..keys` to the cluster that `node` belongs to.
pub fn fill(node: SocketAddr, keys: u64, pair: impl Fn(u64) -> (String, Bytes)) -> Result<(), BoxError> {
    let status = probe::status(node)?;
    let seeds = vec![status["node"]["peer"].as_str().ok_or("the node's status has no peer address")?.to_owned()];
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (cluster_name, timeout) = (cluster::NAME.to_owned(), Duration::from_secs(60));
        let client = Client::connect(ClientConfig { cluster_name, seeds, timeout, ..ClientConfig::default() }).await?;
        let write = async |first: u64| -> Result<(), BoxError> {
            interrupt::check()?;
            let put = |(key, value): (String, Bytes)| Ok(Write::Put { key: Key::new(key)?, value, ttl_ms: None });
            let writes = (first..keys.min(first + BATCH)).map(&pair).map(put).collect::<Result<Vec<_>, BoxError>>()?;
            if client.batch(Vec::new(), writes.clone(), WriteOptions::default()).await.is_err() {
                // The batch may have failed because a split has spread its keys over several groups. Write the keys one
                // by one.
                for write in writes {
                    client.batch(Vec::new(), vec![write], WriteOptions::default()).await?;
                }
            }
            Ok(())
        };
        futures::stream::iter((0..keys).step_by(BATCH as usize)).map(&write).buffer_unordered(32).try_collect().await
    })
}
