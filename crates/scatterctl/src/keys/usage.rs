//! `scatterctl du`: the number and size of keys by prefix.

use super::{Pacer, Pages, invalid_row, printable, progress};
use crate::error::Failure;
use crate::output::Output;
use crate::remote::Remote;
use indicatif::HumanBytes;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

#[derive(clap::Args, Debug)]
pub(crate) struct Du {
    /// Counts only the keys with this prefix
    prefix: Option<OsString>,
    /// The number of slashes after PREFIX by which keys are grouped
    #[arg(long, short, default_value_t = 1)]
    depth: u8,
    /// The number of prefixes to show, the largest first
    #[arg(long, default_value_t = 20)]
    limit: u16,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Usage {
    bytes: u64,
    keys: u64,
}

/// Sums up keys in the order of a scan, in which the keys below any slash are adjacent.
#[derive(Default)]
struct Tally {
    total: Usage,
    /// The prefixes of the latest key. Only these can get more keys.
    open: BTreeMap<Vec<u8>, Usage>,
    /// The largest of the other prefixes.
    largest: BTreeSet<(Reverse<Usage>, Vec<u8>)>,
}

impl Tally {
    fn add(&mut self, key: &[u8], value_bytes: u64, options: &Du) {
        let start = options.prefix.as_ref().map_or(0, |prefix| prefix.len()).min(key.len());
        let slashes = (start..key.len()).filter(|at| key[*at] == b'/').take(options.depth.into());
        let prefix = &key[..slashes.last().map_or(start, |at| at + 1)];
        self.close(|open| !key.starts_with(open), options);
        for usage in [&mut self.total, self.open.entry(prefix.to_vec()).or_default()] {
            *usage = Usage { bytes: usage.bytes + key.len() as u64 + value_bytes, keys: usage.keys + 1 };
        }
    }

    fn close(&mut self, is_complete: impl Fn(&[u8]) -> bool, options: &Du) {
        for (prefix, usage) in self.open.extract_if(.., |prefix, _| is_complete(prefix)) {
            self.largest.insert((Reverse(usage), prefix));
            if self.largest.len() > usize::from(options.limit) {
                self.largest.pop_last();
            }
        }
    }
}

pub(crate) async fn du(remote: &Remote, output: &Output, options: Du) -> Result<(), Failure> {
    let (pacer, bar, mut tally) = (Pacer::new(remote), progress("counting", None), Tally::default());
    let mut pages = Pages::new(&pacer).with("prefix", options.prefix.as_ref()).with("keys_only", Some("true"));
    while let Some(rows) = pages.next(u64::MAX).await? {
        for row in &rows {
            tally.add(&row.key().map_err(invalid_row)?, row.bytes.unwrap_or_default(), &options);
        }
        bar.inc(rows.len() as u64);
    }
    drop(bar);
    tally.close(|_| true, &options);
    let rows = tally.largest.iter().map(|(usage, prefix)| (printable(prefix), usage.0));
    if output.is_json() {
        let rows = rows.map(|(prefix, usage)| json!({ "prefix": prefix, "keys": usage.keys, "bytes": usage.bytes }));
        let Usage { keys, bytes } = tally.total;
        return output.json(&json!({ "prefixes": Value::from_iter(rows), "keys": keys, "bytes": bytes }));
    }
    let rows = rows.chain([("(total)".to_owned(), tally.total)]).map(|(prefix, usage)| {
        let prefix = if prefix.is_empty() { "(no prefix)".to_owned() } else { prefix };
        vec![HumanBytes(usage.bytes).to_string(), usage.keys.to_string(), prefix]
    });
    output.table(&["size", "keys", "prefix"], &Vec::from_iter(rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_prefixes_are_exact_among_many_small_ones() {
        let (options, mut tally) = (Du { prefix: Some("a/".into()), depth: 1, limit: 2 }, Tally::default());
        for number in 10_000..20_000 {
            tally.add(format!("a/{number}").as_bytes(), 3, &options);
            tally.add(format!("a/{number}/x/y").as_bytes(), u64::from(number == 12_345), &options);
            assert!(tally.open.len() + tally.largest.len() <= 4);
        }
        tally.close(|_| true, &options);
        let found = tally.largest.iter().map(|(usage, prefix)| (printable(prefix), usage.0.keys, usage.0.bytes));
        assert_eq!(Vec::from_iter(found), [("a/".to_owned(), 10_000, 100_000), ("a/12345/".to_owned(), 1, 12)]);
        assert_eq!(tally.total, Usage { bytes: 210_001, keys: 20_000 });
    }
}
