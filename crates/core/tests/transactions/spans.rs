//! Range conditions, and the locks on their spans.

use crate::transactions::coordination::sessions::{end, try_create};
use crate::transactions::expiry::{advance, expire};
use crate::transactions::fixtures::{commit, file, id, if_folder, prepare, put_files};
use crate::transactions::lock_queues::{admit, assert_empty, park, propose};
use crate::transactions::ring::{FIRST, Ring, SECOND, TIMEOUT};
use scatter_core::codec::Encode;
use scatter_core::command::{Command, CommandOutcome, Condition, Operation, Outcome, Write};
use scatter_core::group::{Limits, SnapshotSink};
use scatter_core::ring::{Key, KeyRange};
use scatter_core::store::map::MapStore;
use scatter_core::txn::{
    Action, Commit, Contents, Coordinator, InvalidTransaction, MAX_RANGE_GROUPS, MAX_RANGE_KEYS, MAX_RANGES, Part,
    Routes, Test, Transaction, TxnCommand, TxnFailure, TxnOutcome,
};
use scatter_core::types::{FeatureLevel, GroupId, TabletId};

const EMPTY: Contents = Contents { keys: 0, digest: 0 };

/// The routes of a client that knows no boundary.
struct Blind;

impl Routes for Blind {
    fn owner(&self, _: &Key) -> Option<GroupId> {
        None
    }

    fn is_responsive(&self, _: &Key) -> bool {
        true
    }
}

/// Returns a `Prepare` that locks the folder.
fn scan(client: u64) -> TxnCommand {
    prepare(client, if_folder(EMPTY, &[]))
}

/// Returns a release of these files. The empty name is the start of the folder.
fn release(client: u64, names: &[&str]) -> TxnCommand {
    TxnCommand::Resolve { id: id(client), decision: None, keys: names.iter().copied().map(file).collect() }
}

fn plain(operation: Operation) -> Command {
    Command { lane: None, idempotency: None, operation }
}

fn plain_put(name: &str) -> Command {
    plain(Operation::Put { key: file(name), value: "v".into(), ttl_ms: None, condition: Condition::Always })
}

fn commit_of(client: u64, name: &str, transaction: Transaction) -> TxnCommand {
    let TxnCommand::Commit { commit } = commit(id(client), &[], &[9]) else { unreachable!() };
    TxnCommand::Commit { commit: Commit { anchor: file(name), part: Part::whole(transaction), ..commit } }
}

fn on_file(name: &str, action: Action) -> Transaction {
    Transaction { then: vec![(file(name), action)], ..Transaction::default() }
}

/// Returns true if a delete of the key must wait.
fn is_locked(ring: &mut Ring, key: Key) -> bool {
    let group = ring.owner(&key).unwrap();
    let delete = plain(Operation::Delete { key, condition: Condition::Always });
    matches!(ring.apply(group, &delete), CommandOutcome::Blocked(_))
}

fn contents(ring: &Ring, names: &[&str]) -> Contents {
    let mut contents = EMPTY;
    for key in names.iter().copied().map(file) {
        let found = ring.applier.read(ring.owner(&key).unwrap(), &key).unwrap().unwrap();
        contents.include(key.bytes(), found.version);
    }
    contents
}

fn split_at(names: &[&str]) -> Ring {
    let mut ring = Ring::new(&[]);
    names.iter().for_each(|name| ring.split(&file(name)));
    ring
}

#[test]
fn condition_notices_every_change_in_every_group() {
    let changes = [
        (on_file("a", Action::Get), None),
        (put_files(&["a"]), Some(0)),
        (put_files(&["h"]), Some(0)),
        (on_file("x", Action::Delete), Some(0)),
    ];
    for (change, failed) in changes {
        for (knows_routes, writes) in [(true, &["n"][..]), (false, &["n"]), (true, &[]), (false, &[])] {
            let mut ring = split_at(&["f", "m"]);
            ring.run(put_files(&["a", "g", "x"])).unwrap();
            let transaction = if_folder(contents(&ring, &["a", "g", "x"]), writes);
            ring.run(change.clone()).unwrap();
            let coordinator = if knows_routes {
                ring.begin(transaction)
            } else {
                Coordinator::new(transaction, None, id(1), &Blind, ring.now, TIMEOUT).unwrap()
            };
            assert_eq!(ring.drive(coordinator, Ring::deliver).unwrap().failed, failed, "{change:?}");
            ring.settle();
            let written = ring.applier.read(ring.owner(&file("n")).unwrap(), &file("n")).unwrap();
            assert_eq!(written.is_some(), failed.is_none() && !writes.is_empty());
        }
    }
}

#[test]
fn every_kind_of_write_waits_for_a_span() {
    let mut ring = Ring::new(&[]);
    ring.send(&scan(9));
    let writes = vec![Write::Delete { key: Key::new("e").unwrap() }, Write::Delete { key: file("b") }];
    let [put, batch] = [plain_put("a"), plain(Operation::Batch { conditions: Vec::new(), writes })];
    let [commit, lock] = [commit_of(3, "c", put_files(&["c"])), prepare(4, put_files(&["d"]))];
    for (client, write) in [(1, put), (2, batch)] {
        assert_eq!(ring.apply(FIRST, &write), CommandOutcome::Blocked(write.to_bytes()));
        park(&mut ring, client, &write);
    }
    for (client, command) in [(3, commit), (4, lock)] {
        assert_eq!(ring.send(&command), TxnOutcome::Blocked);
        park(&mut ring, client, &command);
    }
    assert!(["d", "d.", "d0", "e/a"].into_iter().all(|name| !is_locked(&mut ring, Key::new(name).unwrap())));
    assert!(matches!(ring.send(&prepare(5, on_file("m", Action::Get))), TxnOutcome::Prepared { .. }));
    assert!(propose(&mut ring).is_empty());
    ring.send(&release(9, &[""]));
    assert_eq!(propose(&mut ring), [1, 2, 3, 4]);
    assert_empty(&ring);
}

#[test]
fn span_waits_only_for_exclusive_intents() {
    let mut ring = Ring::new(&[]);
    ring.send(&scan(1));
    ring.send(&prepare(2, on_file("c", Action::Get)));
    assert!(matches!(ring.send(&scan(3)), TxnOutcome::Prepared { .. }));
    [1, 3].into_iter().for_each(|client| _ = ring.send(&release(client, &[""])));
    ring.send(&prepare(4, put_files(&["m"])));
    assert_eq!(ring.send(&scan(5)), TxnOutcome::Blocked);
    admit(&mut ring, 5, &scan(5));
    assert!(propose(&mut ring).is_empty());
    ring.send(&release(4, &["m"]));
    assert_eq!(propose(&mut ring), [5]);
    assert_empty(&ring);
}

/// Locks the folder in the second group, and offers its first half to the first group.
fn lock_and_transfer(ring: &mut Ring, commits: bool) {
    let before = Key::new("d").unwrap();
    ring.split(&before);
    ring.send(&scan(1));
    ring.seal(SECOND, FIRST, KeyRange { start: before.position(), end: file("m").position() });
    ring.end_transfer(SECOND, commits);
}

fn lock_and_split(ring: &mut Ring, names: &[&str]) {
    ring.send(&scan(1));
    names.iter().for_each(|name| ring.split(&file(name)));
}

fn assert_snapshots_keep_locks(ring: &Ring) {
    for group in ring.groups() {
        let original = ring.machine(group);
        let mut source = original.snapshot();
        let mut sink = SnapshotSink::begin(MapStore::new(), original.name(), TabletId(7)).unwrap();
        while !sink.is_done() {
            sink.add(&source.chunk(sink.cursor(), 1 << 20).unwrap().unwrap()).unwrap();
        }
        assert!(sink.finish().unwrap().transactions().span_locks().eq(ring.table(group).span_locks()));
    }
}

#[test]
fn lock_survives_changes_of_the_ranges() {
    let changes: [fn(&mut Ring); 6] = [
        |ring| lock_and_split(ring, &["m"]),
        |ring| lock_and_split(ring, &["t", "f"]),
        |ring| {
            lock_and_split(ring, &["m"]);
            ring.merge(SECOND);
        },
        |ring| lock_and_transfer(ring, true),
        |ring| lock_and_transfer(ring, false),
        // The only group's range begins inside the folder, so its split creates two boundaries.
        |ring| {
            ring.split(&file("m"));
            ring.merge(SECOND);
            lock_and_split(ring, &["t"]);
        },
    ];
    for (case, (change, restarts)) in changes.into_iter().flat_map(|it| [(it, false), (it, true)]).enumerate() {
        let (mut ring, names) = (Ring::new(&[]), ["", "a", "f", "m", "p", "x"]);
        change(&mut ring);
        if restarts {
            ring.restart();
        }
        ring.audit();
        assert_snapshots_keep_locks(&ring);
        assert_eq!(names.map(|name| is_locked(&mut ring, file(name))), [true; 6], "case {case}");
        let mut keys = vec![file("")];
        while !keys.is_empty() {
            let outcome = ring.send(&TxnCommand::Resolve { id: id(1), decision: None, keys });
            let TxnOutcome::Resolved { remaining } = outcome else { panic!("{outcome:?}") };
            keys = remaining;
        }
        assert_eq!(names.map(|name| is_locked(&mut ring, file(name))), [false; 6], "case {case}");
        assert_eq!(ring.records(), (0, 0));
        ring.audit();
    }
}

#[test]
fn decision_reaches_the_rest_of_a_lock_that_was_divided_after_its_scan() {
    let mut ring = Ring::new(&[]);
    let coordinator = ring.begin(if_folder(EMPTY, &["c"]));
    let ending = ring.drive(coordinator, |ring, call| {
        let delivery = ring.deliver(call);
        if matches!(delivery.outcome, Some(TxnOutcome::Scanned { .. })) {
            ring.split(&file("m"));
            assert!(is_locked(ring, file("x")));
        }
        delivery
    });
    assert_eq!(ending.unwrap().failed, None);
    ring.resolve();
    assert_eq!((ring.records().0, is_locked(&mut ring, file("x"))), (0, false));
}

#[test]
fn split_before_the_scan_leaves_no_lock_to_time_out() {
    let mut ring = Ring::new(&[]);
    let coordinator = ring.begin(if_folder(EMPTY, &["c", "x"]));
    let ending = ring.drive(coordinator, |ring, call| {
        let delivery = ring.deliver(call);
        assert_ne!(delivery.outcome, Some(TxnOutcome::Blocked));
        if matches!(delivery.outcome, Some(TxnOutcome::Prepared { .. })) && ring.groups().len() == 1 {
            ring.split(&file("m"));
        }
        delivery
    });
    assert_eq!(ending.unwrap().failed, None);
    ring.resolve();
    assert_eq!((ring.records().0, is_locked(&mut ring, file("y"))), (0, false));
}

#[test]
fn scans_that_write_take_turns() {
    let mut ring = Ring::new(&[]);
    ring.send(&scan(9));
    admit(&mut ring, 1, &prepare(1, if_folder(EMPTY, &["x"])));
    admit(&mut ring, 2, &prepare(2, if_folder(EMPTY, &["c"])));
    ring.send(&release(9, &[""]));
    assert_eq!(propose(&mut ring), [1]);
    ring.send(&release(1, &["", "x"]));
    assert_eq!(propose(&mut ring), [2]);
    assert_empty(&ring);
}

#[test]
fn prepare_with_a_stale_route_leaves_no_reservations() {
    // The outcomes are `Divide`, `Cut` and `NotOwner`.
    for (stale, written) in [(if_folder(EMPTY, &["c"]), "c"), (put_files(&["c", "x"]), "c"), (put_files(&["x"]), "x")] {
        let mut ring = split_at(&["m"]);
        let group = ring.owner(&file("c")).unwrap();
        for (client, transaction) in [(1, stale), (2, put_files(&[written]))] {
            let command = prepare(client, transaction).to_bytes();
            ring.queues.admit(&ring.applier, group, command, client, TIMEOUT, ring.now);
        }
        assert_eq!(propose(&mut ring), [1]);
        assert_eq!(propose(&mut ring), [2]);
        assert_empty(&ring);
    }
}

#[test]
fn later_span_does_not_pass_a_waiting_writer() {
    let mut ring = Ring::new(&[]);
    ring.send(&scan(1));
    park(&mut ring, 2, &plain_put("c"));
    admit(&mut ring, 3, &scan(3));
    assert!(propose(&mut ring).is_empty());
    ring.send(&release(1, &[""]));
    assert_eq!(propose(&mut ring), [2, 3]);
    assert_empty(&ring);
}

#[test]
fn waiting_span_and_later_writer_inside_it_both_proceed() {
    let mut ring = Ring::new(&[]);
    ring.send(&scan(1));
    admit(&mut ring, 2, &prepare(2, if_folder(EMPTY, &["m"])));
    park(&mut ring, 3, &plain_put("c"));
    ring.send(&release(1, &[""]));
    assert_eq!(propose(&mut ring), [2]);
    ring.send(&release(2, &["", "m"]));
    assert_eq!(propose(&mut ring), [3]);
    assert_empty(&ring);
}

/// Checks that a new span waits until `clean` has removed file `m`, which the span of client 1 has kept beyond its end.
fn assert_span_waits_for_cleanup(ring: &mut Ring, clean: fn(&mut Ring)) {
    let exists = |ring: &Ring| ring.applier.read(FIRST, &file("m")).unwrap().is_some();
    admit(ring, 2, &scan(2));
    assert!(exists(ring) && propose(ring).is_empty());
    ring.send(&release(1, &[""]));
    assert!(propose(ring).is_empty());
    clean(ring);
    assert!(!exists(ring));
    assert_eq!(propose(ring), [2]);
}

#[test]
fn overlapping_spans_keep_no_key_beyond_its_ttl() {
    let mut ring = Ring::new(&[]);
    ring.run(on_file("m", Action::Put { value: "v".into(), ttl_ms: Some(1_000) })).unwrap();
    ring.send(&scan(1));
    advance(&mut ring, 2_000);
    expire(&mut ring);
    assert_span_waits_for_cleanup(&mut ring, expire);
}

#[test]
fn overlapping_spans_keep_no_key_beyond_its_session() {
    let mut ring = Ring::new(&[]);
    let session = try_create(&mut ring, 1, "").unwrap();
    ring.run(on_file("m", Action::bound_put("v".into(), session))).unwrap();
    ring.send(&scan(1));
    end(&mut ring, session);
    assert_span_waits_for_cleanup(&mut ring, |ring| {
        ring.tick(300);
        ring.resolve();
    });
}

#[test]
fn ranges_are_limited_in_number_keys_and_extent() {
    let repeated = |count, keys| {
        let conditions = vec![if_folder(Contents { keys, digest: 0 }, &[]).conditions.remove(0); count];
        Transaction { conditions, ..Transaction::default() }
    };
    let conditions = vec![(file(""), Test::Range { end: Key::new("e/").unwrap(), contents: EMPTY })];
    let (mut ring, half) = (Ring::new(&[]), MAX_RANGE_KEYS as u32 / 2);
    for (transaction, expected) in [
        (repeated(MAX_RANGES + 1, 0), Err(InvalidTransaction::RangesTooLarge)),
        (repeated(2, half + 1), Err(InvalidTransaction::RangesTooLarge)),
        (Transaction { conditions, ..Transaction::default() }, Err(InvalidTransaction::RangeOutsidePartition)),
        (repeated(MAX_RANGES, 0), Ok(())),
        (repeated(2, half), Ok(())),
    ] {
        assert_eq!(transaction.validate(), expected);
        assert_eq!(ring.apply(FIRST, &prepare(1, transaction)) == Outcome::Malformed, expected.is_err());
    }
    assert_eq!(ring.apply(FIRST, &commit_of(2, "", if_folder(EMPTY, &[]))), Outcome::Malformed);
}

#[test]
fn range_covers_a_limited_number_of_groups() {
    let mut ring = Ring::new(&[]);
    (1..MAX_RANGE_GROUPS).for_each(|index| ring.split(&file(&format!("{index:02}"))));
    assert_eq!(ring.run(if_folder(EMPTY, &[])).unwrap().failed, None);
    ring.split(&file("x"));
    assert_eq!(ring.run(if_folder(EMPTY, &[])), Err(TxnFailure::RangesTooLarge));
    assert_eq!(ring.records().0, 0);
}

#[test]
fn group_holds_a_limited_number_of_spans() {
    let mut ring = Ring::new(&[]);
    let refused = (1..=3_000).find(|client| ring.send(&scan(*client)) == TxnOutcome::Full);
    assert_eq!(refused, Some(2_049));
    assert!(matches!(ring.send(&scan(1)), TxnOutcome::Prepared { .. }), "a repeat needs no room");
    ring.send(&release(1, &[""]));
    assert!(matches!(ring.send(&scan(2_049)), TxnOutcome::Prepared { .. }));
}

#[test]
fn range_is_malformed_below_level_10() {
    let mut ring = Ring::with(&[], Limits::default(), FeatureLevel::GROWTH);
    assert_eq!(ring.apply(FIRST, &scan(1)), Outcome::Malformed);
    assert_eq!(ring.records(), (0, 0));
}
