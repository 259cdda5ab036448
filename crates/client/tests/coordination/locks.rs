//! Tests locks and elections.

use super::node::{Fault, txn_command};
use super::{HOUR, key, pass, put, start, within};
use futures::StreamExt as _;
use scatter_client::WriteOptions;
use scatter_client::session::SessionError;
use scatter_protocol::txn::TxnCommand;
use scatter_wire::ClientBody;
use std::time::Duration;
use tokio::time::Instant;

fn lose_commit_reply(_: scatter_client::GroupId, body: &ClientBody) -> Option<Fault> {
    matches!(txn_command(body), Some(TxnCommand::Commit { .. })).then_some(Fault::LoseReply)
}

#[tokio::test(start_paused = true)]
async fn hand_overs_keep_the_order_of_arrival_and_cost_one_write() {
    let (node, client) = start().await;
    let mut held = client.session(HOUR).await.unwrap().lock(&key("lock"), "").await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..100 {
        let session = client.session(HOUR).await.unwrap();
        waiters.push(tokio::spawn(async move { session.lock(&key("lock"), "").await.map(|lock| (session, lock)) }));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    pass(7).await;
    let (begun, mut sessions) = (Instant::now(), Vec::new());
    node.state().requests.clear();
    for waiter in waiters {
        let token = held.token();
        held.unlock().await.unwrap();
        let (session, lock) = within(1, waiter).await.expect("the next waiter's turn").unwrap().unwrap();
        assert!(lock.token() > token);
        sessions.push(session);
        held = lock;
    }
    // The further command ends the session of the first holder.
    assert_eq!((node.take_count(|body| txn_command(body).is_some()), begun.elapsed()), (101, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn abandoned_waits_and_dropped_locks_leave_no_key() {
    let (node, client) = start().await;
    let (session, name) = (client.session(HOUR).await.unwrap(), &key("lock"));
    let held = session.try_lock(name, "").await.unwrap().unwrap();
    assert!(session.try_lock(name, "").await.unwrap().is_none());
    assert!(session.lock_within(name, "", Duration::from_secs(7)).await.unwrap().is_none());
    assert!(within(1, session.lock(name, "")).await.is_none());
    pass(1).await;
    assert!(node.state().waits.is_empty());
    node.inject(|_, _| Some(Fault::Hang));
    drop(held);
    pass(20).await;
    node.heal();
    pass(6).await;
    assert_eq!(node.value(name), None);
}

#[tokio::test(start_paused = true)]
async fn unknown_outcome_becomes_a_held_or_a_released_lock() {
    let (node, client) = start().await;
    let (session, awaited, cancelled, tried) = (client.session(HOUR).await.unwrap(), key("a"), key("b"), key("c"));
    node.inject(lose_commit_reply);
    let mut lock = Box::pin(session.lock(&awaited, ""));
    assert!(within(20, &mut lock).await.is_none() && within(1, session.lock(&cancelled, "")).await.is_none());
    assert!(matches!(session.try_lock(&tried, "").await, Err(SessionError::Unknown { .. })));
    let exist = || [&awaited, &cancelled, &tried].map(|key| node.value(key).is_some());
    assert_eq!(exist(), [true; 3]);
    node.heal();
    pass(6).await;
    assert_eq!(exist(), [true, false, false]);
    assert_eq!(within(1, lock).await.unwrap().unwrap().unlock().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn lock_is_lost_with_its_key_and_leaves_the_new_value() {
    let (node, client) = start().await;
    let session = client.session(HOUR).await.unwrap();
    let locks = [session.lock(&key("a"), "").await.unwrap(), session.lock(&key("b"), "").await.unwrap()];
    let mut lost = Box::pin(futures::future::join(locks[0].lost(), locks[1].lost()));
    assert_eq!(within(12, &mut lost).await, None);
    put(&client, "a", "other").await;
    client.delete(key("b"), WriteOptions::default()).await.unwrap();
    assert!(within(1, lost).await.is_some());
    for lock in locks {
        assert_eq!(lock.unlock().await, Err(SessionError::LockLost));
    }
    assert_eq!(node.value(&key("a")).unwrap(), "other");
}

#[tokio::test(start_paused = true)]
async fn observer_sees_each_term_and_proclamation() {
    let (node, client) = start().await;
    let (session, election) = (client.session(HOUR).await.unwrap(), client.election(key("leader")));
    let mut seen = election.observe().map(|leader| leader.unwrap().map_or("-".into(), |found| found.value));
    assert_eq!(seen.next().await.unwrap(), "-");
    let first = election.campaign(&session, "ada").await.unwrap();
    let (mut second, mut lost) = (Box::pin(election.campaign(&session, "bob")), Box::pin(first.lost()));
    assert!(within(1, &mut second).await.is_none() && within(1, &mut lost).await.is_none());
    first.proclaim("ada:1").await.unwrap();
    node.inject(lose_commit_reply);
    assert_eq!(within(1, first.proclaim("ada:2")).await, None);
    node.heal();
    assert_eq!(within(20, lost).await, None);
    first.resign().await.unwrap();
    let second = second.await.unwrap();
    assert_eq!(election.observe().next().await.unwrap().unwrap(), election.leader().await.unwrap());
    put(&client, "leader", "eve").await;
    assert_eq!(second.proclaim("bob:1").await, Err(SessionError::LockLost));
    assert_eq!(seen.take(6).collect::<Vec<_>>().await, ["ada", "ada:1", "ada:2", "-", "bob", "eve"]);
}
