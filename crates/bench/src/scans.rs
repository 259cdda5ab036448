//! Scans: pages beside etcd's ranges, and what one long scan does to memory and to single keys.

pub mod long;
pub mod pages;

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use rand::distr::Alphanumeric;
use rand::{Rng, RngCore};
use scatter_client::{Client, ClientConfig, Key, Write, WriteOptions};

use crate::{cluster, interrupt, probe};

/// The name of its part of the document.
pub const PART: &str = "scans";

/// Keys that are written by one command.
const BATCH: u64 = 125;

/// Why a measurement ended early.
pub type Failure = Box<dyn Error + Send + Sync>;

/// The kinds of value: JSON has the one as it is, the other in base64. Each has a partition of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Values {
    /// Random letters and digits.
    Text,
    /// Random bytes.
    Binary,
}

impl Values {
    const fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Binary => "binary",
        }
    }

    fn key(self, number: u64) -> String {
        format!("{}/{number:08}", self.name())
    }

    fn value(self, bytes: usize) -> Bytes {
        let mut value = vec![0; bytes];
        match self {
            Self::Text => value.fill_with(|| rand::rng().sample(Alphanumeric)),
            Self::Binary => rand::rng().fill_bytes(&mut value),
        }
        value.into()
    }
}

/// Writes keys through the client library, in batches: one by one 10 million would take long.
fn fill(node: SocketAddr, values: Values, keys: u64, value_bytes: usize) -> Result<(), Failure> {
    let status: serde_json::Value = serde_json::from_slice(&probe::get(node, "/v1/status", Duration::from_secs(5))?.1)?;
    let seeds = vec![status["node"]["peer"].as_str().ok_or("a node does not tell its address")?.to_owned()];
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (cluster_name, timeout) = (cluster::NAME.to_owned(), Duration::from_secs(60));
        let client = Client::connect(ClientConfig { cluster_name, seeds, timeout, ..ClientConfig::default() }).await?;
        let write = async |first: u64| -> Result<(), Failure> {
            interrupt::check()?;
            let put = |number| {
                Ok(Write::Put { key: Key::new(values.key(number))?, value: values.value(value_bytes), ttl_ms: None })
            };
            let writes = (first..keys.min(first + BATCH)).map(put).collect::<Result<Vec<_>, Failure>>()?;
            if client.batch(Vec::new(), writes.clone(), WriteOptions::default()).await.is_err() {
                // A split has parted its keys.
                for write in writes {
                    client.batch(Vec::new(), vec![write], WriteOptions::default()).await?;
                }
            }
            Ok(())
        };
        futures::stream::iter((0..keys).step_by(BATCH as usize)).map(&write).buffer_unordered(32).try_collect().await
    })
}
