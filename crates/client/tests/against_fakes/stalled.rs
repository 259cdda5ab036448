//! Tests that requests for a key that stays unavailable leave lanes, windows and memory for other requests.

use super::txn::{decided, validated};
use super::{LONG_TIMEOUT, config, key, put};
use crate::fake::{Cluster, Fault};
use futures::future::join_all;
use scatter_client::txn::{Op, Txn, TxnError};
use scatter_client::{Client, ClientConfig, ReadOptions, Reason, Version, WriteError, WriteOptions};
use scatter_protocol::codec::Decode as _;
use scatter_protocol::time::LogTime;
use scatter_protocol::txn::{BranchVote, KeyRow, OpResult, TxnCommand, TxnOutcome, TxnRequest, Vote};
use scatter_wire::Refusal;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SEALED: &str = "p/sealed";
const CUT: Option<TxnOutcome> = Some(TxnOutcome::Cut { at: 1 });

/// Starts a cluster that rejects [`SEALED`], and a client whose requests do not time out during a test.
async fn start(lanes: u32, max_in_flight: usize) -> (Arc<Cluster>, Client) {
    let cluster = Cluster::start(3).await;
    cluster.group.lock().sealed_key = Some(key(SEALED));
    let config = ClientConfig { lanes, max_in_flight, timeout: 10 * LONG_TIMEOUT, ..config(vec![cluster.address(1)]) };
    (cluster, Client::connect(config).await.expect("a ring").with_leader_reads())
}

pub(super) async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(LONG_TIMEOUT, wait).await.expect("the condition becomes true");
}

fn vote(result: OpResult) -> Box<Vote> {
    Box::new(Vote { then: BranchVote { results: vec![(0, result)], ..BranchVote::default() }, ..Vote::default() })
}

pub(super) fn prepared(result: OpResult) -> Option<TxnOutcome> {
    Some(TxnOutcome::Prepared { revision: Version(7), vote: vote(result) })
}

fn read(bytes: usize) -> Option<TxnOutcome> {
    let row = Some(KeyRow {
        version: Version(7),
        modified: LogTime(7),
        ttl_ms: None,
        value: vec![0; bytes].into(),
        attributes: Default::default(),
    });
    Some(TxnOutcome::Read { revision: Version(7), digest: 0, vote: vote(OpResult::Got { row }) })
}

#[tokio::test]
async fn sealed_writes_are_shed_until_half_of_the_lanes_are_free() {
    let (cluster, client) = start(4, 100).await;
    let (results, ()) = tokio::join!(join_all((0..4).map(|_| put(&client, SEALED))), async {
        until(|| client.lanes_in_use() == 1).await;
        cluster.group.lock().sealed_key = None;
    });
    let shed = results.iter().filter(|it| matches!(it, Err(WriteError::NotApplied { reason: Reason::Sealed { .. } })));
    assert_eq!((shed.count(), results.iter().flatten().count()), (3, 1));
}

#[tokio::test]
async fn busy_client_sheds_a_sealed_read_but_not_at_once() {
    let ((_cluster, client), begun) = (start(100, 2).await, std::time::Instant::now());
    let result = timeout(LONG_TIMEOUT, client.get(&key(SEALED), ReadOptions::default())).await.expect("shed");
    assert!(matches!(result.expect_err("sealed").reason, Reason::Sealed { .. }));
    assert!(begun.elapsed() >= Duration::from_millis(900));
}

#[tokio::test]
async fn sealed_write_that_may_be_applied_is_not_shed_or_restarted() {
    let (cluster, client) = start(1, 1).await;
    cluster.inject(Fault::ApplyThenUnknown);
    // The backoffs add up to more than a second.
    (0..16).for_each(|_| cluster.inject(Fault::Reject(Refusal::Sealed)));
    client.put(key("a"), vec![0; 100_000].into(), WriteOptions::default()).await.expect("written");
    assert_eq!(cluster.group.lock().applied.len(), 1);
}

#[tokio::test]
async fn sealed_large_writes_leave_the_write_window() {
    let (cluster, client) = start(100, 100).await;
    let put = |name| client.put(key(name), vec![0; 1 << 20].into(), WriteOptions::default());
    let (results, ()) = tokio::join!(join_all((0..9).map(|_| put(SEALED))), async {
        timeout(LONG_TIMEOUT, put("a")).await.expect("space in the window").expect("written");
        // Only the writes that fit into the separate window are repeated.
        until(|| client.lanes_in_use() == 4).await;
        cluster.group.lock().sealed_key = None;
    });
    assert_eq!((results.iter().flatten().count(), cluster.group.lock().applied.len()), (9, 10));
}

#[tokio::test]
async fn values_of_unfinished_transactions_are_bounded() {
    let (cluster, client) = start(1024, 1024).await;
    let mut holders = Vec::new();
    for _ in 0..64 {
        cluster.script([CUT, read(4 << 20)]);
        let client = client.clone();
        holders.push(tokio::spawn(async move { client.get_many(&[key("p/a"), key(SEALED)]).await }));
        until(|| cluster.group.lock().txn_outcomes.is_empty()).await;
    }
    let get_and_delete = |bytes| {
        cluster.script([CUT, prepared(OpResult::Omitted), read(bytes), decided(None, Vec::new())]);
        client.commit(Txn::new().then([Op::get(&key("p/a")), Op::delete(&key("p/b"))]))
    };
    let error = get_and_delete(100_000).await.err();
    assert!(matches!(error, Some(TxnError::NotApplied { reason: Reason::Overloaded { .. } })), "{error:?}");
    until(|| cluster.group.lock().txn_outcomes.is_empty()).await;
    let Some(TxnRequest::Command { command, .. }) = cluster.group.lock().txn_requests.pop() else { panic!("a read") };
    assert!(matches!(TxnCommand::from_all(command), Ok(TxnCommand::Resolve { decision: None, .. })));

    get_and_delete(64 << 10).await.expect("small reads are exempt");
    cluster.script([read(4 << 20)]);
    client.commit(Txn::new().then([Op::get(&key("p/a"))])).await.expect("a read of one group is exempt");

    cluster.group.lock().sealed_key = None;
    for holder in holders {
        assert_eq!(holder.await.expect("no panic"), Err(TxnError::Unsupported), "the holder was not shed");
    }
    get_and_delete(4 << 20).await.expect("the memory is free again");
}

#[tokio::test]
async fn dropped_transaction_finishes_after_a_cut() {
    let (cluster, client) = start(100, 100).await;
    cluster.script([CUT, validated(None), prepared(OpResult::Put), decided(None, Vec::new())]);
    let pairs = [(key("p/a"), "1".into()), (key(SEALED), "2".into())];
    tokio::select! {
        result = client.put_many(&pairs) => panic!("the anchor is sealed: {result:?}"),
        () = until(|| client.metrics().value("sealed") > Some(0)) => {}
    }
    cluster.group.lock().sealed_key = None;
    until(|| client.in_flight() == 0).await;
    assert_eq!((cluster.commits().len(), client.lanes_in_use()), (2, 0));
}
