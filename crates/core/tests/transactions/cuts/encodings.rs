//! The byte layouts of cut commands, outcomes and cursors, and their limits. An existing layout must never change.

use super::at_start;
use crate::transactions::encodings::{ATTEMPT, DECISION, layout, pin};
use scatter_core::command::CommandOutcome;
use scatter_core::cut::{
    CutAction, CutCommand, CutCursor, CutId, CutOutcome, CutScope, GroupMark, MAX_CUT_TRANSACTIONS, MAX_FLOOR,
    MissingView,
};
use scatter_core::group::MAX_MEMBERS;
use scatter_core::ring::{KeyRange, MAX_POSITION_BYTES, Position};
use scatter_core::scan::Scan;
use scatter_core::types::{GroupId, NodeId, RangeVersion, Slot, Version};
use xxhash_rust::xxh3::xxh3_64;

const CUT: CutId = CutId { request: 171, attempt: 2 };

fn expand(text: &str) -> String {
    text.replace("CUT", "171:8 2").replace("MARK", "1:8 2:8 'a 'b 3:8 4:8 5:8 1:4 6:8 7:8 8:8")
}

fn position(text: &str) -> Position {
    Position(text.to_owned().into())
}

fn mark() -> GroupMark {
    GroupMark {
        group: GroupId(1),
        slot: Slot(2),
        served: KeyRange { start: position("a"), end: position("b") },
        range_version: RangeVersion(3),
        revision: Version(4),
        clock: Version(5),
        members: vec![NodeId(6)],
        keys: 7,
        bytes: 8,
    }
}

fn pin_action(decisions: usize, ttl_ms: u32) -> CutAction {
    CutAction::Pin { id: CUT, held: mark(), decisions: vec![(ATTEMPT, DECISION.unwrap()); decisions], ttl_ms }
}

fn cursor() -> CutCursor {
    CutCursor { from: position("a"), to: Some(position("b")), ..super::cursor(CUT, GroupId(3), Slot(4)) }
}

#[test]
fn layouts_are_stable() {
    let scope = CutScope { account: 1, user: 2, scan: Scan::all() };
    for (action, text) in [
        (CutAction::Probe { id: CUT }, "1 CUT"),
        (CutAction::Hold { id: CUT, hold_ms: 9 }, "2 CUT 9:4"),
        (pin_action(1, 9), "3 CUT MARK 1:4 ID 7:8 2 9:4"),
        (CutAction::Renew { id: CUT, ttl_ms: 9 }, "4 CUT 9:4"),
        (CutAction::Free { id: CUT }, "5 CUT"),
        (CutAction::ProbeMark { id: CUT, has_views: true }, "12 CUT 1"),
        (
            CutAction::Mark { id: CUT, held: mark(), decisions: Vec::new(), ttl_ms: 9, to: Version(7) },
            "13 CUT MARK 0:4 9:4 7:8",
        ),
        (CutAction::RaiseFloor { above: Version(9) }, "6 9:8"),
        (CutAction::RecordBackup { age_ms: 1, keys: 2, bytes: 3 }, "7 1:8 2:8 3:8"),
        (CutAction::RecordRestorePoint { age_ms: 1, every_ms: 2 }, "14 1:8 2:8"),
        (CutAction::CheckContinuity { since: Version(9) }, "15 9:8"),
        (CutAction::PinAlone { id: CUT, ttl_ms: 9 }.within(Some(&scope)), "17 1:8 2:8 0:4 0 0:4 0 16 CUT 9:4"),
    ] {
        pin(CutCommand { at: position("p"), action }, &format!("64 'p {}", expand(text)));
    }
    pin(CutCommand { at: position("p"), action: CutAction::RaiseRevision { to: Version(7) } }, "65 'p 9 7:8");
    pin(CutCommand { at: position("p"), action: CutAction::Resume { reader: 1, to: Version(7) } }, "65 'p 11 1:8 7:8");
    let committed = vec![(ATTEMPT, DECISION.unwrap())];
    for (outcome, text) in [
        (CutOutcome::Done { mark: mark() }, "64 MARK"),
        (CutOutcome::Held { mark: mark(), committed, writers: vec![ATTEMPT] }, "65 MARK 1:4 ID 7:8 2 1:4 ID"),
        (
            CutOutcome::HeldRange {
                mark: mark(),
                committed: Vec::new(),
                writers: vec![ATTEMPT],
                anchors: vec![position("p")],
            },
            "70 MARK 0:4 1:4 ID 1:4 'p",
        ),
        (CutOutcome::Changed, "66"),
        (CutOutcome::TooManyCuts { open: vec![CUT] }, "67 1:4 CUT"),
        (CutOutcome::Unsupported, "68"),
        (CutOutcome::Paused { mark: mark(), anchors: Some(vec![position("p")]) }, "69 MARK 1 1:4 'p"),
    ] {
        pin(CommandOutcome::Cut(Box::new(outcome)), &expand(text));
    }
    pin(MissingView::Pending, "1");
    pin(MissingView::Gone, "2");
    let fields = layout(&expand("2 CUT 3:8 4:8 1:4 1:8 'a 1 'b"));
    assert_eq!(cursor().token(), [&fields[..], &xxh3_64(&fields).to_be_bytes()].concat());
}

#[test]
fn id_has_exactly_one_text_form() {
    assert_eq!(CutId::parse("00000000000000ab02"), Some(CUT));
    for text in ["", "ab02", "00000000000000AB02", "+0000000000000ab02", "100000000000000ab02", "00000000000000ab0g"] {
        assert_eq!(CutId::parse(text), None, "{text}");
    }
}

#[test]
fn damaged_or_foreign_token_is_rejected() {
    let token = cursor().token();
    assert_eq!(CutCursor::from_token(CUT, &token), Some(cursor()));
    assert_eq!(CutCursor::from_token(CutId { attempt: 3, ..CUT }, &token), None);
    assert_eq!(CutCursor::from_token(CUT, &CutCursor { nodes: Vec::new(), ..cursor() }.token()), None);
    for at in 0..token.len() {
        let mut damaged = token.clone();
        damaged[at] ^= 1;
        assert_eq!([&damaged[..], &token[..at]].map(|it| CutCursor::from_token(CUT, it)), [None, None], "byte {at}");
    }
}

#[test]
fn limits_are_exact() {
    for excess in [0, 1] {
        let (long, ttl_ms) = (position(&"x".repeat(MAX_POSITION_BYTES + excess)), 86_400_000 + excess as u32);
        let commands = [
            CutCommand { at: long.clone(), action: CutAction::Probe { id: CUT } },
            at_start(CutAction::Hold { id: CUT, hold_ms: 2_000 + excess as u32 }),
            at_start(pin_action(MAX_CUT_TRANSACTIONS + excess, 1)),
            at_start(pin_action(0, ttl_ms)),
            at_start(CutAction::Renew { id: CUT, ttl_ms }),
            at_start(CutAction::RaiseFloor { above: Version(MAX_FLOOR.0 + excess as u64) }),
        ];
        assert_eq!(commands.map(|command| command.is_well_formed()), [excess == 0; 6]);
        let cursors = [
            CutCursor { nodes: vec![NodeId(1); MAX_MEMBERS + excess], ..cursor() },
            CutCursor { from: long.clone(), ..cursor() },
            CutCursor { to: Some(long), ..cursor() },
        ];
        assert_eq!(cursors.map(|cursor| CutCursor::from_token(CUT, &cursor.token()).is_some()), [excess == 0; 3]);
    }
}
