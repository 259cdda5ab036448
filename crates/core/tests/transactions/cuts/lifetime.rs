//! A node keeps a bounded number of cuts, each for a bounded time.

use super::{ID, TTL_MS, at_start, cursor};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::cut::{CutAction, CutFailure, CutId, CutOutcome, MAX_CUTS, MissingView};
use scatter_core::time::Instant;

fn at(millis: u32) -> Instant {
    Instant(u64::from(millis) * 1_000_000)
}

/// Returns a ring of two groups with a cut that was taken at time 0.
fn with_cut() -> Ring {
    let mut ring = Ring::new(&[5]);
    ring.cut(ID.request).unwrap();
    assert_eq!(ring.applier.expire_cuts(at(0)), Some(at(TTL_MS)));
    ring
}

/// Renews the cut in the first group only.
fn renew(ring: &mut Ring, ttl_ms: u32) {
    ring.route(&at_start(CutAction::Renew { id: ID, ttl_ms })).unwrap();
}

#[test]
fn node_limits_its_open_cuts() {
    let mut ring = Ring::new(&[5]);
    let pin = ring.hold(CutId { request: 100, attempt: 0 });
    let open: Vec<CutId> = (0..MAX_CUTS as u64).map(|request| ring.cut(request).unwrap().id).collect();
    let refusal = Some(CutOutcome::TooManyCuts { open: open.clone() });
    assert_eq!(ring.route(&pin), refusal);
    assert_eq!(ring.route(&at_start(CutAction::Probe { id: CutId { request: 101, attempt: 0 } })), refusal);
    assert_eq!(ring.cut(101), Err(CutFailure::TooManyCuts(open.clone())));
    assert_eq!(ring.open_cuts(), open);
    ring.route(&at_start(CutAction::Free { id: open[0] }));
    ring.cut(101).unwrap();
}

#[test]
fn local_limit_does_not_make_replicas_diverge() {
    let replicas = [false, true].map(|drops_cuts| {
        let mut ring = Ring::new(&[]);
        (0..MAX_CUTS as u64).for_each(|request| _ = ring.cut(100 + request).unwrap());
        if drops_cuts {
            ring.applier.drop_cuts();
        }
        let pin = ring.hold(ID);
        assert_eq!(matches!(ring.route(&pin), Some(CutOutcome::Done { .. })), drops_cuts);
        ring.machine(FIRST).fingerprint()
    });
    assert_eq!(replicas[0], replicas[1]);
}

#[test]
fn late_commands_neither_revive_an_attempt_nor_end_the_next() {
    let (mut ring, next) = (Ring::new(&[]), CutId { attempt: 1, ..ID });
    let [pin, next_pin] = [ID, next].map(|id| ring.hold(id));
    let [free, next_free] = [ID, next].map(|id| at_start(CutAction::Free { id }));
    for (command, open) in [
        (&pin, Some(ID)),
        (&next_pin, Some(next)),
        (&pin, Some(next)),
        (&free, Some(next)),
        (&next_free, None),
        (&next_pin, None),
    ] {
        ring.route(command);
        assert_eq!(ring.open_cuts(), open.as_slice(), "{command:?}");
    }
}

#[test]
fn cut_expires_by_the_nodes_clock_unless_renewed() {
    let mut ring = with_cut();
    assert_eq!(ring.applier.expire_cuts(at(TTL_MS - 1)), Some(at(TTL_MS)));
    renew(&mut ring, 501);
    assert_eq!(ring.applier.expire_cuts(at(TTL_MS - 1)), Some(at(TTL_MS + 500)));
    assert_eq!(ring.applier.expire_cuts(at(TTL_MS + 500)), None);
    renew(&mut ring, TTL_MS);
    assert_eq!(ring.open_cuts(), []);
}

#[test]
fn cut_expires_when_the_log_time_of_every_group_has_passed_its_ttl() {
    let mut ring = with_cut();
    ring.advance_log_time(FIRST, 1_000);
    renew(&mut ring, TTL_MS);
    // Log time can run 5 % fast.
    for (group, millis, open) in [(SECOND, 2 * TTL_MS, 1), (FIRST, TTL_MS + TTL_MS / 20 - 1, 1), (FIRST, 1, 0)] {
        ring.advance_log_time(group, millis);
        ring.applier.expire_cuts(at(0));
        assert_eq!(ring.open_cuts().len(), open);
    }
}

#[test]
fn view_of_a_merged_group_is_renewed_and_expires() {
    let mut ring = with_cut();
    let cursor = cursor(ID, SECOND, ring.state(SECOND).applied);
    ring.merge(SECOND);
    renew(&mut ring, 2 * TTL_MS);
    for (millis, missing) in [(0, None), (TTL_MS, None), (2 * TTL_MS, Some(MissingView::Gone))] {
        ring.applier.expire_cuts(at(millis));
        assert_eq!(ring.applier.cut_view(None, &cursor).err(), missing);
    }
}

#[test]
fn view_is_pending_until_the_pin_and_gone_after_its_end() {
    let ends: [fn(&mut Ring); 3] =
        [Ring::restart, |ring| ring.applier.drop_cuts(), |ring| _ = ring.route(&at_start(CutAction::Free { id: ID }))];
    for end in ends {
        let mut ring = Ring::new(&[]);
        let pin = ring.hold(ID);
        let cursor = cursor(ID, FIRST, ring.state(FIRST).applied.next());
        assert_eq!(ring.applier.cut_view(None, &cursor).err(), Some(MissingView::Pending));
        ring.route(&pin);
        assert_eq!(ring.applier.cut_view(None, &cursor).err(), None);
        end(&mut ring);
        assert_eq!(ring.applier.cut_view(None, &cursor).err(), Some(MissingView::Gone));
    }
}
