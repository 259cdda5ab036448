use super::*;
use scatter_sim::history::Guard;

const KEY: KeyIndex = 0;

fn put(invoked: Time, value: ValueId, end: End) -> Operation {
    let request = Request::Single(KEY, Guard::Always, Change::Put { value, expires: false });
    Operation { client: 1, invoked, request, end }
}

fn written(at: Time, version: VersionNumber, created: bool) -> End {
    End::Answered(at, Response::Written { version, created })
}

fn read(invoked: Time, found: Option<(VersionNumber, ValueId)>) -> Operation {
    let response = found.map_or(Response::Absent, |(version, value)| Response::Value { version, value });
    Operation { client: 9, invoked, request: Request::Read(KEY), end: End::Answered(invoked + 1, response) }
}

#[test]
fn key_is_retired_after_its_turns() {
    let histories = Histories::new(1, 2, 10);
    assert_eq!(histories.begin(0), Turn::Use(0, None));
    histories.record(0, put(1, 1, written(2, 7, true)));
    assert_eq!(histories.begin(0), Turn::Use(0, Some(7)));
    assert_eq!(histories.begin(0), Turn::Wait, "all turns are taken and none has ended");
    histories.end(0);
    histories.end(0);
    assert_eq!(histories.begin(0), Turn::Close(0));
    assert_eq!(histories.begin(0), Turn::Wait, "another client is retiring the key");
    histories.give_up(0);
    assert_eq!(histories.begin(0), Turn::Close(0));
    histories.close(0, read(3, Some((7, 1))));
    assert_eq!(histories.begin(0), Turn::Use(1, None));
    let checks = histories.checks();
    assert_eq!((checks.keys, checks.operations, checks.violated), (1, 2, 0));
}

#[test]
fn a_lost_write_is_a_violation() {
    let histories = Histories::new(1, 1, 10);
    histories.begin(0);
    histories.record(0, put(1, 1, written(2, 7, true)));
    histories.end(0);
    histories.begin(0);
    histories.close(0, read(3, None));
    let checks = histories.checks();
    assert_eq!(checks.violated, 1);
    assert!(checks.violations[0].contains("key 0"), "{:?}", checks.violations);
}

/// Returns true if a much later read that returns `found` is consistent with the part of `history` that is kept after
/// the read `last`.
fn is_sound(history: &[Operation], last: &Operation, found: Option<(VersionNumber, ValueId)>) -> bool {
    let histories = Histories::new(1, 1, 1);
    let mut rest = remaining(history, last);
    rest.push(read(1_000, found));
    histories.check(KEY, &rest);
    histories.checks().violated == 0
}

#[test]
fn remainder_allows_only_consistent_later_reads() {
    let history = [
        put(1, 1, written(2, 5, true)),
        put(3, 2, End::Unknown),
        put(4, 3, End::Unknown),
        put(5, 4, End::NotApplied),
        read(6, Some((6, 2))),
    ];
    let last = read(8, Some((6, 2)));
    assert_eq!(remaining(&history, &last).len(), 2, "the current value and the unobserved write");
    assert!(is_sound(&history, &last, Some((6, 2))), "nothing has happened");
    assert!(is_sound(&history, &last, Some((7, 3))), "a write of unknown outcome was applied late");
    assert!(!is_sound(&history, &last, None), "the value was lost");
    assert!(!is_sound(&history, &last, Some((5, 1))), "an old value is back");
    assert!(!is_sound(&history, &last, Some((9, 2))), "a write was applied twice");
    assert!(!is_sound(&history, &last, Some((9, 4))), "a rejected write was applied");
    assert!(!is_sound(&history, &last, Some((5, 3))), "a late write has an older version");
}

#[test]
fn later_absence_needs_a_completed_or_pending_delete() {
    let delete =
        |end| Operation { client: 1, invoked: 3, request: Request::Single(KEY, Guard::Always, Change::Delete), end };
    let deleted = delete(End::Answered(4, Response::Deleted { version: 0 }));
    let history = [put(1, 1, written(2, 5, true)), deleted];
    assert!(is_sound(&history, &read(5, None), None));
    assert!(!is_sound(&history, &read(5, None), Some((5, 1))));
    let history = [put(1, 1, written(2, 5, true)), delete(End::Unknown)];
    let last = read(5, Some((5, 1)));
    assert!(is_sound(&history, &last, None), "a delete of unknown outcome was applied late");
    assert!(is_sound(&history, &last, Some((5, 1))));
}

#[test]
fn oldest_retired_key_is_evicted_first() {
    let histories = Histories::new(1, 1, 1);
    for key in 0..3 {
        assert_eq!(histories.begin(0), Turn::Use(key, None));
        histories.end(0);
        assert_eq!(histories.begin(0), Turn::Close(key));
        let last = Operation { request: Request::Read(key), ..read(1, None) };
        histories.close(0, last);
    }
    let first = histories.overdue().expect("three retired keys exceed the limit");
    assert_eq!(first.key, 0);
    histories.put_back(first);
    assert_eq!(histories.overdue().map(|retired| retired.key), Some(0));
    assert_eq!(histories.overdue().map(|retired| retired.key), Some(1));
    assert_eq!(histories.overdue(), None);
    assert_eq!(histories.drain().len(), 2, "one retired key and one active key");
}
