//! Tests the default settings with nodes behind long and thin links.

use super::clock::ignore_host_stalls;
use super::slow_link::slow_link;
use super::stalled::{prepared, until};
use super::txn::{decided, validated};
use super::{LONG_TIMEOUT, config, key, put};
use crate::fake::{Cluster, Neighbour};
use bytes::Bytes;
use scatter_client::{Client, Consistency, Key, NodeId, ReadOptions, Version, WriteOptions};
use scatter_protocol::codec::Decode as _;
use scatter_protocol::txn::{OpResult, TxnCommand, TxnRequest};
use scatter_wire::ReadSource;
use std::sync::Arc;
use std::time::Duration;

/// The link needs a second for this value.
fn large_value() -> Bytes {
    vec![7; 1_000_000].into()
}

/// Starts one node for each round trip. The first one leads.
async fn start(round_trips_ms: &[u64], prepare: impl FnOnce(&Cluster)) -> (Arc<Cluster>, Client) {
    ignore_host_stalls();
    let (cluster, mut seeds) = (Cluster::start(round_trips_ms.len() as u64).await, Vec::new());
    prepare(&cluster);
    for (id, round_trip_ms) in (1..).zip(round_trips_ms) {
        seeds.push(slow_link(cluster.address(id), *round_trip_ms).await);
    }
    let client = Client::connect(config(seeds)).await.expect("a ring");
    (cluster, client)
}

#[tokio::test]
async fn node_that_is_farther_than_the_timeouts_is_reached_and_not_suspected() {
    let (_cluster, client) = start(&[600], |_| {}).await;
    client.describe(NodeId(1)).await.expect("a description");
    let searches = client.metrics().value("searches");
    put(&client, "a").await.expect("written");
    assert_eq!(client.metrics().value("searches"), searches);
}

#[tokio::test]
async fn distant_member_does_not_slow_the_failover_among_near_ones() {
    let (cluster, client) = start(&[0, 0, 0], |_| {}).await;
    cluster.kill(3).await;
    let hidden = cluster.run_node(NodeId(3), &format!("{}:0", cluster.host)).await;
    let far = slow_link(hidden, 400).await;
    cluster.set_address(3, &far);
    while client.describe(NodeId(3)).await.is_err() {
        client.describe(NodeId(1)).await.expect("the new address");
    }
    assert!(client.timeout_for_all_nodes(Duration::ZERO) >= Duration::from_secs(2));
    cluster.freeze(1, true);
    cluster.elect(2);
    let begun = tokio::time::Instant::now();
    put(&client, "a").await.expect("written");
    assert!(begun.elapsed() < Duration::from_millis(400), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn slow_download_is_not_repeated_and_fails_no_query() {
    let fill = |cluster: &Cluster| drop(cluster.group.lock().data.insert("a".into(), (large_value(), Version(1))));
    let (cluster, client) = start(&[10, 10], fill).await;
    let (name, options) = (key("a"), ReadOptions { consistency: Consistency::Any, ..ReadOptions::default() });
    let (read, description) = tokio::join!(client.get(&name, options), async {
        until(|| !cluster.group.lock().reads_by.is_empty()).await;
        let busy = cluster.group.lock().reads_by[0];
        client.describe(busy).await
    });
    assert_eq!(read.expect("read").found.map(|found| found.value.len()), Some(1_000_000));
    description.expect("the reply follows the value");
    assert_eq!(cluster.group.lock().reads_by.len(), 1);
}

#[tokio::test]
async fn small_write_overtakes_a_large_one_which_is_sent_once() {
    let (cluster, client) = start(&[20], |_| {}).await;
    let sent = || client.connection_metrics().bytes_sent.load(std::sync::atomic::Ordering::Relaxed);
    let (large, small) = tokio::join!(client.put(key("a"), large_value(), WriteOptions::default()), async {
        until(|| sent() > 50_000).await;
        put(&client, "b").await
    });
    assert!(small.expect("written").version < large.expect("written").version);
    assert_eq!(cluster.group.lock().arrived.len(), 2);
}

#[tokio::test]
async fn live_follower_gets_time_to_ask_a_distant_leader() {
    let prepare = |cluster: &Cluster| {
        cluster.zones.lock().insert(NodeId(2), "near".into());
        let mut group = cluster.group.lock();
        (group.holds_slow, group.leader_source) = (true, Some(ReadSource::Quorum));
    };
    let (cluster, client) = start(&[200, 0], prepare).await;
    client.set_zone("near");
    client.survey(LONG_TIMEOUT).await;
    while cluster.group.lock().member_reads.is_empty() {
        client.get(&key("a"), ReadOptions::default()).await.expect("read");
    }
    let (slow, fallbacks) = (key("slow"), client.metrics().value("member_fallbacks"));
    let read = tokio::time::timeout(Duration::from_millis(600), client.get(&slow, ReadOptions::default()));
    read.await.expect_err("the follower holds the read");
    assert!(fallbacks.is_some() && client.metrics().value("member_fallbacks") == fallbacks);
}

#[tokio::test]
async fn intents_outlast_the_round_trips_and_the_transfers() {
    let split = |cluster: &Cluster| *cluster.neighbour.lock() = Some(Neighbour { pending_polls: 0, all_vote: true });
    let (cluster, client) = start(&[300], split).await;
    let owner = |key: &Key| client.ring().owner(&key.position()).map(|route| route.group);
    let mut keys = (0..).map(|number| Key::new(format!("{number}/k")).expect("a key"));
    let first = keys.next().expect("endless");
    let second = keys.find(|key| owner(key) != owner(&first)).expect("two groups");
    for (bytes, minimum_ms) in [(1, 1500), (100_000, 16_000)] {
        cluster.script([validated(None), prepared(OpResult::Put), decided(None, Vec::new())]);
        client.put_many(&[(first.clone(), vec![0; bytes].into()), (second.clone(), "v".into())]).await.expect("done");
        let timeout_ms = cluster.group.lock().txn_requests.drain(..).find_map(|request| {
            let TxnRequest::Command { command, .. } = request else { return None };
            let Ok(TxnCommand::Prepare { prepare }) = TxnCommand::from_all(command) else { return None };
            Some(prepare.timeout_ms)
        });
        assert!(timeout_ms >= Some(minimum_ms), "{timeout_ms:?}");
        // The next transaction probes again.
        tokio::time::sleep(scatter_protocol::txn::RESPONSIVE_FOR).await;
    }
}

#[tokio::test]
async fn failure_to_connect_names_the_address_and_the_step() {
    let cluster = Cluster::start(1).await;
    cluster.freeze(1, true);
    let client = Client::start(config(vec![cluster.address(1)])).expect("a client");
    let expected = format!("unready; cannot connect to {}: the Scatter handshake timed out", cluster.address(1));
    until(|| client.with_connect_failures("unready").starts_with(&expected)).await;
    cluster.freeze(1, false);
    client.ready(LONG_TIMEOUT).await.expect("a ring");
    assert_eq!(client.with_connect_failures("unready"), "unready");
}
