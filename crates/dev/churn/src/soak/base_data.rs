//! Reads and overwrites a fixed set of keys, which keeps the caches, the log and the compactions busy.

use super::context::{Context, every};
use crate::client::Shared;
use crate::txn::retry;
use scatter_e2e::cluster::put_with_retries;
use scatter_sim::random::Random;
use scatter_testbed::http::{Connection, Request};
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
const LOADERS: usize = 16;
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

impl<'a> BaseData<'a> {
    /// Writes `mib` MiB of values.
    ///
    /// # Panics
    /// If the cluster stays unavailable.
    pub(super) fn load(context: &'a Context<'a>, mib: usize, mut random: Random) -> Self {
        let text: Vec<u8> = (0..MAX_OFFSET + LARGE_VALUE_BYTES).map(|_| b'a' + random.below(26) as u8).collect();
        let offsets = Vec::from_iter((0..mib * KEYS_PER_MIB).map(|key| (key, random.index(MAX_OFFSET))));
        let write = |&(key, offset): &(usize, usize)| {
            let reply = put_with_retries(context.gateway(), &format!("{PREFIX}{key}"), value(&text, key, offset));
            // An earlier attempt may still take effect.
            Key { version: reply.version(), offset, pending: Some(offset) }
        };
        let keys = std::thread::scope(|scope| {
            let shares = offsets.chunks(offsets.len().div_ceil(LOADERS));
            let loaders = Vec::from_iter(shares.map(|it| scope.spawn(move || Vec::from_iter(it.iter().map(write)))));
            loaders.into_iter().flat_map(|loader| loader.join().expect("the cluster is available")).collect()
        });
        Self { context, connection: Connection::new(context.gateway()), random, text, keys }
    }

    pub(super) fn keys(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn run(&mut self, shared: &Shared) {
        every(PERIOD, shared, |_| {
            let key = self.random.index(self.keys.len());
            if self.check(key).is_some() {
                self.overwrite(key);
            }
        });
    }

    /// Reads and checks a key. Returns `None` if the read failed.
    fn check(&mut self, key: usize) -> Option<()> {
        let path = format!("/v1/kv/{PREFIX}{key}");
        let reply = self.context.call(&mut self.connection, Request::new("GET", &path), &[200, 404])?;
        let (known, read) = (self.keys[key].version, reply.version());
        match self.keys[key].after_read(read, |offset| reply.body == value(&self.text, key, offset)) {
            Some(state) => self.keys[key] = state,
            None => self.context.violation(format!("{path} is wrong at version {read:?}; the last was {known:?}")),
        }
        self.context.count(CHECKED);
        Some(())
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
        if let Err(key) = (0..self.keys.len()).try_for_each(|key| retry(deadline, || self.check(key).ok_or(key))) {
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
