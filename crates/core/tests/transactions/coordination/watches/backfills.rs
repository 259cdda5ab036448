//! One replica copies history from another. Two rings that apply the same entries stand for the two nodes.

use super::*;
use crate::transactions::fixtures::extended;
use scatter_core::attributes::Lifetime;
use scatter_core::group::Member;
use scatter_core::txn::Transaction;
use scatter_core::types::NodeId;
use scatter_core::watch::{HistoryRequest, Parts};

/// Returns two replicas whose pages hold one command each.
fn replicas() -> [Ring; 2] {
    [(); 2].map(|()| {
        let mut ring = limited(&[], WatchLimits { reply_bytes: 1, ..WatchLimits::default() });
        let mut configuration = ring.state(FIRST).configuration.clone();
        configuration.version = configuration.version.next();
        configuration.members.push(Member { node: NodeId(2), ..configuration.members[0].clone() });
        ring.append(FIRST, EntryKind::Configuration, &configuration);
        ring
    })
}

fn count(rings: [&mut Ring; 2], keys: &[usize]) {
    rings.into_iter().for_each(|ring| _ = ring.run(each(keys, add(1))).unwrap());
}

fn copy(from: &Ring, to: &mut Ring) {
    while let fetches @ [_, ..] = &to.watches.take_fetches()[..] {
        for fetch in fetches {
            let page = from.watches.history(&from.applier, &fetch.request, from.now);
            to.watches.on_fetched(&mut to.applier, fetch.request.group, fetch.token, page, to.now);
        }
    }
}

#[test]
fn restarted_replica_copies_changes_and_subscriptions() {
    let [mut other, mut own] = replicas();
    let mut reader = Reader::live(&mut other, Scan::key(&key(1)));
    (0..3).for_each(|_| count([&mut other, &mut own], &[1, 2]));
    own.restart();
    count([&mut other, &mut own], &[1, 2]);
    assert_eq!(Vec::from_iter(own.watches.restoring()), [FIRST]);
    assert!(own.watches.take_restoring_changes()[&FIRST]);
    copy(&other, &mut own);
    assert_eq!((own.watches.restoring().count(), own.watches.history_bytes()), (0, other.watches.history_bytes()));
    assert!(!own.watches.take_restoring_changes()[&FIRST]);
    own.tick(60_000);
    reader.resume(&mut own);
    assert_eq!(reader.read(&mut own), ["1 2 3 4", "live"]);
}

#[test]
fn leader_that_missed_the_subscription_asks_before_it_resets() {
    for (is_reachable, events) in [(true, &["1", "live"][..]), (false, &["reset", "1", "live"])] {
        let [mut other, mut own] = replicas();
        let mut reader = Reader::live(&mut other, Scan::all());
        count([&mut other, &mut own], &[1]);
        reader.resume(&mut own);
        reader.step(&mut own).unwrap();
        if is_reachable {
            copy(&other, &mut own)
        } else {
            own.tick(10_000)
        }
        assert_eq!(reader.read(&mut own), events);
    }
}

#[test]
fn voter_is_asked_again_until_it_has_the_same_revision_and_range() {
    let [mut other, mut own] = replicas();
    let mut reader = Reader::live(&mut other, Scan::key(&key(9)));
    own.run(each(&[9], add(1))).unwrap();
    own.restart();
    copy(&other, &mut own);
    other.run(each(&[9], add(1))).unwrap();
    other.split(&key(5));
    own.tick(100);
    copy(&other, &mut own);
    own.split(&key(5));
    copy(&other, &mut own);
    reader.resume(&mut own);
    assert_eq!(reader.read(&mut own), ["1", "live"]);
}

#[test]
fn page_does_not_hide_changes_that_were_evicted_since_the_request() {
    let [mut other, mut own] = replicas();
    let mut reader = Reader::live(&mut other, Scan::all());
    count([&mut other, &mut own], &[1]);
    own.watches =
        WatchServer::new(&mut own.applier, WatchLimits { history_bytes: 1_000, ..WatchLimits::default() }, own.now);
    Reader::live(&mut own, Scan::all());
    own.run(each(&[1], put(vec![b'v'; 2_000]))).unwrap();
    copy(&other, &mut own);
    reader.resume(&mut own);
    assert_eq!(reader.read(&mut own)[0], "reset");
}

#[test]
fn request_with_empty_reversed_or_overlapping_spans_gets_no_page() {
    let ring = Ring::new(&[]);
    let answers = [[(1, 2), (2, 3)], [(1, 1), (2, 3)], [(2, 1), (2, 3)], [(1, 3), (2, 4)]].map(|spans| {
        let floors = spans.map(|(from, to)| ((key(from).position(), Some(key(to).position())), Version(0))).into();
        ring.watches.history(&ring.applier, &HistoryRequest { group: FIRST, floors }, ring.now).is_some()
    });
    assert_eq!(answers, [true, false, false, false]);
}

#[test]
fn attributes_stay_with_their_changes_in_backfills_parts_and_shared_feeds() {
    let [mut other, mut own] = replicas();
    let write = |ring: &mut Ring, values: [&'static str; 3]| {
        let action = |value: &'static str| extended(value, value, Lifetime::Retained);
        let then = (1..).map(key).zip(values.map(|value| if value.is_empty() { put("") } else { action(value) }));
        ring.run(Transaction { then: then.collect(), ..Transaction::default() }).unwrap().version.unwrap()
    };
    let mut reader = Reader::live(&mut other, Scan::all());
    let [[first, _], _] =
        [&mut other, &mut own].map(|ring| [["a", "b", ""], ["", "c", "d"]].map(|values| write(ring, values)));
    own.restart();
    copy(&other, &mut own);
    reader.resume(&mut own);
    assert_eq!(reader.read(&mut own), ["a b   c d", "live"]);
    let (start, event) = (&reader.events[0].cursor, &reader.events[1]);
    let parts = Parts::new(event, start).unwrap();
    assert!(parts.attributes.iter().map(|it| it.meta()).eq(["a", "b", "", "", "c", "d"].map(str::as_bytes)));
    let mut feed = SharedFeed::new(start.clone());
    feed.push(event.clone());
    let Next::Event(rest) = feed.next(&mut feed.join(&Cursor::uniform(first).into()).unwrap()) else { panic!() };
    assert_eq!([0, 1, 2].map(|at| rest.attributes(at).meta()), ["", "c", "d"].map(str::as_bytes));
}

#[test]
fn range_read_leaves_the_backfill_to_the_first_watch() {
    let [mut other, mut own] = replicas();
    let mut reader = Reader::live(&mut other, Scan::key(&key(1)));
    count([&mut other, &mut own], &[1]);
    crate::transactions::coordination::ranges::index(&mut own, Scan::key(&key(1)));
    assert!(own.watches.take_fetches().is_empty());
    reader.resume(&mut own);
    reader.step(&mut own).unwrap();
    copy(&other, &mut own);
    assert_eq!(reader.read(&mut own), ["1", "live"]);
}
