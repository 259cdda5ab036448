//! Tests the requests that a node's admission control refuses.

use super::stalled::{prepared, until};
use super::txn::validated;
use super::{config, put, start};
use crate::fake::{Cluster, Fault, Neighbour};
use scatter_client::txn::TxnError;
use scatter_client::{Client, Key, ReadOptions, Reason, WriteError};
use scatter_protocol::codec::Decode as _;
use scatter_protocol::txn::{OpResult, TxnCommand, TxnRequest};

#[tokio::test]
async fn shed_write_is_not_retried() {
    let (cluster, client) = start().await;
    cluster.inject(Fault::Shed);
    let result = put(&client, "a").await;
    assert!(matches!(result, Err(WriteError::NotApplied { reason: Reason::Overloaded { .. } })), "{result:?}");
    assert_eq!(cluster.group.lock().arrived.len(), 1);
}

#[tokio::test]
async fn shed_retry_of_an_applied_write_is_never_reported_as_not_applied() {
    for refusals in [1, 100] {
        let (cluster, client) = start().await;
        cluster.inject(Fault::ApplyThenUnknown);
        (0..refusals).for_each(|_| cluster.inject(Fault::Shed));
        let result = put(&client, "a").await;
        assert!(matches!((refusals, &result), (1, Ok(_)) | (100, Err(WriteError::Unknown { .. }))), "{result:?}");
        assert_eq!(cluster.group.lock().applied.len(), 1);
    }
}

#[tokio::test]
async fn shed_transaction_sends_a_release_only_if_it_may_hold_locks() {
    // The `Prepare` is shed, succeeds, or loses its reply. The next request is shed.
    for prepare in [None, Some(prepared(OpResult::Put)), Some(None)] {
        let cluster = Cluster::start(3).await;
        *cluster.neighbour.lock() = Some(Neighbour { pending_polls: 0, all_vote: true });
        let client = Client::connect(config(vec![cluster.address(1)])).await.expect("a ring").with_leader_reads();
        until(|| client.ring().routes().len() == 2).await;
        let pairs = [0, u8::MAX].map(|hash| {
            let mut keys = (0..u32::MAX).flat_map(|nth| Key::new(nth.to_string()));
            (keys.find(|key| key.position().0[0] == hash).expect("a key"), "value".into())
        });
        let may_hold_locks = prepare.is_some();
        cluster.script(std::iter::once(validated(None)).chain(prepare));
        (0..100).for_each(|_| cluster.inject(Fault::Shed));
        let result = client.put_many(&pairs).await;
        assert!(matches!(result, Err(TxnError::NotApplied { reason: Reason::Overloaded { .. } })), "{result:?}");

        // A release is sent during the first read, and so precedes the second on the connection.
        for _ in 0..2 {
            client.get(&pairs[0].0, ReadOptions::default()).await.expect("a reply");
        }
        let decode = |request: &TxnRequest| match request {
            TxnRequest::Command { command, .. } => TxnCommand::from_all(command.clone()).ok(),
            TxnRequest::Read { .. } => None,
        };
        let commands: Vec<_> = cluster.group.lock().txn_requests.iter().filter_map(decode).collect();
        assert!(matches!(commands[..], [TxnCommand::Prepare { .. }, ..]), "{commands:?}");
        let has_release = commands.iter().any(|command| matches!(command, TxnCommand::Resolve { decision: None, .. }));
        assert_eq!(has_release, may_hold_locks, "{commands:?}");
    }
}
