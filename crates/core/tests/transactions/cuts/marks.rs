//! Marks over the whole ring.

use super::{ID, at_start};
use crate::harness::shipped_level;
use crate::transactions::fixtures::{key, plain_put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::cut::{Cut, CutAction, CutCommand, CutCoordinator, CutFailure, CutKind};
use scatter_core::group::Limits;
use scatter_core::types::{FeatureLevel, Version};
use std::time::Duration;

const AHEAD: Version = Version(1_000_000);

fn coordinator(kind: CutKind, request: u64) -> CutCoordinator {
    CutCoordinator::of_kind(kind, request, Duration::from_millis(250), Duration::from_secs(60), [])
}

impl Ring {
    /// Returns a ring whose second group begins at key 5, and has far higher versions than the first.
    pub(in crate::transactions) fn skewed() -> Self {
        let mut ring = Self::new(&[5]);
        ring.route(&CutCommand { at: key(5).position(), action: CutAction::RaiseFloor { above: AHEAD } }).unwrap();
        ring
    }

    pub(in crate::transactions) fn take_mark(&mut self, kind: CutKind, request: u64) -> Result<Cut, CutFailure> {
        self.complete(coordinator(kind, request), |ring, call| ring.route(&call.command))
    }
}

#[test]
fn later_writes_of_a_lagging_group_are_above_the_mark() {
    for kind in [CutKind::Marked, CutKind::MarkOnly] {
        let mut ring = Ring::skewed();
        ring.apply(FIRST, &plain_put(1, "before"));
        let cut = ring.take_mark(kind, 1).unwrap();
        ring.apply(FIRST, &plain_put(1, "after"));
        let found = ring.applier.read(FIRST, &key(1)).unwrap().unwrap();
        assert_eq!((cut.version, found.version), (AHEAD, AHEAD.next()));
        if kind == CutKind::Marked {
            assert_eq!(ring.cut_values(&cut), ["before"]);
        } else {
            assert_eq!(ring.open_cuts(), []);
        }
    }
}

#[test]
fn write_repeat_or_other_mark_fails_only_the_attempt() {
    let interruptions: [fn(&mut Ring, &CutCommand); 4] = [
        |ring, _| _ = ring.apply(FIRST, &plain_put(1, "x")),
        |ring, _| ring.split(&key(2)),
        |ring, command| _ = ring.route(command),
        |ring, _| _ = ring.take_mark(CutKind::MarkOnly, 2).unwrap(),
    ];
    for interrupt in interruptions {
        let mut ring = Ring::skewed();
        let result = ring.complete(coordinator(CutKind::Marked, 1), |ring, call| {
            if matches!(&call.command.action, CutAction::Mark { id: ID, held, .. } if held.group == FIRST) {
                interrupt(ring, &call.command);
            }
            ring.route(&call.command)
        });
        let cut = result.unwrap();
        assert_eq!((cut.id.attempt, ring.open_cuts()), (1, vec![cut.id]));
        assert!(ring.groups().into_iter().all(|group| ring.state(group).revision == cut.version));
    }
}

#[test]
fn open_cuts_prevent_only_marks_with_views() {
    let mut ring = Ring::skewed();
    let open = [1, 2].map(|request| ring.cut(request).unwrap().id);
    assert_eq!(ring.take_mark(CutKind::Marked, 3), Err(CutFailure::TooManyCuts(open.into())));
    assert_eq!(ring.take_mark(CutKind::MarkOnly, 4).unwrap().version, ring.state(SECOND).revision);
    assert_eq!(ring.open_cuts(), open);
}

#[test]
fn mark_below_its_level_pauses_no_group() {
    let mut ring = Ring::with(&[], Limits::default(), FeatureLevel::INTEGRITY);
    let result = ring.complete(coordinator(CutKind::MarkOnly, 1), |ring, call| {
        assert_eq!(call.command.action, CutAction::ProbeMark { id: ID, has_views: false });
        ring.route(&call.command)
    });
    assert!(result.is_err());
}

#[test]
fn mark_below_its_level_or_above_all_versions_is_malformed() {
    for (level, to) in [(FeatureLevel::INTEGRITY, AHEAD), (shipped_level(), Version(u64::MAX))] {
        let mut ring = Ring::with(&[], Limits::default(), level);
        let CutAction::Pin { id, held, decisions, ttl_ms } = ring.hold(ID).action else { panic!("not a pin") };
        assert_eq!(ring.route(&at_start(CutAction::Mark { id, held, decisions, ttl_ms, to })), None);
        assert!(ring.state(FIRST).revision < to);
    }
}
