use super::*;

const A: SessionId = SessionId { nonce: 1, created: Version(1) };
const B: SessionId = SessionId { nonce: 2, created: Version(1) };
const ENDED: SessionId = SessionId { nonce: 3, created: Version(1) };
const CURRENT: Version = Version(7);

fn key() -> Key {
    layout::key("k").unwrap()
}

fn stored(session: Option<SessionId>) -> Option<Entry> {
    let (created, modified) = (Some(Version(5)), Some(CURRENT));
    Some(Entry {
        value: Some("old".into()),
        stored_bytes: 3,
        meta: layout::meta(u64::MAX, 3),
        session,
        created,
        modified,
        is_permanent: false,
    })
}

/// Plans verbs on one key, with only the declared inputs.
fn run(verbs: &[Verb], value: &'static str, entry: Option<Entry>, marker: Option<Entry>) -> Plan {
    let ops = Vec::from_iter(verbs.iter().map(|&verb| Op { verb, key: key(), value: value.into(), flags: u64::MAX }));
    let mut before = State::from([(key(), entry), (layout::marker(&key()), marker)]);
    before.retain(|key, _| ops.iter().flat_map(Op::inputs).any(|input| input == *key));
    let a = Terms { on_end: OnEnd::Keep, delay_ms: Some(9) };
    plan(&ops, &before, &[(A, a), (B, Terms { on_end: OnEnd::Delete, delay_ms: None })].into())
}

/// Returns the writes of the key and its marker, with `None` for a delete.
fn lifetimes(plan: &Plan) -> Vec<Option<Lifetime>> {
    let lifetime = |action: &_| if let Action::ExtendedPut { lifetime, .. } = action { Some(*lifetime) } else { None };
    plan.writes.values().map(lifetime).collect()
}

#[test]
fn each_verb_checks_its_condition() {
    use Refusal::*;
    for (verb, absent_free_held) in [
        (Verb::Set, [None; 3]),
        (Verb::Delete, [None; 3]),
        (Verb::GetOrEmpty, [None; 3]),
        (Verb::Get, [Some(Absent), None, None]),
        (Verb::Cas(Version(0)), [None, Some(Exists), Some(Exists)]),
        (Verb::Cas(CURRENT), [Some(Absent), None, None]),
        (Verb::Cas(Version(5)), [Some(Absent), Some(Index), Some(Index)]),
        (Verb::DeleteCas(Version(0)), [None, Some(Index), Some(Index)]),
        (Verb::DeleteCas(CURRENT), [None; 3]),
        (Verb::CheckIndex(Version(0)), [Some(Absent), Some(Index), Some(Index)]),
        (Verb::CheckNotExists, [None, Some(Exists), Some(Exists)]),
        (Verb::CheckSession(Some(A)), [Some(Absent), Some(NotHolder), None]),
        (Verb::CheckSession(None), [Some(Absent), None, Some(NotHolder)]),
        (Verb::Lock(A), [None; 3]),
        (Verb::Lock(B), [None, None, Some(Held)]),
        (Verb::Lock(ENDED), [Some(InvalidSession); 3]),
        (Verb::Unlock(A), [Some(Absent), Some(NotHolder), None]),
        (Verb::Unlock(B), [Some(Absent), Some(NotHolder), Some(NotHolder)]),
    ] {
        let plans = [None, stored(None), stored(Some(A))].map(|entry| run(&[verb], "new", entry, None));
        assert!(plans.iter().all(|plan| plan.writes.is_empty() != (verb.writes() && plan.refusals.is_empty())));
        assert_eq!(plans.map(|plan| plan.refusals.first().map(|(_, why)| *why)), absent_free_held, "{verb:?}");
    }
}

#[test]
fn identical_write_changes_nothing() {
    let plan = run(&[Verb::Set, Verb::Lock(A), Verb::Cas(CURRENT)], "old", stored(Some(A)), stored(Some(A)));
    assert!(plan.writes.is_empty() && plan.results[2].1.modified == Some(CURRENT));
}

#[test]
fn last_write_carries_the_binding_of_earlier_ones() {
    let bound = |session, on_end| Some(Lifetime::Bound { session, permit: Version(0), on_end });
    let unbound = Some(Lifetime::Unbound { ttl_ms: None });
    for (verbs, writes, locks) in [
        (&[Verb::Set][..], vec![Some(Lifetime::Retained)], 3),
        (&[Verb::Lock(A), Verb::Set], vec![bound(A, OnEnd::Keep)], 3),
        (&[Verb::Unlock(A), Verb::Set], vec![unbound, None], 3),
        (&[Verb::Delete, Verb::Set], vec![unbound, None], 0),
        (&[Verb::Unlock(A), Verb::Lock(B)], vec![bound(B, OnEnd::Delete), None], 4),
        (&[Verb::Delete, Verb::Lock(A)], vec![bound(A, OnEnd::Keep), bound(A, OnEnd::Expire { ttl_ms: 9 })], 1),
    ] {
        let plan = run(verbs, "new", stored(Some(A)), stored(Some(A)));
        assert_eq!(lifetimes(&plan), writes, "{verbs:?}");
        assert_eq!(plan.results.last().unwrap().1.numbers(), (u64::MAX, locks), "{verbs:?}");
    }
}

#[test]
fn nothing_shortens_a_lock_delay() {
    assert_eq!(lifetimes(&run(&[Verb::Delete], "", stored(None), stored(Some(ENDED)))), [None]);
    assert_eq!(run(&[Verb::Delete, Verb::Lock(B)], "", stored(None), stored(None)).refusals, [(1, Refusal::Delayed)]);
    assert_eq!(run(&[Verb::Lock(B)], "", None, stored(Some(ENDED))).refusals, [(0, Refusal::Delayed)]);
    assert!(run(&[Verb::Unlock(ENDED)], "", stored(Some(ENDED)), stored(Some(ENDED))).writes.is_empty());
}

#[test]
fn operations_see_earlier_writes_and_fail_together() {
    let plan = run(&[Verb::Get, Verb::Set, Verb::Get], "new", stored(None), None);
    let values = Vec::from_iter(plan.results.into_iter().map(|(_, entry)| entry.value));
    assert_eq!(values, [Some("old".into()), None, Some("new".into())]);
    let plan = run(&[Verb::Set, Verb::Cas(CURRENT), Verb::Delete, Verb::Get], "new", stored(None), None);
    assert_eq!(plan.refusals, [(1, Refusal::Index), (3, Refusal::Absent)]);
    assert!(plan.writes.is_empty() && plan.results.is_empty());
}

#[test]
fn lock_replaces_the_marker_of_a_live_session_that_lost_the_key() {
    let delayed = Lifetime::Bound { session: A, permit: Version(0), on_end: OnEnd::Expire { ttl_ms: 9 } };
    for entry in [None, stored(None)] {
        assert_eq!(lifetimes(&run(&[Verb::Lock(A)], "", entry.clone(), stored(Some(B))))[1], Some(delayed));
        assert_eq!(lifetimes(&run(&[Verb::Lock(B)], "", entry, stored(Some(A))))[1], None);
    }
}
