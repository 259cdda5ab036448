//! Tests that the permit of an earlier request does not hide the end of its session.

use super::node::{Fault, Node, txn_command};
use super::{HOUR, key, pass, put, start};
use scatter_client::session::{BoundPut, SessionError, SessionId};
use scatter_client::{Client, Condition, Outcome, WriteOptions};
use scatter_protocol::session::SessionCommand;
use scatter_protocol::txn::TxnCommand;
use scatter_wire::ClientBody;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

const WAIT: Duration = Duration::from_millis(500);

fn is_bind(body: &ClientBody) -> bool {
    matches!(txn_command(body), Some(TxnCommand::Session { command: SessionCommand::Bind { .. } }))
}

fn is_revoke(body: &ClientBody) -> bool {
    matches!(txn_command(body), Some(TxnCommand::Session { command: SessionCommand::Revoke { .. } }))
}

/// Returns true if the put is written, and false if its condition fails.
async fn request(client: &Client, session: SessionId, condition: Condition) -> Result<bool, SessionError> {
    let put = BoundPut { key: key("lock"), value: "bound".into(), session, condition, idempotency_key: None };
    let reply = client.sessions("").put_when(put, WAIT, None, pending()).await?;
    Ok(matches!(reply.outcome, Outcome::Written { .. }))
}

async fn lock_and_unlock(client: &Client, id: SessionId) {
    assert_eq!(request(client, id, Condition::Absent).await, Ok(true));
    client.delete(key("lock"), WriteOptions::default()).await.unwrap();
}

async fn start_with_permit() -> (Arc<Node>, Client, SessionId) {
    let (node, client) = start().await;
    let id = client.sessions("").create(HOUR, None).await.unwrap();
    lock_and_unlock(&client, id).await;
    assert_eq!(node.take_count(is_bind), 1);
    (node, client, id)
}

#[tokio::test(start_paused = true)]
async fn session_that_another_client_has_ended_is_not_found() {
    let (node, client, id) = start_with_permit().await;
    assert_eq!(node.new_client().await.sessions("").end(id, None).await, Ok(true));
    node.split(key("lock").position());
    assert_eq!(request(&client, id, Condition::Absent).await, Err(SessionError::NotFound));
    assert_eq!(node.value(&key("lock")), None);
}

#[tokio::test(start_paused = true)]
async fn held_lock_does_not_hide_the_end_of_the_session() {
    let (node, client, id) = start_with_permit().await;
    put(&client, "lock", "held").await;
    assert_eq!(request(&client, id, Condition::Absent).await, Ok(false));
    assert_eq!(node.new_client().await.sessions("").end(id, None).await, Ok(true));
    assert_eq!(request(&client, id, Condition::Absent).await, Err(SessionError::NotFound));
}

#[tokio::test(start_paused = true)]
async fn ended_session_replaces_no_value_during_its_cleanup() {
    let (node, client, id) = start_with_permit().await;
    let version = put(&client, "lock", "plain").await;
    node.inject(|_, body| is_revoke(body).then_some(Fault::Hang));
    assert_eq!(node.new_client().await.sessions("").end(id, Some(WAIT)).await, Ok(false));
    for condition in [Condition::Always, Condition::Exists, Condition::VersionIs { version }] {
        assert_eq!(request(&client, id, condition).await, Err(SessionError::NotFound));
    }
    node.heal();
    pass(3).await;
    assert_eq!(node.value(&key("lock")).unwrap(), "plain");
}

#[tokio::test(start_paused = true)]
async fn ended_session_gets_no_lock_during_its_cleanup() {
    let (node, client, id) = start_with_permit().await;
    node.inject(|_, body| is_revoke(body).then_some(Fault::Hang));
    assert_eq!(node.new_client().await.sessions("").end(id, Some(WAIT)).await, Ok(false));
    assert_eq!(request(&client, id, Condition::Absent).await, Err(SessionError::NotFound));
}
