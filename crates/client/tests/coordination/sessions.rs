//! Tests the requests of sessions, and sessions that keep themselves alive.

use super::node::{Fault, txn_command};
use super::{HOUR, key, pass, put, start, within};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use scatter_client::session::{BoundPut, SessionError, SessionId, Sessions};
use scatter_client::txn::{Op, Txn, TxnError};
use scatter_client::{Condition, Outcome, Reason};
use scatter_protocol::ring::Position;
use scatter_protocol::session::{KeptAlive, MIN_TTL, SessionCommand, SessionOutcome};
use scatter_protocol::txn::{TxnCommand, TxnOutcome};
use scatter_wire::ClientBody;
use std::future::pending;
use std::time::Duration;
use tokio::time::Instant;

fn is_keep_alive(body: &ClientBody) -> bool {
    matches!(txn_command(body), Some(TxnCommand::Session { command: SessionCommand::KeepAlive { .. } }))
}

/// Returns new sessions in ring order.
async fn create(sessions: &Sessions, count: usize) -> Vec<SessionId> {
    let mut ids = try_join_all((0..count).map(|_| sessions.create(HOUR, None))).await.unwrap();
    ids.sort_by_key(|id| id.key().position());
    ids
}

fn lock_request(session: SessionId) -> BoundPut {
    let idempotency_key = Some(session.to_string().into());
    BoundPut { key: key("lock"), value: Bytes::new(), session, condition: Condition::Absent, idempotency_key }
}

#[tokio::test(start_paused = true)]
async fn bad_input_is_rejected_and_other_owners_see_nothing() {
    let (_node, client) = start().await;
    let (ada, bob) = (client.sessions("ada"), client.sessions("bob"));
    let id = ada.create(HOUR, None).await.unwrap();
    let long_name = client.sessions(vec![0; 257]).keep_alive(id, None).await.err();
    for error in [ada.create(MIN_TTL / 2, None).await.err(), ada.create(Duration::MAX, None).await.err(), long_name] {
        assert!(matches!(error, Some(SessionError::NotApplied { reason: Reason::Malformed(_) })), "{error:?}");
    }
    assert_eq!(bob.keep_alive(id, None).await, Err(SessionError::NotFound));
    assert_eq!(bob.end(id, None).await, Err(SessionError::NotFound));
    assert_eq!(bob.put_when(lock_request(id), HOUR, None, pending()).await, Err(SessionError::NotFound));
    assert_eq!(bob.list(None, 9, None).await.unwrap().sessions, []);
    assert_eq!(bob.list_all(None, 9, None).await.unwrap().sessions, [ada.inspect(id, None).await.unwrap()]);
}

#[tokio::test(start_paused = true)]
async fn pages_cross_groups_and_the_last_has_no_cursor() {
    let (node, client) = start().await;
    let sessions = client.sessions("");
    let ids = create(&sessions, 7).await;
    [2, 6].into_iter().for_each(|at| _ = node.split(ids[at].key().position()));
    sessions.end(ids[6], None).await.unwrap();
    let first = sessions.list(None, 3, None).await.unwrap();
    let second = sessions.list(first.next, 3, None).await.unwrap();
    let listed: Vec<_> = first.sessions.iter().chain(&second.sessions).map(|session| session.id).collect();
    assert_eq!((&listed[..], second.next), (&ids[..6], None));
}

#[tokio::test(start_paused = true)]
async fn keep_alives_linger_only_under_load() {
    let (node, client) = start().await;
    let sessions = &client.sessions("");
    let (id, begun) = (sessions.create(HOUR, None).await.unwrap(), Instant::now());
    for _ in 0..3 {
        assert_eq!(sessions.keep_alive(id, None).await, Ok(HOUR));
    }
    assert_eq!((begun.elapsed(), node.take_count(is_keep_alive)), (Duration::ZERO, 3));
    let renewals = (0..2_000).map(|index| async move {
        tokio::time::sleep(Duration::from_millis(index / 2)).await;
        sessions.keep_alive(id, None).await
    });
    try_join_all(renewals).await.unwrap();
    assert!((10..13).contains(&node.take_count(is_keep_alive)));
}

#[tokio::test(start_paused = true)]
async fn keep_alives_follow_a_split_and_pass_a_hung_group() {
    let (node, client) = start().await;
    let sessions = client.sessions("");
    let ids = create(&sessions, 4).await;
    let second = node.split(ids[2].key().position());
    let renew =
        || join_all(ids.iter().map(async |id| within(1, sessions.keep_alive(*id, None)).await == Some(Ok(HOUR))));
    assert_eq!(renew().await, [true; 4]);
    node.inject(move |group, _| (group != second).then_some(Fault::Hang));
    assert_eq!(renew().await, [false, false, true, true]);
}

#[tokio::test(start_paused = true)]
async fn end_waits_until_the_keys_are_gone() {
    let (node, client) = start().await;
    let sessions = client.sessions("");
    let id = sessions.create(HOUR, None).await.unwrap();
    let bind = Txn::new().then([Op::put_bound(&key("a"), "1", id)]);
    client.commit(bind.clone()).await.unwrap();
    node.inject(|_, body| txn_command(body).filter(|it| it.routing_key().unwrap().bytes() == "a").map(|_| Fault::Hang));
    assert_eq!((within(5, sessions.end(id, None)).await, node.value(&key("a"))), (Some(Ok(false)), Some("1".into())));
    node.heal();
    assert_eq!((sessions.end(id, Some(HOUR)).await, node.value(&key("a"))), (Ok(true), None));
    assert_eq!(client.commit(bind).await, Err(TxnError::SessionNotFound));
}

#[tokio::test(start_paused = true)]
async fn repeated_put_does_not_wait_for_its_own_lock() {
    let (node, client) = start().await;
    let sessions = client.sessions("");
    let ids = create(&sessions, 2).await;
    let group = node.split(key("lock").position());
    let request = async |id, wait| within(1, sessions.put_when(lock_request(id), wait, None, pending())).await.unwrap();
    let first = request(ids[0], HOUR).await.unwrap();
    let Outcome::Written { version, created: true } = first.outcome else { panic!("{first:?}") };
    assert_eq!((first.served.group, &request(ids[0], HOUR).await.unwrap()), (group, &first));
    let held = Outcome::ConditionFailed { index: 0, current: Some(version) };
    assert_eq!(request(ids[1], Duration::ZERO).await.unwrap().outcome, held);
    sessions.end(ids[0], None).await.unwrap();
    assert_eq!(request(ids[0], HOUR).await, Ok(first));
}

#[tokio::test(start_paused = true)]
async fn waiting_put_ends_with_its_session() {
    let (node, client) = start().await;
    let sessions = client.sessions("");
    let id = sessions.create(HOUR, None).await.unwrap();
    put(&client, "lock", "held").await;
    let mut waiting = Box::pin(sessions.put_when(lock_request(id), HOUR, None, pending()));
    assert_eq!(within(1, &mut waiting).await, None);
    sessions.end(id, None).await.unwrap();
    assert_eq!(within(5, waiting).await, Some(Err(SessionError::NotFound)));
    assert!(node.state().waits.is_empty());
}

#[tokio::test(start_paused = true)]
async fn last_handle_ends_the_session() {
    let (node, client) = start().await;
    let session = client.session(HOUR).await.unwrap();
    assert!(session.put(&key("a"), "1").await.unwrap().created);
    assert!(!session.put(&key("a"), "2").await.unwrap().created);
    for (handle, value) in [(session.clone(), Some("2".into())), (session, None)] {
        drop(handle);
        pass(1).await;
        assert_eq!(node.value(&key("a")), value);
    }
}

#[tokio::test(start_paused = true)]
async fn session_is_lost_before_it_can_expire_and_stays_lost() {
    let (node, client) = start().await;
    let session = client.session(Duration::from_secs(90)).await.unwrap();
    pass(301).await;
    assert_eq!(node.take_count(is_keep_alive), 10);
    node.inject(|_, _| Some(Fault::LoseReply));
    assert_eq!((within(79, session.lost()).await, within(2, session.lost()).await), (None, Some(())));
    node.heal();
    pass(60).await;
    assert!(session.is_lost());
    assert_eq!(session.put(&key("a"), "1").await, Err(SessionError::NotFound));
}

#[tokio::test(start_paused = true)]
async fn session_survives_a_short_outage_and_notices_its_end() {
    let (node, client) = start().await;
    let session = client.session(Duration::from_secs(90)).await.unwrap();
    node.inject(|_, _| Some(Fault::Hang));
    pass(75).await;
    node.heal();
    assert_eq!(within(90, session.lost()).await, None);
    client.sessions("").end(session.id(), None).await.unwrap();
    assert_eq!(within(31, session.lost()).await, Some(()));
}

#[tokio::test(start_paused = true)]
async fn sealed_session_delays_no_other_keep_alive() {
    let (node, client) = start().await;
    let sessions = client.sessions("");
    let [sealed, other] = create(&sessions, 2).await[..] else { panic!("expected two sessions") };
    node.inject(move |_, body| {
        let TxnCommand::Session { command: SessionCommand::KeepAlive { sessions } } = txn_command(body)? else {
            return None;
        };
        let result = |id| if id == sealed { KeptAlive::NotServed } else { KeptAlive::Alive { ttl_ms: 2_000 } };
        let results = sessions.iter().map(|session| result(session.id)).collect();
        Some(Fault::Answer(TxnOutcome::Session { outcome: SessionOutcome::KeptAlive { results } }))
    });
    let mut retried = Box::pin(sessions.keep_alive(sealed, None));
    let both = tokio::join!(within(3, &mut retried), within(1, sessions.keep_alive(other, None)));
    assert_eq!(both, (None, Some(Ok(MIN_TTL))));
    node.heal();
    assert_eq!(within(1, retried).await, Some(Ok(HOUR)));
}

#[tokio::test(start_paused = true)]
async fn put_without_a_permit_keeps_waiting_and_can_be_stopped() {
    let (node, client) = start().await;
    let sessions = client.sessions("");
    let request = lock_request(sessions.create(HOUR, None).await.unwrap());
    node.inject(|_, body| txn_command(body).map(|_| Fault::Hang));
    let stopped = within(7, sessions.put_when(request.clone(), HOUR, None, pass(6))).await;
    let expired = within(8, sessions.put_when(request.clone(), MIN_TTL, None, pending())).await;
    for result in [stopped, expired] {
        assert!(matches!(result, Some(Err(SessionError::NotApplied { .. }))), "{result:?}");
    }
    let mut waiting = Box::pin(sessions.put_when(request, HOUR, None, pending()));
    assert_eq!((within(12, &mut waiting).await, client.lanes_in_use()), (None, 0));
    put(&client, "lock", "taken meanwhile").await;
    node.heal();
    assert_eq!(within(12, &mut waiting).await, None);
    client.delete(key("lock"), scatter_client::WriteOptions::default()).await.unwrap();
    assert!(matches!(waiting.await.unwrap().outcome, Outcome::Written { .. }));
}

#[tokio::test(start_paused = true)]
async fn new_sessions_avoid_a_lost_group() {
    let (node, _) = start().await;
    let lost = node.split(Position(vec![0xa0; 8].into()));
    let sessions = node.new_client().await.sessions("");
    node.inject(move |group, _| (group == lost).then_some(Fault::LoseReply));
    for _ in 0..40 {
        sessions.create(HOUR, Some(Duration::from_secs(1))).await.unwrap();
        pass(2).await;
    }
    node.heal();
    assert_eq!(sessions.list(None, 99, None).await.unwrap().sessions.len(), 40, "no unused session is left");
}

#[tokio::test(start_paused = true)]
async fn transaction_locks_nothing_while_one_of_its_groups_is_lost() {
    let ((node, _), keys) = (start().await, ["bank/a", "bank/m", "bank/z"].map(key));
    let groups = keys.each_ref().map(|key| node.split(key.position()));
    let (client, transfer) = (node.new_client().await, Txn::new().then(keys.iter().map(|key| Op::add(key, 1))));
    let is_prepare = |body: &ClientBody| matches!(txn_command(body), Some(TxnCommand::Prepare { .. }));
    for lost in groups {
        node.heal();
        client.commit(transfer.clone()).await.unwrap();
        assert_eq!(node.take_count(is_prepare), 2);
        pass(2).await;
        node.inject(move |group, _| (group == lost).then_some(Fault::Hang));
        assert!(matches!(client.commit(transfer.clone()).await, Err(TxnError::NotApplied { .. })));
        assert_eq!(node.take_count(is_prepare), 0);
    }
}
