//! Checks that no acknowledged write is lost while groups move.
//!
//! The load generator writes random values, so only their size can be checked. A separate slow writer therefore adds
//! known values.

use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::StreamExt as _;
use scatter_client::{Key, ReadOptions};

use super::fleet::{REQUEST_TIMEOUT, VALUE_BYTES};
use super::results::ReadBack;
use crate::error::BoxError;
use crate::workload::key_text;
use crate::{client_load, interrupt, probe};

const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const READS_IN_FLIGHT: usize = 256;

/// Writes new keys through a gateway. Each value equals its key.
pub(super) struct Writer {
    stop: Sender<()>,
    /// The writing thread, which returns the acknowledged keys and the number of failed writes.
    thread: JoinHandle<(Vec<String>, u64)>,
}

impl Writer {
    pub(super) fn start(gateway: SocketAddr) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let (mut acknowledged, mut failed) = (Vec::new(), 0);
            while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let key = format!("known-{}", acknowledged.len() as u64 + failed);
                match probe::put(gateway, &format!("/v1/kv/{key}"), &key, REQUEST_TIMEOUT) {
                    Ok((200 | 201, _)) => acknowledged.push(key),
                    Ok(_) | Err(_) => failed += 1,
                }
            }
            (acknowledged, failed)
        });
        Self { stop, thread }
    }

    /// Stops writing, then reads back this writer's keys and the load generator's first `keys` keys. Returns the result
    /// and the number of failed writes.
    pub(super) fn verify(self, seeds: &[SocketAddr], keys: u64) -> Result<(ReadBack, u64), BoxError> {
        drop(self.stop);
        let (known, failed) = self.thread.join().map_err(|_| "the writer of known values panicked")?;
        let all = known.into_iter().map(|key| (key, true)).chain((0..keys).map(|key| (key_text(key), false)));
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let client = client_load::connect(seeds, REQUEST_TIMEOUT).await?;
            let is_right = async |(name, known): (String, bool)| -> Result<bool, BoxError> {
                interrupt::check()?;
                let reply = client.get(&Key::new(name.clone())?, ReadOptions::default()).await;
                let value = reply.ok().and_then(|reply| reply.found).map(|found| found.value);
                Ok(value.is_some_and(|value| if known { value == name } else { value.len() == VALUE_BYTES }))
            };
            let mut checks = futures::stream::iter(all).map(&is_right).buffer_unordered(READS_IN_FLIGHT);
            let mut result = ReadBack { keys: 0, wrong: 0 };
            while let Some(right) = checks.next().await {
                result.keys += 1;
                result.wrong += usize::from(!right?);
            }
            Ok((result, failed))
        })
    }
}
