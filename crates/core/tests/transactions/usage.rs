//! The tallies of prefixes, and the census of partitions.

use crate::transactions::coordination::sessions::{end, try_create};
use crate::transactions::expiry::{advance, expire};
use crate::transactions::fixtures::{add, extended, put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use bytes::Bytes;
use proptest::prelude::*;
use scatter_core::Input;
use scatter_core::attributes::{Lifetime, OnEnd};
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation};
use scatter_core::effects::ApplierTask;
use scatter_core::entry::EntryKind;
use scatter_core::group::{Census, SLICE_BYTES, UsageClass};
use scatter_core::ring::{Key, KeyRange, Position};
use scatter_core::serving::{MAX_REPORT_TALLIES, PrefixCount, UsageMeter, UsageRefusal};
use scatter_core::session::SessionId;
use scatter_core::store::map::{Fault, MapView};
use scatter_core::store::{Read, Store, StoreError, Visit};
use scatter_core::txn::{Action, Routes, Transaction};
use scatter_core::types::{GroupId, Version};
use scatter_core::usage::{GroupUsage, PartitionQuery, PartitionUsage, Prefix, Purpose, Totals, UsageQuery, sum, top};
use std::cell::Cell;
use std::time::Duration;

const PREFIXES: [&str; 3] = ["a/", "a/x/", "b/"];
const KEYS: [&str; 12] = ["a", "a/", "a/1", "a/x", "a/x/1", "a/x/2", "a/x/3/4", "a/x0", "a/z", "b/1", "b/2", "c/1"];

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

/// A node with its measurements. Counts advance only when a test says so.
struct Node {
    ring: Ring,
    meter: UsageMeter,
    counts: Vec<PrefixCount<MapView>>,
}

impl Node {
    fn new() -> Self {
        let ring = Ring::new(&[]);
        Self { ring, meter: UsageMeter::default(), counts: Vec::new() }
    }

    /// Returns a node on which every key has a value of its own length, and `a/` is counted for a quota.
    fn filled() -> Self {
        let mut node = Self::new();
        KEYS.iter().for_each(|name| node.write(&[name], put(*name)));
        node.ask("a/", Purpose::Quota);
        node.finish_counts();
        node
    }

    fn write(&mut self, names: &[&str], action: Action) {
        let then = names.iter().map(|name| (key(name), action.clone())).collect();
        // An add fails if the value is not a number, and so does a put for an ended session.
        let _ = self.ring.run(Transaction { then, ..Transaction::default() });
    }

    fn ask_group(&mut self, group: GroupId, prefix: &str, purpose: Purpose) -> Result<GroupUsage, UsageRefusal> {
        let (prefix, at) = (Prefix::new(prefix.as_bytes()).unwrap(), self.ring.state(group).range.start.clone());
        let query = UsageQuery { prefix, at, purpose };
        let usage = self.meter.measure(&mut self.ring.applier, group, &query, self.ring.now);
        self.counts.extend(std::iter::from_fn(|| self.meter.next_count(&mut self.ring.applier)));
        usage
    }

    fn ask(&mut self, prefix: &str, purpose: Purpose) -> Vec<GroupUsage> {
        let (span, mut groups) = (Prefix::new(prefix.as_bytes()).unwrap().span(), self.ring.groups());
        groups.retain(|group| self.ring.state(*group).range.overlaps(&span));
        groups.into_iter().map(|group| self.ask_group(group, prefix, purpose).unwrap()).collect()
    }

    /// Lets the oldest count read one record.
    fn count_one(&mut self) {
        if !self.counts.is_empty() {
            let mut count = self.counts.remove(0);
            count.advance(1);
            if let Some(count) = self.meter.on_slice(&mut self.ring.applier, count).unwrap() {
                self.counts.insert(0, count);
            }
        }
        self.counts.extend(std::iter::from_fn(|| self.meter.next_count(&mut self.ring.applier)));
    }

    fn finish_counts(&mut self) {
        while !self.counts.is_empty() {
            self.count_one();
        }
    }

    /// Does what a leader does for a group whose counters are estimates.
    fn recount(&mut self) {
        for group in self.ring.groups() {
            let mut recount = self.ring.machine(group).start_recount();
            let correction = std::iter::repeat_with(|| recount.advance(100, usize::MAX).unwrap()).flatten().next();
            self.ring.append(group, EntryKind::Correct, &correction.unwrap());
        }
    }

    /// Reads each key that has the prefix and lies in `range`.
    fn read(&self, prefix: &str, range: &KeyRange) -> Totals {
        let keys = KEYS.iter().filter(|name| name.starts_with(prefix)).map(|name| key(name));
        keys.filter(|key| range.contains(&key.position())).fold(Totals::default(), |totals, key| {
            let group = self.ring.owner(&key).unwrap();
            let (Some(found), attributes) = self.ring.applier.read_with_attributes(group, &key).unwrap() else {
                return totals;
            };
            let bytes = key.bytes().len() + found.value.len() + attributes.meta().len();
            totals.plus(Totals { keys: 1, bytes: bytes as u64 })
        })
    }

    fn total(&self, prefix: &str) -> Totals {
        self.read(prefix, &KeyRange::whole())
    }

    /// Replaces a group's state machine by one that is installed from a snapshot.
    fn reinstall(&mut self, group: GroupId) {
        let (replica, now) = (self.ring.machine(group).name(), self.ring.now);
        let (mut source, mut cursor) = (self.ring.machine(group).snapshot(), None);
        self.ring.applier.execute(&ApplierTask::Destroy { replica }, now).unwrap();
        while self.ring.applier.machine(group).is_none() {
            let chunk = source.chunk(cursor.as_ref(), 64).unwrap().unwrap().into_bytes();
            let task = ApplierTask::StoreSnapshot { replica, snapshot: 1, from: replica, chunk };
            for input in self.ring.applier.execute(&task, now).unwrap().inputs {
                if let Input::SnapshotStored { cursor: next, .. } = input {
                    cursor = next;
                }
            }
            assert!(self.ring.applier.copies().all(|(of, (copied, total))| of == group && copied <= total));
        }
    }

    fn census(&self, starts_with: &'static str, limit: u32) -> (Vec<PartitionUsage>, usize) {
        let query = PartitionQuery { at: Position::first(), starts_with: starts_with.into(), limit };
        let (mut listed, mut slices) = (Vec::new(), 0);
        for group in self.ring.groups() {
            let now = self.ring.state(group).log_time;
            let mut census = Census::start(self.ring.store.view(), group, &query, now, 0.0).unwrap().unwrap();
            let results = std::iter::repeat_with(|| census.advance(SLICE_BYTES).unwrap());
            listed.extend(results.inspect(|_| slices += 1).flatten().next().unwrap());
        }
        (top(listed, limit), slices)
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<&'static str>, u8, usize),
    Expire,
    EndSession,
    Split(&'static str),
    Merge(&'static str),
    /// Moves the keys from this one to the end of its group's range, or only seals them for a while.
    Repartition(&'static str, bool),
    Reinstall(&'static str),
    Recount,
    Ask(&'static str, Purpose),
    Count(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let name = || prop::sample::select(&KEYS[..]);
    let names = prop::sample::subsequence(&KEYS[..], 1..4);
    let purpose = prop::sample::select(&[Purpose::Report, Purpose::Quota][..]);
    prop_oneof![
        8 => (names, 0..7u8, 0..20usize).prop_map(|(names, kind, length)| Step::Write(names, kind, length)),
        1 => Just(Step::Expire),
        1 => Just(Step::EndSession),
        2 => name().prop_map(Step::Split),
        1 => name().prop_map(Step::Merge),
        1 => (name(), any::<bool>()).prop_map(|(name, commits)| Step::Repartition(name, commits)),
        1 => name().prop_map(Step::Reinstall),
        1 => Just(Step::Recount),
        8 => (prop::sample::select(&PREFIXES[..]), purpose).prop_map(|(prefix, purpose)| Step::Ask(prefix, purpose)),
        4 => (1..12usize).prop_map(Step::Count),
    ]
}

fn action(kind: u8, length: usize, session: SessionId) -> Action {
    let (value, bound) = ("1".repeat(length), |on_end| Lifetime::Bound { session, permit: Version(0), on_end });
    match kind {
        0 => Action::Delete,
        1 => add(999),
        2 => Action::Put { value: value.into(), ttl_ms: Some(1) },
        3 => extended(value, "meta", bound(OnEnd::Delete)),
        4 => extended(value, "", bound(OnEnd::Expire { ttl_ms: 1 })),
        _ => put(value),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn exact_shares_equal_the_stored_keys(steps in prop::collection::vec(step(), 1..60)) {
        let mut node = Node::new();
        let mut session = try_create(&mut node.ring, 0, "").unwrap();
        for (nonce, step) in (1..).zip(steps) {
            let owner = |name| node.ring.owner(&key(name)).unwrap();
            let is_inside = |name| node.ring.state(owner(name)).range.start != key(name).position();
            match step {
                Step::Write(names, kind, length) => node.write(&names, action(kind, length, session)),
                Step::Expire => {
                    advance(&mut node.ring, 1_000);
                    expire(&mut node.ring);
                }
                Step::EndSession => {
                    end(&mut node.ring, session);
                    session = try_create(&mut node.ring, nonce, "").unwrap();
                }
                Step::Split(name) if is_inside(name) => node.ring.split(&key(name)),
                Step::Merge(name) => {
                    let source = owner(name);
                    node.ring.merge(source);
                }
                Step::Repartition(name, commits) if is_inside(name) && node.ring.groups().len() > 1 => {
                    let (source, ring) = (owner(name), &mut node.ring);
                    let moving = KeyRange { start: key(name).position(), end: ring.state(source).range.end.clone() };
                    let target = ring.groups().into_iter().find(|group| ring.state(*group).range.start == moving.end);
                    ring.seal(source, target.unwrap(), moving);
                    node.count_one();
                    node.ring.end_transfer(source, commits);
                }
                Step::Split(_) | Step::Repartition(..) => {}
                Step::Reinstall(name) => {
                    let group = owner(name);
                    node.reinstall(group);
                }
                Step::Recount => node.recount(),
                Step::Ask(prefix, purpose) => {
                    for GroupUsage { range, exact, .. } in node.ask(prefix, purpose) {
                        prop_assert!(exact.is_none_or(|exact| exact == node.read(prefix, &range)));
                    }
                }
                Step::Count(records) => (0..records).for_each(|_| node.count_one()),
            }
        }
        node.recount();
        for prefix in PREFIXES {
            node.ask(prefix, Purpose::Quota);
            node.finish_counts();
            prop_assert_eq!(sum(&node.ask(prefix, Purpose::Report)), (node.total(prefix), true));
        }
        let entry = |it: PartitionUsage| (it.partition, Totals { keys: it.keys, bytes: it.bytes });
        let mut listed: Vec<_> = node.census("", 3).0.into_iter().map(entry).collect();
        listed.sort_by_key(|(name, _)| name.clone());
        let expected = ["a", "b", "c"].map(|name| (name.into(), node.total(&format!("{name}/"))));
        prop_assert_eq!(listed, Vec::from_iter(expected.into_iter().filter(|(_, totals)| totals.keys > 0)));
    }
}

#[test]
fn count_includes_the_writes_after_its_view() {
    let mut node = Node::filled();
    assert!(!node.ask("b/", Purpose::Report)[0].is_known());
    node.write(&["b/1"], Action::Delete);
    node.finish_counts();
    node.write(&["b/2"], put("longer"));
    assert_eq!(sum(&node.ask("b/", Purpose::Report)), (Totals { keys: 1, bytes: 9 }, true));
    assert!(node.counts.is_empty(), "a prefix is counted once");
}

#[test]
fn sum_stays_correct_through_splits_and_their_counts() {
    let mut node = Node::filled();
    for (at, value) in [("a/1", "first"), ("a/x/2", "second")] {
        node.ring.split(&key(at));
        node.write(&["a/", "a/z"], put(value));
        assert_eq!(sum(&node.ask("a/", Purpose::Quota)), (node.total("a/"), false));
    }
    while !node.counts.is_empty() {
        node.count_one();
        assert_eq!(sum(&node.ask("a/", Purpose::Quota)), (node.total("a/"), false));
    }
    node.recount();
    assert_eq!(sum(&node.ask("a/", Purpose::Quota)), (node.total("a/"), true));
}

#[test]
fn split_beside_a_prefix_needs_no_count() {
    for at in ["a", "b/1"] {
        let mut node = Node::filled();
        node.ring.split(&key(at));
        assert_eq!(sum(&node.ask("a/", Purpose::Quota)), (node.total("a/"), true));
    }
}

#[test]
fn transfer_refuses_and_then_recounts_its_prefixes() {
    let mut node = Node::filled();
    node.ring.split(&key("a/x"));
    node.ask("a/", Purpose::Quota);
    node.finish_counts();
    node.ring.seal(FIRST, SECOND, node.ring.state(FIRST).range.clone());
    assert_eq!(node.ask_group(FIRST, "a/", Purpose::Quota), Err(UsageRefusal::NotServed));
    node.ring.end_transfer(FIRST, true);
    node.ask("a/", Purpose::Quota);
    node.finish_counts();
    assert_eq!(sum(&node.ask("a/", Purpose::Quota)), (node.total("a/"), true));
}

#[test]
fn failed_batch_leaves_no_trace_in_a_tally() {
    let mut node = Node::filled();
    let operation = Operation::Delete { key: key("a/1"), condition: Condition::Always };
    let body = vec![Command { lane: None, idempotency: None, operation }.to_bytes()].to_bytes();
    node.ring.store.set_fault(Fault::Writes(StoreError::NoSpace));
    assert_eq!(node.ring.try_append(FIRST, EntryKind::Commands, 0, body), Err(StoreError::NoSpace));
    node.ask("a/", Purpose::Quota);
    node.finish_counts();
    assert_eq!(sum(&node.ask("a/", Purpose::Quota)), (node.total("a/"), true), "counting needs no disk space");
}

#[test]
fn reports_neither_evict_nor_delay_quotas() {
    let mut node = Node::filled();
    node.ask("a/x/", Purpose::Report);
    node.finish_counts();
    for number in 0..MAX_REPORT_TALLIES {
        node.ring.now = node.ring.now.after(Duration::from_millis(1));
        node.ask(&format!("other/{number}/"), Purpose::Report);
    }
    assert!(!node.ask("a/x/", Purpose::Report)[0].is_known(), "the oldest report is evicted");
    assert!(node.ask("a/", Purpose::Quota)[0].is_known());
    node.ask("b/", Purpose::Quota);
    let classes: Vec<_> = node.counts.iter().map(PrefixCount::class).collect();
    assert_eq!(classes, [[UsageClass::Report; 4].as_slice(), &[UsageClass::Quota]].concat());
}

#[test]
fn idle_quotas_make_room_at_the_limit() {
    let mut node = Node::filled();
    let mut names = (0..).map(|number| format!("other/{number}/"));
    let refusal = names.find_map(|name| node.ask_group(FIRST, &name, Purpose::Quota).err());
    assert_eq!(refusal, Some(UsageRefusal::Full));
    let mut ask_after = |seconds, prefix| {
        node.ring.now = node.ring.now.after(Duration::from_secs(seconds));
        node.ask_group(FIRST, prefix, Purpose::Quota).map(|usage| usage.is_known())
    };
    assert_eq!((ask_after(45, "a/"), ask_after(0, "b/")), (Ok(true), Err(UsageRefusal::Full)));
    assert_eq!((ask_after(45, "b/"), ask_after(0, "a/")), (Ok(false), Ok(true)));
}

#[test]
fn standbys_are_renewed_and_unused_tallies_end() {
    assert_eq!(Node::new().meter.deadline(), None);
    let mut node = Node::filled();
    let mut ask_after = |seconds, purpose| {
        node.ring.now = node.ring.now.after(Duration::from_secs(seconds));
        node.meter.tick(&mut node.ring.applier, node.ring.now);
        let has_timer = node.meter.deadline().is_some();
        let usage = node.ask("a/", purpose).remove(0);
        (has_timer, usage.is_known(), usage.needs_standby)
    };
    assert_eq!(ask_after(1, Purpose::Quota), (true, true, false));
    assert_eq!(ask_after(30, Purpose::Quota), (true, true, true));
    assert_eq!(ask_after(1_000, Purpose::Standby), (true, true, false));
    assert_eq!(ask_after(1_000, Purpose::Report), (true, true, false));
    assert_eq!(ask_after(1_000, Purpose::Report), (false, false, false));
}

#[test]
fn census_ranks_by_size_and_by_growth() {
    let mut node = Node::new();
    (0..50).for_each(|number| node.write(&[&format!("old-{number}/key")], put(vec![0; 10_000 + 100 * number])));
    advance(&mut node.ring, 3_600_000);
    node.write(&["new/1", "new/2"], put(vec![0; 2_995]));
    let names = |(listed, _): (Vec<PartitionUsage>, _)| Vec::from_iter(listed.into_iter().map(|it| it.partition));
    assert_eq!(names(node.census("", 2)), ["old-49", "old-48", "new"]);
    assert_eq!(names(node.census("old-1", 1)), ["old-19"]);
    let new = PartitionUsage { partition: "new".into(), keys: 2, bytes: 6_000, bytes_per_second: 20 };
    assert_eq!(node.census("new", 1).0, [new]);
}

#[test]
fn census_takes_a_dominant_partition_from_the_counters() {
    let mut node = Node::filled();
    (10..50).for_each(|number| node.write(&[&format!("big/{number}")], put(vec![0; (1 << 20) - 6])));
    let check = |node: &Node, max_slices| {
        let (listed, slices) = node.census("", 2);
        let sizes: Vec<_> = listed.iter().map(|it| (&it.partition[..], it.keys, it.bytes)).collect();
        assert_eq!(sizes, [(&b"big"[..], 40, 40 << 20), (b"a", 8, node.total("a/").bytes)]);
        assert!(slices <= max_slices, "{slices}");
    };
    check(&node, 4);
    node.ring.split(&key("big/11"));
    node.ring.split(&key("big/49"));
    node.recount();
    check(&node, 4);
}

#[test]
fn census_names_no_key_without_a_slash() {
    let mut node = Node::filled();
    node.write(&["secret"], put(vec![0; 1_000]));
    assert_eq!(Vec::from_iter(node.census("", 9).0.into_iter().map(|it| it.partition)), ["a", "b", "c"]);
}

/// A view whose size estimates make only the first examined span dominant.
struct DominantOnce(MapView, Cell<u64>);

impl Read for DominantOnce {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(key)
    }

    fn size_between(&self, _: &[u8], _: &[u8]) -> Option<u64> {
        Some(self.1.replace(self.1.get() + 1).saturating_sub(1))
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        self.0.scan(start, end, visit)
    }
}

#[test]
fn census_skips_a_dominant_partition_in_every_tablet() {
    let mut node = Node::filled();
    (10..20).for_each(|number| node.write(&[&format!("big/{number}")], put(vec![0; (1 << 20) - 6])));
    (50..90).for_each(|number| node.write(&[&format!("big/{number}")], put("")));
    node.ring.split(&key("big/50"));
    node.reinstall(SECOND);
    node.ring.merge(SECOND);
    node.recount();
    let query = PartitionQuery { at: Position::first(), starts_with: "big".into(), limit: 1 };
    let (view, now) = (DominantOnce(node.ring.store.view(), Cell::new(0)), node.ring.state(FIRST).log_time);
    let mut census = Census::start(view, FIRST, &query, now, 0.0).unwrap().unwrap();
    let listed = (0..6).find_map(|_| census.advance(SLICE_BYTES).unwrap()).expect("a result within six slices");
    assert_eq!(Vec::from_iter(listed.iter().map(|it| it.keys)), [50]);
}
