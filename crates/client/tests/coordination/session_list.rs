//! Tests session lists that span many groups, or end because time is short.

use super::node::Fault;
use super::{HOUR, start, within};
use scatter_protocol::ring::Position;
use scatter_wire::Refusal;
use std::time::Duration;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn slow_pages_advance_without_revealing_a_boundary() {
    let (node, client) = start().await;
    let sessions = client.sessions("ada");
    let id = sessions.create(HOUR, None).await.unwrap();
    // The session lies between the boundaries and the cursor that stands for them.
    let at = id.key().position().0;
    for key in ["/secret-1", "/secret-2"] {
        node.split(Position([&at, key.as_bytes()].concat().into()));
    }
    let slow_page = async |from| {
        let until = Instant::now() + Duration::from_secs(6);
        node.inject(move |_, _| (Instant::now() < until).then_some(Fault::Reject(Refusal::Sealed)));
        let page = sessions.list(from, 9, Some(Duration::from_secs(10))).await.unwrap();
        (Vec::from_iter(page.sessions.iter().map(|session| session.id)), page.next)
    };
    let cursor = Some(Position(at.slice(..2)));
    assert_eq!(slow_page(None).await, (vec![], cursor.clone()));
    assert_eq!(slow_page(cursor).await, (vec![id], None));
}

#[tokio::test(start_paused = true)]
async fn groups_are_asked_in_parallel_and_listed_in_order() {
    let (node, outdated) = start().await;
    let mut ids = Vec::new();
    for _ in 0..40 {
        ids.push(outdated.sessions("ada").create(HOUR, None).await.unwrap());
    }
    ids.sort_by_key(|id| id.key().position());
    let groups = Vec::from_iter((1..128).map(|index| node.split(Position(vec![2 * index].into()))));
    let client = node.new_client().await;
    for client in [&outdated, &client] {
        let (mut listed, mut from) = (Vec::new(), Some(Position::first()));
        while from.is_some() {
            let page = client.sessions("ada").list(from, 7, None).await.unwrap();
            listed.extend(page.sessions.iter().map(|session| session.id));
            from = page.next;
        }
        assert_eq!(listed, ids);
    }
    // The first six rounds cover 63 groups.
    node.inject(move |group, _| groups[62..].contains(&group).then_some(Fault::Hang));
    assert!(within(1, client.sessions("ada").list(None, 99, Some(HOUR))).await.is_none());
    assert_eq!(node.state().unanswered.len(), 32);
}
