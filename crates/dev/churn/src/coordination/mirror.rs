//! Builds a copy of the watched keys from one watcher's events, and checks the events.

use super::results::WatchResults;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Instant;

/// A put, as its writer or a watcher has observed it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Put {
    pub value: String,
    /// True if the key was absent before. A delete's reply has no version, so this field reveals a missing delete.
    pub created: bool,
}

#[derive(Default)]
struct KeyState {
    version: u64,
    value: Option<String>,
    /// Puts by version that have an event, but no acknowledgement yet.
    received: BTreeMap<u64, Put>,
    /// Puts by version that have an acknowledgement, but no event yet.
    acknowledged: BTreeMap<u64, Put>,
}

#[derive(Default)]
pub(super) struct Mirror {
    pub prefix: &'static str,
    /// If set, the watch covers this segment, and the mirror skips the keys without its prefix.
    pub segment: Option<String>,
    pub cursor: Option<String>,
    pub results: WatchResults,
    /// The time of the first `live` after the last `reset`. Each put that is sent later must have its own event.
    live_since: Option<Instant>,
    keys: BTreeMap<String, KeyState>,
}

impl Mirror {
    pub(super) fn new(prefix: &'static str) -> Self {
        Self { prefix, ..Self::default() }
    }

    pub(super) fn of_segment(prefix: &'static str, segment: String) -> Self {
        Self { segment: Some(segment), ..Self::new(prefix) }
    }

    /// Applies a line of `scatterctl watch -o json`.
    pub(super) fn apply(&mut self, event: &Value, now: Instant) {
        match event["event"].as_str() {
            Some("reset") => {
                self.results.resets += u64::from(self.cursor.is_some());
                self.live_since = None;
                self.keys.clear();
            }
            Some("changes") => event["changes"].as_array().into_iter().flatten().for_each(|row| self.change(row)),
            Some("live") => self.live_since = self.live_since.or(Some(now)),
            Some("progress") => {}
            _ => self.violation(&format!("unexpected event {event}")),
        }
        self.cursor = event["cursor"].as_str().map(str::to_owned);
    }

    fn change(&mut self, row: &Value) {
        if self.segment.is_some() && key_and_version(row).is_some_and(|(key, _)| !key.starts_with(self.prefix)) {
            return;
        }
        self.results.changes += 1;
        let Some((key, version)) = key_and_version(row).filter(|(key, _)| key.starts_with(self.prefix)) else {
            return self.violation(&format!("unexpected change {row}"));
        };
        let state = self.keys.entry(key.to_owned()).or_default();
        let (previous, created) = (state.version, state.value.is_none());
        if version <= previous {
            return self.violation(&format!("{row} is a duplicate or out of order: it follows version {previous}"));
        }
        (state.version, state.value) = (version, row["value"].as_str().map(str::to_owned));
        state.received.extend(state.value.clone().map(|value| (version, Put { value, created })));
        self.match_puts(key);
    }

    /// Records an acknowledged put. The calls for one key must be in the order of their versions.
    pub(super) fn acknowledge(&mut self, key: &str, version: u64, put: &Put, sent: Instant) {
        if key.starts_with(self.prefix) && self.live_since.is_some_and(|live| live <= sent) {
            self.keys.entry(key.to_owned()).or_default().acknowledged.insert(version, put.clone());
            self.match_puts(key);
        }
    }

    /// Checks and discards the acknowledged puts that the key's events have reached.
    fn match_puts(&mut self, key: &str) {
        while let Some(state) = self.keys.get_mut(key)
            && let Some(first) = state.acknowledged.first_entry().filter(|first| *first.key() <= state.version)
        {
            let (version, put) = first.remove_entry();
            state.received = state.received.split_off(&version);
            match state.received.remove(&version) {
                Some(received) if received == put => self.results.matched += 1,
                Some(other) => {
                    self.violation(&format!("{key} at {version} is {put:?}, but the events imply {other:?}"))
                }
                None => self.violation(&format!("the acknowledged put of {key} at {version} is missing")),
            }
        }
    }

    /// Checks that the mirror equals its part of a scan, and that every acknowledged put has arrived.
    pub(super) fn compare(&self, scan: &[Value]) -> Result<(), String> {
        self.live_since.ok_or("the watch is not live")?;
        if let Some((key, state)) = self.keys.iter().find(|(_, state)| !state.acknowledged.is_empty()) {
            return Err(format!("acknowledged puts of {key} are missing: {:?}", state.acknowledged.keys()));
        }
        let scanned = scan.iter().filter_map(|row| Some((key_and_version(row)?, row["value"].as_str()?)));
        let scanned: BTreeMap<_, _> = scanned.filter(|((key, _), _)| key.starts_with(self.prefix)).collect();
        let mirrored =
            self.keys.iter().filter_map(|(key, state)| Some(((&**key, state.version), state.value.as_deref()?)));
        let mirrored: BTreeMap<_, _> = mirrored.collect();
        if mirrored == scanned { Ok(()) } else { Err(format!("the mirror {mirrored:?} differs from {scanned:?}")) }
    }

    pub(super) fn violation(&mut self, detail: &str) {
        self.results.violations.add(format!("watch of {}: {detail}", self.prefix));
    }
}

fn key_and_version(row: &Value) -> Option<(&str, u64)> {
    row["key"].as_str().zip(row["version"].as_u64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Checks events against this history of one key: puts at versions 1 and 2, a delete at 3, puts at 4 and 5, and a
    /// delete at 6. Returns the violations.
    fn check(events: &str, acknowledges_first: bool) -> String {
        let (mut mirror, sent) = (Mirror::new("k"), Instant::now());
        let acknowledge = |mirror: &mut Mirror| {
            for (version, created) in [(1, true), (2, false), (4, true), (5, false)] {
                mirror.acknowledge("k", version, &Put { value: "v".into(), created }, sent);
            }
        };
        mirror.apply(&json!({ "event": "live" }), sent);
        if acknowledges_first {
            acknowledge(&mut mirror);
        }
        for word in events.split(' ') {
            let (name, row) = match (word, word.parse::<u64>()) {
                (_, Ok(version @ (3 | 6))) => {
                    ("changes", json!({ "key": "k", "version": version, "deleted": "request" }))
                }
                (_, Ok(version)) => ("changes", json!({ "key": "k", "version": version, "value": "v" })),
                ("wrong", _) => ("changes", json!({ "key": "k", "version": 2, "value": "w" })),
                ("foreign", _) => ("changes", json!({ "key": "x", "version": 2, "value": "v" })),
                _ => (word, Value::Null),
            };
            mirror.apply(&json!({ "event": name, "changes": [row] }), sent + std::time::Duration::from_secs(1));
        }
        if !acknowledges_first {
            acknowledge(&mut mirror);
        }
        mirror.compare(&[]).err().into_iter().chain(mirror.results.violations.details).collect()
    }

    #[test]
    fn only_complete_and_ordered_events_pass() {
        for (events, expected) in [
            ("1 2 progress 3 live 4 5 6", ""),
            ("1 reset 5 live 6", ""),
            ("1 2 reset live", ""),
            ("1 2 2 3 4 5 6", "duplicate"),
            ("1 3 2 4 5 6", "out of order"),
            ("1 live 3 4 5 6", "at 2 is missing"),
            ("1 2 3", "are missing"),
            ("1 2 4 5 6", "the events imply"),
            ("1 wrong 3 4 5 6", "the events imply"),
            ("1 2 foreign 3 4 5 6", "unexpected change"),
            ("1 2 3 4 5", "differs"),
            ("1 reset", "not live"),
        ] {
            for found in [check(events, true), check(events, false)] {
                assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{events}: {found}");
            }
        }
    }
}
