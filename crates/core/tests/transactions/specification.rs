//! Compares transactions with a sequential specification, under wrong routes, repeated requests and range changes.

use crate::transactions::fixtures::{each, extended, id, key};
use crate::transactions::ring::{Ending, Ring, TIMEOUT};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::attributes::{Attributes, Lifetime};
use scatter_core::ring::Key;
use scatter_core::time::LogTime;
use scatter_core::txn::{
    Action, Branch, Coordinator, KeyRow, MAX_INLINE_BYTES, OpError, OpErrorKind, OpResult, Routes, Test, Transaction,
    TxnFailure, TxnOutcome, TxnResult,
};
use scatter_core::types::{GroupId, Version};
use std::collections::{BTreeMap, BTreeSet};

const KEYS: usize = 6;

/// The expected state. Log time stands still, so a TTL never shrinks.
#[derive(Default)]
struct Specification {
    rows: BTreeMap<Key, KeyRow>,
    /// The first transaction with each anchor and idempotency key, and its result.
    recorded: BTreeMap<(Key, Bytes), (Transaction, Ending)>,
}

impl Specification {
    fn number(&self, key: &Key) -> Option<i64> {
        self.rows.get(key).map_or(Some(0), |row| str::from_utf8(&row.value).ok()?.parse().ok())
    }

    fn holds(&self, key: &Key, test: &Test) -> bool {
        let row = self.rows.get(key);
        match test {
            Test::Version { version } => row.is_some_and(|row| row.version == *version),
            Test::Exists { exists } => row.is_some() == *exists,
            Test::Value { value } => row.is_some_and(|row| row.value == *value),
            Test::AtLeast { bound } => self.number(key).is_some_and(|number| number >= *bound),
            Test::AtMost { bound } => self.number(key).is_some_and(|number| number <= *bound),
            Test::Meta { meta } => row.map_or(&[][..], |row| row.attributes.meta()) == meta,
            Test::Range { .. } => unreachable!("the strategies generate no ranges"),
        }
    }

    /// Runs a transaction. The implementation chooses `version`, which must exceed the versions that it replaces.
    fn run(&mut self, transaction: &Transaction, version: Version) -> Ending {
        let failed = transaction.conditions.iter().position(|(key, test)| !self.holds(key, test)).map(|at| at as u16);
        let (branch, operations) =
            if failed.is_none() { (Branch::Then, &transaction.then) } else { (Branch::Else, &transaction.otherwise) };
        let (mut after, mut results) = (self.rows.clone(), Vec::new());
        for (index, (key, action)) in (0..).zip(operations) {
            let before = self.rows.get(key);
            let modified = LogTime(1_000_000);
            let row = |value, ttl_ms| KeyRow { version, modified, ttl_ms, value, attributes: Attributes::default() };
            let error = |kind| TxnFailure::Operation(branch, OpError { index, kind });
            results.push(match action {
                Action::Get => OpResult::Got { row: before.cloned() },
                Action::BoundPut { .. } => unreachable!("the strategies generate no sessions"),
                Action::ExtendedPut { value, meta, lifetime } => {
                    let created = before.map(|row| row.attributes.created().unwrap_or(row.version));
                    let attributes = Attributes::new(created, meta.clone(), None);
                    let ttl_ms = if let Lifetime::Unbound { ttl_ms } = lifetime { *ttl_ms } else { None };
                    after.insert(key.clone(), KeyRow { attributes, ..row(value.clone(), ttl_ms) });
                    OpResult::Bound { created: before.is_none() }
                }
                Action::Delete => OpResult::Deleted { existed: after.remove(key).is_some() },
                Action::Put { value, ttl_ms } => {
                    after.insert(key.clone(), row(value.clone(), *ttl_ms));
                    OpResult::Put
                }
                Action::Add { by, ttl_ms } => {
                    let number = self.number(key).ok_or(error(OpErrorKind::NotANumber))?;
                    let number = number.checked_add(*by).ok_or(error(OpErrorKind::Overflow))?;
                    after.insert(key.clone(), row(number.to_string().into(), before.map_or(*ttl_ms, |it| it.ttl_ms)));
                    OpResult::Added { number }
                }
            });
            assert!(before.is_none_or(|before| before.version < version));
        }
        self.rows = after;
        let version = operations.iter().any(|(_, action)| *action != Action::Get).then_some(version);
        Ok(TxnResult { failed, version, results, replayed: false })
    }

    fn run_once(&mut self, transaction: &Transaction, name: Option<Bytes>, version: Version) -> Ending {
        let Some(name) = name.filter(|_| !transaction.is_read_only()) else { return self.run(transaction, version) };
        let keys = transaction.then.iter().chain(&transaction.otherwise).map(|(key, _)| key);
        let anchor = keys.chain(transaction.conditions.iter().map(|(key, _)| key)).max_by_key(|key| key.position());
        let scope = (anchor.unwrap().clone(), name);
        match self.recorded.get(&scope) {
            Some((first, _)) if first != transaction => Err(TxnFailure::IdempotencyMismatch),
            Some((_, ending)) => ending.clone().map(|first| {
                let omit = |result| if matches!(result, OpResult::Got { .. }) { OpResult::Omitted } else { result };
                TxnResult { replayed: true, results: first.results.into_iter().map(omit).collect(), ..first }
            }),
            None => {
                let ending = self.run(transaction, version);
                self.recorded.insert(scope, (transaction.clone(), ending.clone()));
                ending
            }
        }
    }
}

/// An event that precedes a call.
#[derive(Clone, Copy, Debug)]
enum Event {
    Split(usize),
    Merge(usize),
    Restart,
}

#[derive(Clone, Debug)]
struct Request {
    transaction: Transaction,
    idempotency_key: Option<Bytes>,
    runs: usize,
    /// The supposed owner of each key, unrelated to the real ring.
    routes: Vec<Option<u64>>,
    /// For each call: whether an unanswered duplicate precedes it, and the event that follows that duplicate.
    events: Vec<(bool, Option<Event>)>,
}

impl Routes for Request {
    fn owner(&self, wanted: &Key) -> Option<GroupId> {
        self.routes.get((0..KEYS).position(|index| key(index) == *wanted)?)?.map(GroupId)
    }

    fn is_responsive(&self, key: &Key) -> bool {
        self.owner(key).is_some_and(|group| group.0 != 1)
    }
}

fn value() -> impl Strategy<Value = Bytes> {
    let large = [MAX_INLINE_BYTES / 2, 3 * MAX_INLINE_BYTES].map(|bytes| "x".repeat(bytes));
    let small = ["", "1", "-2", "9223372036854775807", "-9223372036854775808"].map(String::from);
    select([&small[..], &large].concat()).prop_map(Bytes::from)
}

fn meta() -> impl Strategy<Value = Bytes> {
    select(vec!["", "1", "m"]).prop_map(Bytes::from)
}

fn branch() -> impl Strategy<Value = Vec<(Key, Action)>> {
    let ttl = || proptest::option::of(1_000..9_000u64);
    let action = prop_oneof![
        3 => Just(Action::Get),
        1 => Just(Action::Delete),
        2 => (value(), ttl()).prop_map(|(value, ttl_ms)| Action::Put { value, ttl_ms }),
        1 => (value(), meta(), ttl()).prop_map(|(it, meta, ttl_ms)| extended(it, meta, Lifetime::Unbound { ttl_ms })),
        1 => (value(), meta()).prop_map(|(value, meta)| extended(value, meta, Lifetime::Retained)),
        2 => (-2..3i64, ttl()).prop_map(|(by, ttl_ms)| Action::Add { by, ttl_ms }),
    ];
    vec(((0..KEYS).prop_map(key), action), 0..6).prop_map(|mut operations| {
        let mut written = BTreeSet::new();
        operations.retain(|(key, action)| !action.writes() || written.insert(key.clone()));
        operations
    })
}

fn request() -> impl Strategy<Value = Request> {
    let test = prop_oneof![
        // An offset from the key's current version.
        (0..2u64).prop_map(|offset| Test::Version { version: Version(offset) }),
        any::<bool>().prop_map(|exists| Test::Exists { exists }),
        value().prop_map(|value| Test::Value { value }),
        meta().prop_map(|meta| Test::Meta { meta }),
        (-2..3i64).prop_map(|bound| Test::AtLeast { bound }),
        (-2..3i64).prop_map(|bound| Test::AtMost { bound }),
    ];
    let transaction = (vec(((0..KEYS).prop_map(key), test), 0..3), branch(), branch())
        .prop_map(|(conditions, then, otherwise)| Transaction { conditions, then, otherwise })
        .prop_filter("a transaction needs a step", |transaction| transaction.steps() > 0);
    let event = prop_oneof![(0..KEYS).prop_map(Event::Split), (0..KEYS).prop_map(Event::Merge), Just(Event::Restart)];
    let name = proptest::option::of(select(vec!["a", "b", "c"]).prop_map(Bytes::from));
    let routes = vec(proptest::option::of(0..2u64), 0..=KEYS);
    (transaction, name, 1..3usize, routes, vec((any::<bool>(), proptest::option::of(event)), 0..6)).prop_map(
        |(transaction, idempotency_key, runs, routes, events)| Request {
            transaction,
            idempotency_key,
            runs,
            routes,
            events,
        },
    )
}

/// Runs a request, then delivers a late copy of each call.
fn execute(ring: &mut Ring, request: &Request, client: u64, seen: &mut BTreeSet<&str>) -> Ending {
    let Request { transaction, idempotency_key, events, .. } = request.clone();
    let coordinator =
        Coordinator::new(transaction, idempotency_key, id(client), request, ring.now, 10 * TIMEOUT).unwrap();
    let (mut events, mut sent) = (events.into_iter(), Vec::new());
    let ending = ring.drive(coordinator, |ring, call| {
        let (is_repeated, event) = events.next().unwrap_or_default();
        if is_repeated {
            ring.call(call);
        }
        match event {
            Some(Event::Split(index)) => ring.split(&key(index)),
            Some(Event::Merge(index)) => ring.merge(ring.owner(&key(index)).unwrap()),
            Some(Event::Restart) => ring.restart(),
            None => {}
        }
        sent.push(call.clone());
        let delivery = ring.deliver(call);
        if delivery.outcome == Some(TxnOutcome::Blocked) {
            // A release misses the keys that a split has moved. The next attempt waits until their intents time out.
            assert!(request.events.iter().any(|(_, event)| matches!(event, Some(Event::Split(_)))));
            ring.tick(100);
            ring.resolve();
        }
        seen.extend(match &delivery.outcome {
            Some(TxnOutcome::Cut { .. }) => Some("cut"),
            Some(TxnOutcome::Prepared { vote, .. }) if vote.then.lacks_rows() => Some("large rows"),
            _ => None,
        });
        delivery
    });
    ring.resolve();
    sent.iter().rev().for_each(|call| _ = ring.call(call));
    ring.settle();
    ending
}

/// Returns the names of the cases that occurred.
fn check(requests: Vec<Request>) -> BTreeSet<&'static str> {
    let mut ring = Ring::new(&[2, 4]);
    let (mut specification, mut seen, mut client) = (Specification::default(), BTreeSet::new(), 0);
    for mut request in requests {
        for (key, test) in &mut request.transaction.conditions {
            if let (Test::Version { version }, Some(row)) = (test, specification.rows.get(key)) {
                version.0 += row.version.0;
            }
        }
        for _ in 0..request.runs {
            client += 1;
            let ending = execute(&mut ring, &request, client, &mut seen);
            let version = ending.as_ref().ok().and_then(|result| result.version).unwrap_or(Version(u64::MAX));
            assert_eq!(ending, specification.run_once(&request.transaction, request.idempotency_key.clone(), version));
            seen.insert(match ending {
                Ok(TxnResult { replayed: true, .. }) => "replay",
                Ok(TxnResult { failed, .. }) => failed.map_or("then", |_| "else"),
                Err(TxnFailure::Operation(_, OpError { kind: OpErrorKind::Overflow, .. })) => "overflow",
                Err(TxnFailure::Operation(..)) => "not a number",
                Err(_) => "mismatch",
            });
            let all = each(&Vec::from_iter(0..KEYS), Action::Get);
            assert_eq!(ring.run(all.clone()), specification.run(&all, Version(u64::MAX)));
        }
    }
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("proptest-regressions")))]

    #[test]
    fn transactions_match_the_specification(requests in vec(request(), 1..10)) {
        check(requests);
    }
}

#[test]
fn generator_covers_all_cases() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let runs = (0..20).map(|_| vec(request(), 9).new_tree(&mut runner).unwrap().current());
    let all = ["cut", "large rows", "replay", "then", "else", "overflow", "not a number", "mismatch"];
    assert_eq!(runs.flat_map(check).collect::<BTreeSet<_>>(), all.into());
}
