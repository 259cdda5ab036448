//! The byte layouts that logs, stores and other releases depend on. An existing layout must never change.

use crate::transactions::ring::{FIRST, Ring};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::attributes::Attributes;
use scatter_core::codec::{Decode, Encode};
use scatter_core::command::{Command, CommandOutcome, Idempotency, Outcome};
use scatter_core::entry::EntryKind;
use scatter_core::group::txn::{CommitRecord, Intent, SpanLock};
use scatter_core::ring::Key;
use scatter_core::store::{Read, Visit};
use scatter_core::time::LogTime;
use scatter_core::txn::{
    Action, Branch, BranchVote, Commit, Contents, Decision, KeyRow, OpError, OpErrorKind, OpResult, Part, Prepare,
    ReadPart, ReadPurpose, Seen, Span, Step, StepKind, Test, Transaction, TxnCommand, TxnId, TxnOutcome, TxnRequest,
    Verdict, Vote,
};
use scatter_core::types::{ClientId, Version};
use std::fmt::Debug;

pub(crate) const ATTEMPT: TxnId = TxnId { client_id: ClientId(1), lane: 2, sequence: 3, revision: Version(4) };
pub(crate) const DECISION: Option<Decision> = Some(Decision { version: Version(7), branch: Branch::Else });
const CONTENTS: Contents = Contents { keys: 3, digest: 8 };

/// Parses a layout. `n` is a byte, `n:w` is a little-endian integer of `w` bytes, and `'s` is a string with its length.
pub(crate) fn layout(text: &str) -> Vec<u8> {
    let field = |word: &str| match (word, word.strip_prefix('\'')) {
        ("ID", _) => layout("1:16 2:4 3:8 4:8"),
        ("PART", _) => layout("1:4 'k 5:2 2 1 3"),
        ("VOTE", _) => layout("1 6:2  0 9:8 1:4 2:2 4 1  0 0:8 0:4"),
        (_, Some(text)) => [&(text.len() as u32).to_le_bytes(), text.as_bytes()].concat(),
        (_, None) => {
            let (number, width) = word.split_once(':').unwrap_or((word, "1"));
            number.parse::<i128>().unwrap().to_le_bytes()[..width.parse().unwrap()].to_vec()
        }
    };
    text.split_whitespace().flat_map(field).collect()
}

#[track_caller]
pub(crate) fn pin<T: Encode + Decode + PartialEq + Debug>(value: T, expected: &str) {
    let bytes = Bytes::from(layout(expected));
    assert_eq!(value.to_bytes(), bytes, "{value:?}");
    assert!((0..bytes.len()).all(|end| T::from_all(bytes.slice(..end)).is_err()), "a prefix of {value:?} decodes");
    assert_eq!(T::from_all(bytes), Ok(value));
}

fn named(name: &'static str) -> Key {
    Key::new(name).unwrap()
}

fn part() -> Part {
    let kind = StepKind::Do { branch: Branch::Then, action: Action::Delete };
    Part { steps: vec![Step { key: named("k"), index: 5, kind }] }
}

fn vote() -> Vote {
    let then = BranchVote { error: None, read_bytes: 9, results: vec![(2, OpResult::Deleted { existed: true })] };
    Vote { failed: Some(6), then, otherwise: BranchVote::default() }
}

fn commands() -> Vec<(TxnCommand, &'static str)> {
    let (id, prepared) = (ATTEMPT, vec![vec![named("p")]]);
    let claimed = Idempotency { key: "i".into(), method: b'T', digest: 8 };
    let idempotency = Some(claimed.clone());
    let commit =
        Commit { id, anchor: named("k"), idempotency, part: part(), prepared, revision: Version(6), vote: vote() };
    let prepare = Prepare { id, anchor: named("a"), timeout_ms: 1_000, part: part() };
    vec![
        (TxnCommand::Commit { commit }, "17 ID 'k 1 'i 84 8:16 PART 1:4 1:4 'p 6:8 VOTE"),
        (TxnCommand::Prepare { prepare: prepare.clone() }, "16 ID 'a 1000:4 PART"),
        (TxnCommand::Claim { prepare, idempotency: claimed }, "22 ID 'a 1000:4 PART 'i 84 8:16"),
        (TxnCommand::Resolve { id, decision: DECISION, keys: vec![named("k")] }, "18 ID 1 7:8 2 1:4 'k"),
        (TxnCommand::Abort { id, anchor: named("k") }, "19 ID 'k"),
        (TxnCommand::Forget { records: vec![(named("k"), id)] }, "20 1:4 'k ID"),
    ]
}

fn outcomes() -> Vec<(TxnOutcome, &'static str)> {
    let (revision, error) = (Version(7), Some(OpError { index: 3, kind: OpErrorKind::Overflow }));
    let verdict = Verdict { version: revision, failed: Some(2), error, replayed: true, results: "r".into() };
    vec![
        (TxnOutcome::Prepared { revision, vote: vote().into() }, "32 7:8 VOTE"),
        (TxnOutcome::Read { revision, digest: 8, vote: vote().into() }, "33 7:8 8:16 VOTE"),
        (TxnOutcome::Decided { verdict }, "34 7:8 1 2:2 1 3:2 2 1 'r"),
        (TxnOutcome::Cut { at: 2 }, "35 2:2"),
        (TxnOutcome::Aborted, "36"),
        (TxnOutcome::IdempotencyMismatch, "37"),
        (TxnOutcome::Stale { revision }, "38 7:8"),
        (TxnOutcome::Unknown, "39"),
        (TxnOutcome::Blocked, "40"),
        (TxnOutcome::Full, "41"),
        (TxnOutcome::Unsupported, "42"),
        (TxnOutcome::Resolved { remaining: vec![named("k")] }, "43 1:4 'k"),
        (TxnOutcome::Settled { decision: DECISION }, "44 1 7:8 2"),
        (TxnOutcome::Scanned { ranges: vec![(2, CONTENTS)], vote: vote().into() }, "46 1:4 2:2 3:4 8:16 VOTE"),
        (TxnOutcome::RangesTooLarge, "47"),
        (TxnOutcome::Divide { at: named("k") }, "48 'k"),
        (TxnOutcome::Anchored { anchor: named("k") }, "49 'k"),
    ]
}

#[test]
fn requests_keep_their_layout() {
    for (command, expected) in commands() {
        assert!(Command::from_all(command.to_bytes()).is_err(), "an older release must not decode {command:?}");
        pin(command, expected);
    }
    pin(TxnRequest::Command { command: "c".into(), wait_ms: 9 }, "1 'c 9:4");
    for (tag, purpose) in (1..).zip([ReadPurpose::Optimistic, ReadPurpose::Validate, ReadPurpose::Prepared]) {
        let read = ReadPart { key: named("k"), part: part(), purpose };
        pin(TxnRequest::Read { read }, &format!("2 'k PART {tag}"));
    }
    pin(StepKind::If { test: Test::Version { version: Version(7) } }, "1 1 7:8");
    pin(Test::Value { value: "v".into() }, "3 'v");
    pin(Test::AtLeast { bound: -2 }, "4 -2:8");
    pin(Test::AtMost { bound: 2 }, "5 2:8");
    pin(Action::Put { value: "v".into(), ttl_ms: Some(9) }, "2 'v 1 9:8");
    pin(Action::Add { by: -2, ttl_ms: None }, "4 -2:8 0");
    // Idempotency records store a digest of this layout.
    let (conditions, then) = (vec![(named("a"), Test::Exists { exists: true })], vec![(named("b"), Action::Get)]);
    pin(Transaction { conditions, then, otherwise: Vec::new() }, "1:4 'a 2 1 1:4 'b 1 0:4");
}

#[test]
fn outcomes_keep_their_layout() {
    outcomes().into_iter().for_each(|(outcome, expected)| pin(CommandOutcome::Txn(outcome), expected));
    pin(CommandOutcome::Write(Outcome::Malformed), "11");
    let attributes = Attributes::default();
    let row = KeyRow { attributes, version: Version(7), modified: LogTime(8), ttl_ms: Some(9), value: "v".into() };
    pin(OpResult::Got { row: Some(row) }, "2 1 7:8 8:8 1 9:8 'v");
    pin(vec![OpResult::Put, OpResult::Omitted, OpResult::Added { number: -2 }], "3:4 1 3 5 -2:8");
    pin(vec![OpErrorKind::NotANumber, OpErrorKind::ReadsTooLarge], "2:4 1 3");
}

#[test]
fn spans_keep_their_layout() {
    let span = Span { start: named("d/"), end: named("d0") };
    pin(Test::Range { end: named("d0"), contents: CONTENTS }, "7 'd0 3:4 8:16");
    pin(SpanLock { span: span.clone(), id: ATTEMPT, continues: true }, "'d/ 'd0 ID 1");
    assert_eq!(Seen { span, contents: CONTENTS }.token(), layout("1 'd/ 'd0 3:4 8:16"));
}

#[test]
fn stored_records_keep_their_layout() {
    let (mut ring, mut stored) = (Ring::new(&[]), Vec::new());
    commands()[..2].iter().for_each(|(command, _)| _ = ring.send(command));
    let mut collect = |key: &[u8], value: &[u8]| {
        stored.extend(key.ends_with(&layout("ID")).then(|| (key.to_vec(), value.to_vec())));
        Visit::Continue
    };
    ring.store.scan(&[], &[u8::MAX], &mut collect).unwrap();
    // The tablet, the keyspace, the position and its terminator, the kind, and the attempt.
    let at = |kind: u8| [&layout("84 0:7 1 5")[..], &named("k").position().0, &[0, 1, kind], &layout("ID")].concat();
    let (intent, record) = (layout("1 1 'k ID 'a 8:8 1000:4 1 3 0"), layout("1 2 'k ID 7:8 2 1:4 1:4 'p"));
    assert_eq!(stored, [(at(1), intent), (at(2), record)]);
}

#[test]
fn extreme_numbers_do_not_break_a_group() {
    for (command, _) in commands() {
        for at in 1..command.to_bytes().len() - 7 {
            let mut bytes = command.to_bytes().to_vec();
            bytes[at..at + 8].fill(u8::MAX);
            let mut ring = Ring::new(&[]);
            ring.append(FIRST, EntryKind::Commands, &vec![Bytes::from(bytes)]);
            assert!(ring.state(FIRST).revision.0 < 1 << 63, "offset {at} of {command:?}");
        }
    }
}

/// Returns random bytes, or a valid encoding with a few changed bytes.
fn damaged() -> impl Strategy<Value = Bytes> {
    let texts = commands().into_iter().map(|(_, text)| text).chain(outcomes().into_iter().map(|(_, text)| text));
    let changes = vec((any::<Index>(), prop_oneof![0..6u8, any::<u8>()]), 0..3);
    let changed = (select(Vec::from_iter(texts.map(layout))), changes).prop_map(|(mut bytes, changes)| {
        changes.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
        bytes
    });
    prop_oneof![5 => changed, 1 => vec(any::<u8>(), 0..80)].prop_map(Bytes::from)
}

fn is_rejected_or_canonical<T: Encode + Decode>(bytes: &Bytes) -> bool {
    T::from_all(bytes.clone()).ok().is_none_or(|value| value.to_bytes() == *bytes)
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("proptest-regressions")))]

    #[test]
    fn arbitrary_bytes_are_decoded_and_applied_safely(inputs in vec(damaged(), 1..60)) {
        for bytes in &inputs {
            prop_assert!(is_rejected_or_canonical::<TxnCommand>(bytes));
            prop_assert!(is_rejected_or_canonical::<TxnRequest>(bytes));
            prop_assert!(is_rejected_or_canonical::<CommandOutcome>(bytes));
            prop_assert!(is_rejected_or_canonical::<Intent>(bytes) && is_rejected_or_canonical::<CommitRecord>(bytes));
        }
        let mut ring = Ring::new(&[]);
        prop_assert_eq!(ring.append(FIRST, EntryKind::Commands, &inputs).len(), inputs.len());
        ring.audit();
    }
}
