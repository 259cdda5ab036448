//! Tests the pages of a session list that end because time is short.

use super::node::Fault;
use super::{HOUR, start};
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
