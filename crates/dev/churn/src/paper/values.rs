//! Fills the store with incompressible values, and reads them back.

use crate::txn::retry;
use scatter_e2e::cluster::put_with_retries;
use scatter_e2e::http;
use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 256 << 10;
const WRITERS: usize = 4;

/// A copy of all acknowledged values. The kernel generates them, because this program is not optimised.
#[derive(Default)]
pub(super) struct Values {
    bytes: Vec<u8>,
}

impl Values {
    /// Writes further values until there are `mib` MiB.
    ///
    /// # Panics
    /// If the cluster stays unavailable.
    pub(super) fn grow(&mut self, gateway: SocketAddr, mib: usize) {
        let (written, missing) = (self.bytes.len() / VALUE_BYTES, (mib << 20) - self.bytes.len());
        self.bytes.reserve_exact(missing);
        let read = |source: File| source.take(missing as u64).read_to_end(&mut self.bytes);
        File::open("/dev/urandom").and_then(read).expect("random bytes");
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                let share = self.bytes.chunks(VALUE_BYTES).enumerate().skip(written + writer).step_by(WRITERS);
                scope.spawn(move || {
                    for (number, value) in share {
                        put_with_retries(gateway, &key(number), value);
                    }
                });
            }
        });
    }

    /// Reads and compares every value. Fails at the first one that is wrong, missing, or unreadable for `patience`.
    pub(super) fn verify(&self, gateway: SocketAddr, patience: Duration) -> Result<(), String> {
        for (number, value) in self.bytes.chunks(VALUE_BYTES).enumerate() {
            let (path, mut is_equal) = (format!("/v1/kv/{}", key(number)), false);
            retry(Instant::now() + patience, || match http::get(gateway, &path) {
                Ok(reply) if matches!(reply.status, 200 | 404) => {
                    is_equal = reply.body == value;
                    Ok(())
                }
                other => Err(format!("{path} is unreadable: {:?}", other.map(|reply| reply.text()))),
            })?;
            if !is_equal {
                return Err(format!("{path} is wrong or missing"));
            }
        }
        Ok(())
    }
}

fn key(number: usize) -> String {
    format!("data-{number}")
}
