//! Cuts of a range: the groups that they hold, their rows, their owners and their limits.

use super::{ID, TTL_MS, at_start};
use crate::transactions::fixtures::{commit, id, key, lock, plain_put};
use crate::transactions::ring::{FIRST, Ring};
use scatter_core::codec::{Decode, Encode};
use scatter_core::cut::{
    Cut, CutAction, CutCommand, CutCoordinator, CutCursor, CutFailure, CutOutcome, CutProtocol as _, CutScope,
    MAX_ACCOUNT_CUTS, MAX_CUTS, MAX_RANGE_CUTS, MissingView, RANGE_TTL,
};
use scatter_core::ring::Position;
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::time::Instant;
use scatter_core::txn::Routes;
use scatter_core::types::Version;
use std::time::Duration;

/// Returns the scope of the keys 1 to 4.
fn scope(user: u64) -> CutScope {
    CutScope { account: user, user, scan: Scan::all().clipped((key(1).position(), Some(key(5).position()))) }
}

/// Returns a ring in which the keys 0 to 7 have their numbers as values.
fn filled(boundaries: &[usize]) -> Ring {
    let mut ring = Ring::new(boundaries);
    for index in 0..8 {
        let group = ring.owner(&key(index)).unwrap();
        ring.apply(group, &plain_put(index, index.to_string()));
    }
    ring
}

/// Takes a cut without knowing any route. Also returns the positions of its `Hold` commands.
fn take(ring: &mut Ring, user: u64, request: u64) -> (Result<Cut, CutFailure>, Vec<Position>) {
    let (hold, ttl, mut held) = (Duration::from_millis(250), Duration::from_millis(TTL_MS.into()), Vec::new());
    let cut = ring.complete(CutCoordinator::of_range(scope(user), request, hold, ttl, []), |ring, call| {
        if matches!(call.command.action.step(), CutAction::Hold { .. }) {
            held.push(call.command.at.clone());
        }
        ring.route(&call.command)
    });
    (cut, held)
}

fn read(ring: &Ring, scope: Option<&CutScope>, cursor: &CutCursor) -> Result<Vec<String>, MissingView> {
    let page = ring.applier.cut_view(scope, cursor)?.read(cursor, PageLimits::default()).unwrap().unwrap();
    Ok(page.rows.iter().map(|row| String::from_utf8_lossy(row.value.unwrap()).into()).collect())
}

fn values(ring: &Ring, cut: &Cut) -> Vec<String> {
    cut.parts.iter().flat_map(|part| read(ring, Some(&scope(1)), &part.cursor).unwrap()).collect()
}

#[test]
fn cut_holds_the_groups_of_its_range_and_of_its_anchors() {
    for (boundaries, expected) in [(&[3, 6, 8][..], &[1, 3, 9][..]), (&[6, 8][..], &[1, 9][..])] {
        let mut ring = filled(boundaries);
        ring.send(&lock(1, &[2]));
        ring.send(&commit(id(1), &[2], &[9]));
        ring.send(&lock(2, &[4]));
        let (cut, held) = take(&mut ring, 1, 1);
        assert_eq!(values(&ring, &cut.unwrap()), ["1", "3", "3", "4"]);
        assert_eq!(held, Vec::from_iter(expected.iter().map(|index| key(*index).position())));
    }
}

#[test]
fn group_that_decides_all_intents_of_the_range_is_not_held() {
    // The first ring has an intent in the range and its anchor. The second has an intent outside the range.
    for (boundaries, locked, expected) in [(&[][..], 2, ["1", "3", "3", "4"]), (&[8][..], 6, ["1", "2", "3", "4"])] {
        let mut ring = filled(boundaries);
        ring.send(&lock(1, &[locked]));
        ring.send(&commit(id(1), &[locked], &[9]));
        let (cut, held) = take(&mut ring, 1, 1);
        ring.apply(FIRST, &plain_put(1, "later"));
        assert_eq!(values(&ring, &cut.unwrap()), expected);
        assert!(held.is_empty());
    }
}

#[test]
fn repeated_pin_without_a_hold_never_serves_other_data() {
    let mut ring = filled(&[]);
    let cursor = take(&mut ring, 1, ID.request).0.unwrap().parts.remove(0).cursor;
    let pin = at_start(CutAction::PinAlone { id: ID, ttl_ms: TTL_MS }.within(Some(&scope(1))));
    ring.apply(FIRST, &plain_put(1, "later"));
    assert_eq!(ring.route(&pin), Some(CutOutcome::Changed));
    assert_eq!(read(&ring, Some(&scope(1)), &cursor).unwrap(), ["1", "2", "3", "4"]);
    ring.applier.drop_cuts();
    assert!(matches!(ring.route(&pin), Some(CutOutcome::Done { .. })));
    assert_eq!(read(&ring, Some(&scope(1)), &cursor), Err(MissingView::Gone));
}

#[test]
fn forged_cursor_stays_inside_the_range() {
    let mut ring = filled(&[]);
    let cursor = take(&mut ring, 1, 1).0.unwrap().parts.remove(0).cursor;
    let forged = CutCursor { from: Position::first(), to: None, ..cursor };
    assert_eq!(read(&ring, Some(&scope(1)), &forged).unwrap(), ["1", "2", "3", "4"]);
    let other_range = CutScope { scan: Scan::key(&key(7)), ..scope(1) };
    assert_eq!(read(&ring, Some(&other_range), &forged), Err(MissingView::Gone));
}

#[test]
fn same_id_reaches_no_cut_of_another_user_or_of_a_backup() {
    let mut ring = filled(&[]);
    let backup = ring.cut(ID.request).unwrap().parts.remove(0).cursor;
    let own = take(&mut ring, 1, ID.request).0.unwrap().parts.remove(0).cursor;
    let other = scope(2);
    for action in [CutAction::Renew { id: ID, ttl_ms: 0 }, CutAction::Free { id: ID }] {
        for cursor in [&backup, &own] {
            assert_eq!(read(&ring, Some(&other), cursor), Err(MissingView::Gone));
        }
        ring.route(&at_start(action.within(Some(&other))));
        ring.applier.expire_cuts(Default::default());
        assert_eq!(ring.open_cuts(), [ID; 2]);
    }
    ring.route(&at_start(CutAction::Free { id: ID }.within(Some(&scope(1)))));
    assert_eq!([None, Some(1)].map(|account| ring.applier.count_cuts(account)), [1, 0]);
}

#[test]
fn readers_have_their_own_slots() {
    let mut ring = filled(&[]);
    let users = (MAX_RANGE_CUTS / 2 / MAX_ACCOUNT_CUTS) as u64;
    for user in 0..users {
        (0..MAX_ACCOUNT_CUTS as u64).for_each(|request| _ = take(&mut ring, user, request).0.unwrap());
        assert!(matches!(take(&mut ring, user, 100).0, Err(CutFailure::TooManyCuts(_))));
    }
    // The other half of the slots goes to as many accounts.
    let last = users + MAX_RANGE_CUTS as u64 / 2;
    for user in users..last {
        take(&mut ring, user, 0).0.unwrap();
        assert!(matches!(take(&mut ring, user, 100).0, Err(CutFailure::TooManyCuts(_))));
    }
    assert_eq!(take(&mut ring, last, 0).0, Err(CutFailure::TooManyCuts(Vec::new())));
    (0..MAX_CUTS as u64).for_each(|request| _ = ring.cut(request).unwrap());
}

#[test]
fn overdue_cut_gives_way_to_its_own_user() {
    let mut ring = filled(&[]);
    let renew = |ring: &mut Ring, cut: &Cut, user: u64, ttl: Duration| {
        let renew = CutAction::Renew { id: cut.id, ttl_ms: ttl.as_millis() as u32 };
        ring.route(&at_start(renew.within(Some(&scope(user)))));
    };
    let pass = |ring: &mut Ring, seconds: u64| {
        ring.applier.expire_cuts(Instant::default().after(Duration::from_secs(seconds)));
    };
    let foreign = take(&mut ring, 2, 0).0.unwrap();
    renew(&mut ring, &foreign, 2, RANGE_TTL);
    let cuts = Vec::from_iter((0..MAX_ACCOUNT_CUTS as u64).map(|request| take(&mut ring, 1, request).0.unwrap()));
    cuts.iter().for_each(|cut| renew(&mut ring, cut, 1, RANGE_TTL));
    renew(&mut ring, &cuts[0], 1, 2 * RANGE_TTL);
    pass(&mut ring, 0);
    pass(&mut ring, 89);
    assert!(matches!(take(&mut ring, 1, 100).0, Err(CutFailure::TooManyCuts(_))));
    cuts[2..].iter().for_each(|cut| renew(&mut ring, cut, 1, RANGE_TTL));
    pass(&mut ring, 90);
    take(&mut ring, 1, 101).0.unwrap();
    assert_eq!(read(&ring, Some(&scope(1)), &cuts[1].parts[0].cursor), Err(MissingView::Gone));
    assert!(matches!(take(&mut ring, 1, 102).0, Err(CutFailure::TooManyCuts(_))));
    assert_eq!(ring.applier.count_cuts(Some(2)), 1);
}

#[test]
fn only_group_is_not_held_wherever_its_range_starts() {
    let calls = CutCoordinator::of_range(scope(1), 1, Duration::ZERO, RANGE_TTL, [key(3).position()]).take_calls();
    assert!(matches!(&calls[..], [call] if matches!(call.command.action.step(), CutAction::PinAlone { .. })));
}

#[test]
fn scope_admits_only_the_steps_of_a_range_cut() {
    let scope = scope(7);
    let command = |action: CutAction| at_start(action.within(Some(&scope)));
    let free = command(CutAction::Free { id: ID });
    assert!(free.is_well_formed());
    assert_eq!(CutCommand::from_all(free.to_bytes()).unwrap(), free);
    assert_eq!(CutCommand::account_in(&free.to_bytes()), Some(7));
    assert_eq!(CutCommand::account_in(&at_start(CutAction::Free { id: ID }).to_bytes()), None);
    assert!(CutCommand::from_all(command(free.action).to_bytes()).is_err());
    for action in [
        CutAction::RaiseFloor { above: Version(1) },
        CutAction::Hold { id: ID, hold_ms: 1_001 },
        CutAction::Renew { id: ID, ttl_ms: 3_600_001 },
    ] {
        assert!(!command(action).is_well_formed());
    }
}
