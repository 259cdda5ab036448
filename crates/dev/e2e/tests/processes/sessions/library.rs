//! The client library's mirrors, sessions, locks and elections.

use crate::txn_client::{connect, keys, three_groups};
use scatter_core::scan::Scan;
use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::cuts::expect_status;
use scatter_e2e::wait;
use std::time::Duration;
use tokio::time::timeout;

type TestResult = Result<(), Box<dyn std::error::Error>>;

const LONG_TTL: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread")]
async fn mirror_follows_the_keys_of_a_session_through_a_failover() -> TestResult {
    let mut cluster = three_groups();
    let client = connect(&cluster).await;
    put_with_retries(cluster.nodes[0].http, "k/plain", b"value");
    let (mut mirror, session) = (client.mirror(Scan::prefix("k/")?).await?, client.session(LONG_TTL).await?);
    assert_eq!(mirror.snapshot().len(), 1);
    for key in keys() {
        let version = session.put(&key, "bound").await?.version;
        while mirror.get(&key).map(|found| found.version) != Some(version) {
            timeout(wait::TIMEOUT, mirror.changed()).await??;
        }
    }
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    session.end().await?;
    while mirror.snapshot().len() != 1 {
        timeout(wait::TIMEOUT, mirror.changed()).await??;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn session_outlives_its_ttl_and_reports_its_loss() -> TestResult {
    let cluster = Cluster::start(1);
    let (client, node, [key, ..]) = (connect(&cluster).await, cluster.nodes[0].http, keys());
    let session = client.session(Duration::from_secs(6)).await?;
    session.put(&key, "bound").await?;
    put_with_retries(node, "timer?ttl=7s", b"");
    wait::until_true("the session's first ttl has passed", || get_with_retries(node, "timer").is_none());
    assert!(!session.is_lost() && get_with_retries(node, "k/0").is_some());
    expect_status(204, node, "DELETE", &format!("/v1/sessions/{}", session.id()));
    timeout(wait::TIMEOUT, session.lost()).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_leaderships_pass_on_with_rising_tokens() -> TestResult {
    let cluster = Cluster::start(1);
    let (client, [lock, office, _]) = (connect(&cluster).await, keys());
    let (first, second) = (client.session(LONG_TTL).await?, client.session(LONG_TTL).await?);
    let held = first.lock(&lock, "first").await?;
    let token = held.token();
    assert!(second.try_lock(&lock, "second").await?.is_none());
    let (next, _) =
        timeout(wait::TIMEOUT, async { tokio::try_join!(second.lock(&lock, "second"), held.unlock()) }).await??;
    assert!(next.token() > token);
    expect_status(204, cluster.nodes[0].http, "DELETE", "/v1/kv/k/0");
    timeout(wait::TIMEOUT, next.lost()).await?;

    let election = client.election(office);
    let old = election.campaign(&first, "first").await?;
    old.proclaim("moved").await?;
    assert_eq!(election.leader().await?.expect("a leader").value, "moved");
    let (new, _) =
        timeout(wait::TIMEOUT, async { tokio::try_join!(election.campaign(&second, "second"), first.end()) }).await??;
    timeout(wait::TIMEOUT, old.lost()).await?;
    assert!(new.token() > old.token() && old.proclaim("late").await.is_err());
    new.resign().await?;
    assert_eq!(election.leader().await?, None);
    Ok(())
}
