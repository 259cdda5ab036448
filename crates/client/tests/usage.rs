//! Tests which voters get the queries for usage.

use crate::fake::Cluster;
use scatter_client::usage::UsageError;
use scatter_client::{Client, ClientConfig, Key, NodeId};
use scatter_protocol::usage::{Purpose, RecordQuery};
use std::time::Duration;

/// A timeout that a passing test never reaches.
const LONG: Duration = Duration::from_secs(600);

async fn connect(cluster: &Cluster) -> Client {
    let (cluster_name, seeds) = ("fake".into(), vec![cluster.address(1)]);
    let config = ClientConfig { cluster_name, seeds, patience: LONG, timeout: LONG, ..ClientConfig::default() };
    Client::connect(config).await.expect("a ring")
}

#[tokio::test]
async fn leader_is_polled_until_it_has_counted_and_followers_stand_by() {
    let cluster = Cluster::start(3).await;
    let client = connect(&cluster).await;
    let usage = client.usage_for_quota(b"a/", None).await.expect("measured");
    assert_eq!((usage.keys, usage.is_exact), (1, true));
    while cluster.usage_queries.lock().len() < 4 {
        tokio::task::yield_now().await;
    }
    let mut queries = cluster.usage_queries.lock().clone();
    queries.sort_by_key(|(node, _)| *node);
    let expected = [(1, Purpose::Quota), (1, Purpose::Quota), (2, Purpose::Standby), (3, Purpose::Standby)];
    assert_eq!(queries, expected.map(|(node, purpose)| (NodeId(node), purpose)));
    assert!(matches!(client.usage(b"a", None).await, Err(UsageError::Invalid { .. })));
}

#[tokio::test]
async fn upgraded_voter_answers_for_an_old_leader() {
    let cluster = Cluster::start(4).await;
    cluster.old_nodes.lock().extend([NodeId(1), NodeId(2)]);
    let client = connect(&cluster).await;
    assert_eq!(client.usage(b"a/", None).await.map(|usage| usage.keys), Ok(3));
    let query = RecordQuery::of_extended_put(Key::new("a/1").expect("a key"), "once".into());
    assert_eq!(client.is_recorded(query, None).await, Ok(true));
    cluster.kill(3).await;
    assert_eq!(client.usage(b"a/", None).await.map(|usage| usage.keys), Ok(4));
}

#[tokio::test]
async fn group_without_an_upgraded_voter_is_unsupported() {
    let cluster = Cluster::start(3).await;
    cluster.demote_to_learner(NodeId(3));
    cluster.old_nodes.lock().extend([NodeId(1), NodeId(2)]);
    let client = connect(&cluster).await;
    assert!(matches!(client.usage(b"a/", None).await, Err(UsageError::Unsupported { .. })));
    assert!(matches!(client.largest_partitions(b"", 1, None).await, Err(UsageError::Unsupported { .. })));
}
