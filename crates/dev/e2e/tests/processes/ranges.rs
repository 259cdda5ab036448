//! Snapshots and long polls of a prefix, through the client library.

use crate::txn_client::{connect, keys, three_groups};
use scatter_client::range::{MAX_SNAPSHOT_BYTES, RangeError, Snapshot};
use scatter_client::txn::{Op, Txn};
use scatter_client::{Client, Key, Scan, Version, WriteOptions};
use scatter_e2e::cluster::{Cluster, NO_POLICIES};
use scatter_e2e::{http, wait};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

fn prefix() -> Scan {
    Scan::prefix("k/").expect("a scan")
}

async fn put(client: &Client, key: &str, bytes: usize) -> Version {
    let key = Key::new(key.to_owned()).expect("a key");
    client.put(key, vec![b'0'; bytes].into(), WriteOptions::default()).await.expect("written").version
}

fn numbers(snapshot: &Snapshot) -> Vec<i64> {
    let values = snapshot.rows.iter().map(|row| String::from_utf8_lossy(row.value.expect("a value")));
    values.map(|value| value.parse().expect("a number")).collect()
}

#[tokio::test]
async fn snapshots_keep_the_sum_of_transfers_through_a_failover() -> Result<(), RangeError> {
    let mut cluster = three_groups();
    let (writer, readers) = (connect(&cluster).await, [connect(&cluster).await, connect(&cluster).await]);
    // These zeros give each group several pages.
    for key in ["k/00", "k/01", "k/10", "k/11", "k/20", "k/21"] {
        put(&writer, key, 300_000).await;
    }
    let mut snapshot = readers[0].snapshot(&prefix(), false, None).await?;
    for round in 0..12 {
        if round == 6 {
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
        }
        let transfers = async {
            for from in [0, 1, 2, 0] {
                let transfer = [Op::add(&keys()[from], -1), Op::add(&keys()[(from + 1) % 3], 1)];
                writer.commit(Txn::new().then(transfer)).await.expect("committed");
            }
            put(&writer, &format!("k/done{round}"), 1).await
        };
        let reads = async {
            while !snapshot.rows.iter().any(|row| row.key == format!("k/done{round}").as_bytes()) {
                let next = readers[round % 2].snapshot_when(&prefix(), false, snapshot.index, wait::TIMEOUT).await;
                let next = next.expect("a snapshot").expect("a wake-up");
                assert_eq!(numbers(&next).iter().sum::<i64>(), 0);
                assert!(next.index > snapshot.index && next.rows.iter().all(|row| row.version <= next.index));
                let mut old = next.rows.iter().filter(|row| row.version <= snapshot.index);
                assert!(old.all(|row| snapshot.rows.iter().any(|known| known == row)));
                snapshot = Arc::clone(&next);
            }
        };
        tokio::join!(transfers, reads);
    }
    assert_eq!(numbers(&snapshot)[0], -12);
    Ok(())
}

#[tokio::test]
async fn snapshots_keep_the_order_of_constant_writes_in_all_groups() -> Result<(), RangeError> {
    const WRITERS: usize = 16;
    let (cluster, mut writers) = (three_groups(), JoinSet::new());
    // One client would carry revisions between the groups, so that versions alone would order its writes.
    let clients = [connect(&cluster).await, connect(&cluster).await, connect(&cluster).await];
    for writer in 0..WRITERS {
        let clients = clients.clone();
        // A writer stores values of one length in each group in turn, and then longer ones.
        writers.spawn(async move {
            for step in 0..usize::MAX {
                put(&clients[step % 3], &format!("k/{}-{writer:02}", step % 3), step / 3).await;
            }
        });
    }
    let (reader, mut checked) = (connect(&cluster).await, 0);
    while checked < 10 {
        assert!(writers.try_join_next().is_none());
        let snapshot = reader.snapshot(&prefix(), true, Some(wait::TIMEOUT)).await?;
        let lengths = Vec::from_iter(snapshot.rows.iter().filter(|row| row.key.contains(&b'-')).map(|row| row.bytes));
        if lengths.len() == 3 * WRITERS {
            for writer in 0..WRITERS {
                let [first, second, third] = [0, 1, 2].map(|group| lengths[group * WRITERS + writer]);
                assert!([third, second, first, third + 1].is_sorted(), "{lengths:?}");
            }
            checked += 1;
        }
    }
    Ok(())
}

#[tokio::test]
async fn thousand_waiters_share_a_watch_and_their_snapshots() -> Result<(), RangeError> {
    let cluster = Cluster::start_with(1, &NO_POLICIES);
    let (client, scan, mut waiters) = (connect(&cluster).await, prefix(), JoinSet::new());
    put(&client, "k/0", 1).await;
    for _ in 0..10 {
        let index = client.range_index(&scan, None).await?;
        assert!(put(&client, "unrelated", 1).await > index);
        for client in vec![client.clone(); 100] {
            let waiter = async move { client.snapshot_when(&prefix(), false, index, Duration::MAX).await };
            assert!(size_of_val(&waiter) < 2 << 10, "{} bytes", size_of_val(&waiter));
            waiters.spawn(waiter);
        }
        assert!(!client.range_changed(&scan, index, Duration::ZERO).await?);
    }
    assert!(client.range_changed(&scan, Version(u64::MAX), wait::TIMEOUT).await?);
    assert!(waiters.try_join_next().is_none());
    assert!(http::metric(cluster.nodes[0].http, "scatter_watch_polls").expect("a gauge") <= 1);
    client.commit(Txn::new().then([Op::delete(&keys()[0])])).await.expect("deleted");
    let snapshots = Vec::from_iter(waiters.join_all().await.into_iter().filter_map(|it| it.expect("read")));
    assert_eq!(snapshots.iter().filter(|snapshot| snapshot.rows.is_empty()).count(), 1_000);
    let reads = snapshots.iter().map(Arc::as_ptr).collect::<HashSet<_>>().len();
    assert!(reads <= 2, "{reads} reads");
    Ok(())
}

#[tokio::test]
async fn limits_and_outages_are_errors() -> Result<(), RangeError> {
    let mut cluster = Cluster::start_with(1, &NO_POLICIES);
    let (client, scan, count) = (connect(&cluster).await, prefix(), MAX_SNAPSHOT_BYTES >> 20);
    assert_eq!(client.snapshot(&prefix().reversed(), false, None).await, Err(RangeError::Invalid));
    for at in 1..count {
        put(&client, &format!("k/{at}"), 1 << 20).await;
    }
    let snapshot = client.snapshot(&scan, false, None).await?;
    assert_eq!(snapshot.rows.len(), count - 1);
    put(&client, "k/0", 1 << 20).await;
    let larger = client.snapshot_when(&scan, false, snapshot.index, Duration::ZERO).await;
    assert_eq!(larger.err(), Some(RangeError::TooLarge { limit: MAX_SNAPSHOT_BYTES }));
    let listing = client.snapshot(&scan, true, None).await?;
    assert_eq!(Vec::from_iter(listing.rows.iter().map(|row| (row.bytes, row.value))), vec![(1 << 20, None); count]);
    cluster.nodes[0].kill();
    let failed = client.snapshot(&scan, true, Some(Duration::from_millis(200))).await;
    assert!(matches!(failed, Err(RangeError::Failed { .. })), "{failed:?}");
    Ok(())
}
