//! Validates a whole input before the first write, and reports the data that the import will drop.

use super::formats::Entry;
use super::reader::{Action, Reader, shown};
use crate::arguments::ImportFormat;
use crate::error::Failure;
use crate::keys::lines::Put;
use crate::keys::{key_count, progress};
use bytes::Bytes;
use std::collections::HashSet;

/// The memory limit for keys without the stripped prefix, which are kept to detect collisions.
const MAX_UNPREFIXED_BYTES: usize = 32 << 20;
/// The approximate memory overhead of each such key.
const KEY_OVERHEAD_BYTES: usize = 128;
/// The default of the servers' `api.maximum_value_bytes`. etcd's default is higher.
const DEFAULT_MAX_VALUE_BYTES: usize = 1 << 20;

/// The number of keys with some property, and the first of them as an example.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) count: u64,
    first: String,
}

impl Tally {
    pub(super) fn add_if(&mut self, applies: bool, key: &[u8]) {
        if applies && self.count == 0 {
            self.first = shown(key);
        }
        self.count += u64::from(applies);
    }

    pub(super) fn note(&self, action: &str, detail: &str) -> Option<String> {
        let others = if self.count > 1 { ", …" } else { "" };
        (self.count > 0).then(|| format!("{action} {} ({}{others}) {detail}", key_count(self.count), self.first))
    }
}

/// The summary of a valid input.
#[derive(Default)]
pub(super) struct Plan {
    /// The number of puts.
    pub(super) keys: u64,
    pub(super) leased: u64,
    leased_note: Option<String>,
    pub(super) folders: Tally,
    pub(super) leading_slashes: Tally,
    /// The longest common prefix of the keys in `leading_slashes`, before stripping. It is shorter than each key.
    common_prefix: Option<Bytes>,
    large_values: Tally,
    lossy_keys: Tally,
    namespace: Option<String>,
    unprefixed: Tally,
    unprefixed_keys: HashSet<Bytes>,
    unprefixed_bytes: usize,
}

impl Plan {
    /// Reads the whole input. `open` is called a second time if stripped keys could collide with other keys.
    pub(super) fn new<'a>(open: impl Fn() -> Result<Reader<'a>, Failure>) -> Result<Self, Failure> {
        let (mut plan, mut reader, bar) = (Self::default(), open()?, progress("checking", None));
        let (options, mut has_values) = (reader.options, false);
        while let Some((entry, action)) = reader.next()? {
            has_values |= !entry.value.is_empty();
            match action {
                Action::Put(put) => plan.add(&reader, &entry, &put).map_err(|why| reader.error(&why))?,
                Action::SkipLeased => {}
                Action::SkipFolder => plan.folders.add_if(true, &entry.key),
            }
            bar.inc(1);
        }
        (plan.leased, plan.leased_note) = (reader.leased.count, reader.leased_note());
        if reader.format == ImportFormat::Etcd && plan.keys > 0 && !has_values && !options.allow_empty_values {
            return Err(options.input_error(
                "the etcd export has no values; export without --keys-only, or pass --allow-empty-values",
            ));
        }
        if plan.keys > 0 && plan.unprefixed.count == plan.keys {
            let (prefix, first) = (shown(options.prefix()), &plan.unprefixed.first);
            return Err(options.input_error(&format!("no key starts with {prefix}; the first key is {first}")));
        }
        if plan.unprefixed.count > 0 {
            check_collisions(open()?, std::mem::take(&mut plan.unprefixed_keys))?;
        }
        Ok(plan)
    }

    fn add(&mut self, reader: &Reader<'_>, entry: &Entry, put: &Put) -> Result<(), String> {
        if self.keys == 0 {
            self.namespace.clone_from(&entry.namespace);
        } else if self.namespace != entry.namespace {
            return Err("the export mixes namespaces or admin partitions, whose keys could overwrite each other; \
                        import each one separately, with its own key prefix"
                .to_owned());
        }
        self.keys += 1;
        let (key, prefix) = (&entry.key, reader.options.prefix());
        if !key.starts_with(prefix) {
            self.unprefixed.add_if(true, key);
            self.unprefixed_keys.insert(key.clone());
            self.unprefixed_bytes += key.len() + KEY_OVERHEAD_BYTES;
            if self.unprefixed_bytes > MAX_UNPREFIXED_BYTES {
                let prefix = shown(prefix);
                return Err(format!(
                    "too many keys lack the prefix {prefix} to check for collisions; split the export"
                ));
            }
        }
        if reader.format == ImportFormat::Scatter {
            return Ok(());
        }
        self.large_values.add_if(entry.value.len() > DEFAULT_MAX_VALUE_BYTES, key);
        let is_lossy = reader.format == ImportFormat::Consul && String::from_utf8_lossy(key).contains('\u{fffd}');
        self.lossy_keys.add_if(is_lossy, key);
        if put.key.partition().is_empty() {
            self.leading_slashes.add_if(true, put.key.bytes());
            let common = self.common_prefix.get_or_insert_with(|| key.clone());
            common.truncate(common.iter().zip(&key[..key.len() - 1]).take_while(|(a, b)| a == b).count());
        }
        Ok(())
    }

    /// Returns the messages that the user sees before the first write.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        [
            self.leased_note.clone(),
            self.namespace.as_ref().map(|name| format!("dropping the Consul namespace {}", shown(name.as_bytes()))),
            self.folders.note("skipping", "with an empty value and no name after the prefix"),
            self.unprefixed.note("keeping", "without the prefix unchanged"),
            self.lossy_keys.note("found", "with U+FFFD, which Consul exports in place of bytes that are not UTF-8"),
            self.large_values.note("found", "with a value over 1 MiB, the default of api.maximum_value_bytes"),
            self.leading_slashes.note("found", &self.leading_slash_advice()),
        ]
        .into_iter()
        .flatten()
    }

    fn leading_slash_advice(&self) -> String {
        let common = self.common_prefix.as_deref().unwrap_or_default();
        let prefix = common.iter().rposition(|byte| *byte == b'/').map_or(&b"/"[..], |at| &common[..=at]);
        format!(
            "with a leading slash\n  \
             Such keys all fall into one partition, because a key's partition is the part before its first slash.\n  \
             They work and stay sorted, but hashing does not spread them: one group serves them until it splits.\n  \
             To spread them, pass --strip-prefix {}. Applications must then use the shorter keys.",
            shown(prefix)
        )
    }
}

/// Fails if stripping turns a key into one of `unprefixed`. Two stripped keys cannot collide.
fn check_collisions(mut reader: Reader<'_>, unprefixed: HashSet<Bytes>) -> Result<(), Failure> {
    while let Some((entry, action)) = reader.next()? {
        if let (Action::Put(_), Some(stripped)) = (action, entry.key.strip_prefix(reader.options.prefix()))
            && unprefixed.contains(stripped)
        {
            let (from, to) = (shown(&entry.key), shown(stripped));
            return Err(reader.error(&format!("--strip-prefix would make the key {from} collide with the key {to}")));
        }
    }
    Ok(())
}
