//! Reads and overwrites a fixed set of keys, which keeps the caches, the log and the compactions busy.

use super::context::{Context, every};
use crate::client::Shared;
use crate::txn::retry;
use scatter_e2e::wait;
use scatter_sim::random::Random;
use scatter_testbed::http::{Connection, Request};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

pub(super) const CHECKED: &str = "base values checked";
pub(super) const PREFIX: &str = "base-";
/// The values of all other workloads are much smaller than this.
pub(super) const VALUE_BYTES: usize = 16 << 10;
const LARGE_VALUE_BYTES: usize = 256 << 10;
/// One of these keys has a large value.
const KEYS_PER_MIB: usize = 1 + ((1 << 20) - LARGE_VALUE_BYTES) / VALUE_BYTES;
/// Each value is a slice of one random text, and starts before this offset.
const MAX_OFFSET: usize = 1 << 20;
/// The number of connections that write all keys at the start, and read them at the end.
const CONNECTIONS: usize = 64;
const MAX_WRITE_TIME: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_millis(125);

pub(super) struct BaseData<'a> {
    context: &'a Context<'a>,
    connection: Connection,
    random: Random,
    text: Vec<u8>,
    keys: Vec<Key>,
}

/// The last known state of a key.
#[derive(Clone, Copy)]
struct Key {
    version: Option<u64>,
    offset: usize,
    /// The offset of a write of unknown outcome. No other value is written until that write has succeeded.
    pending: Option<usize>,
}

impl Key {
    /// Returns the state after a read, or `None` if no write explains the read.
    fn after_read(self, version: Option<u64>, has_value_at: impl Fn(usize) -> bool) -> Option<Self> {
        if version == self.version {
            return has_value_at(self.offset).then_some(self);
        }
        let offset = self.pending.filter(|offset| version > self.version && has_value_at(*offset))?;
        Some(Self { version, offset, pending: None })
    }
}

fn value(text: &[u8], key: usize, offset: usize) -> &[u8] {
    &text[offset..][..if key.is_multiple_of(KEYS_PER_MIB) { LARGE_VALUE_BYTES } else { VALUE_BYTES }]
}

/// Calls `visit` with each key and its number, in parallel. A connection's share of the keys ends at its first error.
fn for_each_key<E: Send>(
    gateway: SocketAddr,
    keys: &mut [Key],
    visit: impl Fn(&mut Connection, usize, &mut Key) -> Result<(), E> + Sync,
) -> Result<(), E> {
    let (share, visit) = (keys.len().div_ceil(CONNECTIONS), &visit);
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(keys.chunks_mut(share).enumerate().map(|(index, keys)| {
            scope.spawn(move || {
                let mut connection = Connection::new(gateway);
                (index * share..).zip(keys).try_for_each(|(number, key)| visit(&mut connection, number, key))
            })
        }));
        threads.into_iter().try_for_each(|thread| thread.join().expect("the thread does not panic"))
    })
}

/// Reads and checks a key. Returns `None` if the read failed.
fn check(context: &Context<'_>, connection: &mut Connection, text: &[u8], number: usize, key: &mut Key) -> Option<()> {
    let path = format!("/v1/kv/{PREFIX}{number}");
    let reply = context.call(connection, Request::new("GET", &path), &[200, 404])?;
    let (known, read) = (key.version, reply.version());
    match key.after_read(read, |offset| reply.body == value(text, number, offset)) {
        Some(state) => *key = state,
        None => context.violation(format!("{path} is wrong at version {read:?}; the last was {known:?}")),
    }
    context.count(CHECKED);
    Some(())
}

impl<'a> BaseData<'a> {
    /// Writes `mib` MiB of values.
    ///
    /// # Panics
    /// If the cluster stays unavailable.
    pub(super) fn load(context: &'a Context<'a>, mib: usize, mut random: Random) -> Self {
        let text: Vec<u8> = (0..MAX_OFFSET + LARGE_VALUE_BYTES).map(|_| b'a' + random.below(26) as u8).collect();
        let offsets = (0..mib * KEYS_PER_MIB).map(|_| random.index(MAX_OFFSET));
        // A write stays pending after it has succeeded, because an earlier attempt may still take effect.
        let mut keys = Vec::from_iter(offsets.map(|offset| Key { version: None, offset, pending: Some(offset) }));
        let written = for_each_key(context.gateway(), &mut keys, |connection, number, key| {
            let (path, value) = (format!("/v1/kv/{PREFIX}{number}"), value(&text, number, key.offset));
            let put = || context.call(connection, Request::new("PUT", &path).with_body(value), &[200, 201]);
            wait::within(MAX_WRITE_TIME, put).map(|reply| key.version = reply.version()).ok_or(path)
        });
        written.expect("the cluster is available");
        Self { context, connection: Connection::new(context.gateway()), random, text, keys }
    }

    pub(super) fn keys(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn run(&mut self, shared: &Shared) {
        every(PERIOD, shared, |_| {
            let key = self.random.index(self.keys.len());
            if check(self.context, &mut self.connection, &self.text, key, &mut self.keys[key]).is_some() {
                self.overwrite(key);
            }
        });
    }

    fn overwrite(&mut self, key: usize) {
        let (path, state) = (format!("/v1/kv/{PREFIX}{key}"), &mut self.keys[key]);
        let offset = *state.pending.get_or_insert(self.random.index(MAX_OFFSET));
        // The condition keeps a delayed write from replacing a later value.
        let condition = format!("If-Match: \"{}\"", state.version.unwrap_or_default());
        let headers = [condition.as_str()];
        let request = Request::new("PUT", &path).with_headers(&headers).with_body(value(&self.text, key, offset));
        let reply = self.context.call(&mut self.connection, request, &[200, 412]);
        if let Some(reply) = reply.filter(|reply| reply.status == 200) {
            *state = Key { version: reply.version(), offset, pending: None };
        }
    }

    /// Checks every key once more.
    pub(super) fn finish(mut self, patience: Duration) {
        let deadline = Instant::now() + patience;
        let checked = for_each_key(self.context.gateway(), &mut self.keys, |connection, number, key| {
            retry(deadline, || check(self.context, connection, &self.text, number, key).ok_or(number))
        });
        if let Err(key) = checked {
            self.context.violation(format!("{PREFIX}{key} is unreadable"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_value_or_a_pending_value_may_be_read() {
        for (pending, version, offset, is_right) in [
            (None, Some(5), 1, true),
            (Some(2), Some(5), 1, true),
            (Some(2), Some(6), 2, true),
            (Some(2), Some(5), 2, false),
            (Some(2), Some(4), 2, false),
            (Some(2), Some(6), 1, false),
            (Some(2), None, 2, false),
            (None, Some(6), 1, false),
        ] {
            let after = Key { version: Some(5), offset: 1, pending }.after_read(version, |at| at == offset);
            assert_eq!(after.map(|key| (key.version, key.offset)), is_right.then_some((version, offset)));
        }
    }
}
