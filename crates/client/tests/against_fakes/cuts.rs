//! Tests cuts: retries, clean-up, limits, and the choice of nodes for pages.

use super::{LONG_TIMEOUT, config, start};
use crate::fake::{Cluster, GROUP, NEIGHBOUR, Neighbour};
use futures::{FutureExt as _, TryStreamExt as _};
use scatter_client::{Client, CutError, NodeId, Position, Reason, Scan, ScanOptions};
use scatter_protocol::cut::{Cut, CutAction, CutCursor, CutId, CutKind, CutOutcome, MissingView};
use scatter_protocol::scan::PageLimits;
use scatter_protocol::types::Slot;
use scatter_wire::Refusal;
use std::time::Duration;

const ID: CutId = CutId { request: 1, attempt: 0 };
const SHORT: Option<Duration> = Some(Duration::from_millis(300));

async fn take(client: &Client, timeout: Option<Duration>) -> Result<Cut, CutError> {
    client.take_cut(CutKind::Plain, Duration::from_millis(250), Duration::from_secs(60), timeout).await
}

/// Reads a page from one of `nodes`, and returns the node that served it.
async fn read(client: &Client, nodes: &[u64], timeout: Option<Duration>) -> Result<u64, CutError> {
    let nodes = nodes.iter().copied().map(NodeId).collect();
    let cursor = CutCursor { id: ID, group: GROUP, slot: Slot(9), nodes, from: Position::first(), to: None };
    Ok(client
        .cut_page(None, &cursor, PageLimits::default(), timeout)
        .await?
        .rows
        .iter()
        .next()
        .expect("a row")
        .version
        .0)
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LONG_TIMEOUT, wait).await.expect("the condition becomes true");
}

fn frees(cluster: &Cluster) -> usize {
    cluster.cuts.lock().actions.iter().filter(|action| matches!(action.step(), CutAction::Free { .. })).count()
}

#[tokio::test]
async fn cut_finds_a_new_group_and_a_new_leader() {
    let (cluster, client) = start().await;
    *cluster.neighbour.lock() = Some(Neighbour { pending_polls: 0, all_vote: true });
    cluster.elect(3);
    let cut = take(&client, None).await.expect("a cut");
    assert_eq!(cut.parts.iter().map(|part| part.cursor.group).collect::<Vec<_>>(), [GROUP, NEIGHBOUR]);
    client.sweep(CutAction::Renew { id: cut.id, ttl_ms: 1 }, None).await.expect("renewed");
    assert_eq!(frees(&cluster), 0);
}

#[tokio::test]
async fn renewal_succeeds_while_any_node_may_have_the_cut() {
    let cluster = Cluster::start(3).await;
    cluster.cuts.lock().missing.extend([1, 2, 3].map(|node| (NodeId(node), MissingView::Gone)));
    cluster.add_non_member(9, &cluster.run_node(NodeId(9), &format!("{}:0", cluster.host)).await);
    let client = Client::connect(config(vec![cluster.address(2)])).await.expect("a ring");
    assert_eq!(client.sweep(CutAction::Renew { id: ID, ttl_ms: 1 }, None).await, Ok(()));
}

#[tokio::test]
async fn every_interrupted_attempt_is_freed() {
    let (cluster, client) = start().await;
    cluster.cuts.lock().pins.extend(vec![CutOutcome::Changed; 6]);
    assert_eq!(take(&client, None).await, Err(CutError::Interrupted));
    until(|| frees(&cluster) == 5).await;
    assert_eq!(take(&client, None).await.expect("a cut").id.attempt, 1);
}

#[tokio::test]
async fn abandoned_cuts_are_limited_and_freed() {
    let (cluster, client) = start().await;
    (0..8).for_each(|_| assert_eq!(take(&client, None).now_or_never(), None));
    assert!(matches!(take(&client, None).await, Err(CutError::Other(Reason::Overloaded { .. }))));
    client.sweep(CutAction::Renew { id: ID, ttl_ms: 1 }, None).await.expect("sweeps have their own limit");
    until(|| frees(&cluster) == 8).await;
}

#[tokio::test]
async fn cut_waits_for_the_pause_budget() {
    let (cluster, client) = start().await;
    cluster.cuts.lock().refusal = Some(Refusal::Overloaded);
    let refill = async {
        until(|| cluster.cuts.lock().actions.len() > 6).await;
        cluster.cuts.lock().refusal = None;
    };
    tokio::join!(take(&client, None), refill).0.expect("a cut");
}

#[tokio::test]
async fn page_skips_a_frozen_node_and_then_avoids_it() {
    let (cluster, client) = start().await;
    client.survey(LONG_TIMEOUT).await;
    let first = read(&client, &[1, 2, 3], None).await.expect("a page");
    for is_frozen in [true, false] {
        cluster.freeze(first, is_frozen);
        assert_ne!(read(&client, &[1, 2, 3], None).await.expect("a page"), first);
    }
}

#[tokio::test]
async fn page_waits_for_a_lagging_node() {
    let (cluster, client) = start().await;
    cluster.cuts.lock().missing.extend([(NodeId(1), MissingView::Gone), (NodeId(2), MissingView::Pending)]);
    let catch_up = async {
        until(|| cluster.cuts.lock().page_requests.len() > 4).await;
        cluster.cuts.lock().missing.clear();
    };
    assert_eq!(tokio::join!(read(&client, &[1, 2], None), catch_up).0, Ok(2));
}

#[tokio::test]
async fn page_finds_a_node_that_is_in_no_group() {
    let (cluster, client) = start().await;
    cluster.add_non_member(9, &cluster.run_node(NodeId(9), &format!("{}:0", cluster.host)).await);
    assert_eq!(read(&client, &[9], None).await, Ok(9));
}

#[tokio::test]
async fn part_is_lost_only_if_no_node_can_have_it() {
    let (cluster, client) = start().await;
    cluster.cuts.lock().missing.insert(NodeId(1), MissingView::Gone);
    let address = cluster.kill(3).await;
    assert!(matches!(read(&client, &[1, 3], SHORT).await, Err(CutError::Group { group: GROUP, .. })));
    assert_eq!(read(&client, &[1, 77], None).await, Err(CutError::Lost), "the cluster does not know node 77");
    cluster.run_node(NodeId(4), &address).await;
    cluster.add_non_member(4, &address);
    assert_eq!(read(&client, &[1, 3], None).await, Err(CutError::Lost), "node 4 has replaced node 3");
}

#[tokio::test]
async fn snapshot_is_freed_at_its_end_and_when_it_is_dropped() {
    let (cluster, client) = start().await;
    let snapshot = || client.scan_snapshot(Scan::all(), ScanOptions::default());
    let pages: Vec<_> = snapshot().try_collect().await.expect("all pages");
    assert_eq!((pages.len(), frees(&cluster)), (1, 1));
    snapshot().try_next().await.expect("no error").expect("a page");
    until(|| frees(&cluster) == 2).await;
    assert!(cluster.cuts.lock().actions.iter().all(|action| action.scope().is_some()));
    cluster.cuts.lock().pins.push_back(CutOutcome::TooManyCuts { open: Vec::new() });
    assert_eq!(snapshot().try_next().await, Err(CutError::TooManySnapshots));
}
