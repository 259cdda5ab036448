//! Transactions with ranges, and transactions whose contended key is not the last one, over several groups.

use crate::scans::split_at;
use crate::transactions::{KEYS, LONG_TIMEOUT, ThreeGroups, get, post, put, run, values};
use crate::txn_client::connect;
use scatter_client::txn::{If, Op, Txn, TxnError};
use scatter_client::{Client, Key, Scan};
use scatter_e2e::wait;
use serde_json::json;
use std::thread;

/// The directory's own key is in the first group, and its entries begin in the second.
const DIRECTORY: &str = "k/0/directory";
const ENTRIES: [&str; 2] = ["k/1/a", "k/1/z"];

fn key(name: &'static str) -> Key {
    Key::new(name).expect("a key")
}

async fn create(client: &Client, entry: &'static str) -> bool {
    let txn = Txn::new().when([If::exists(&key(DIRECTORY))]).then([Op::put(&key(entry), "")]);
    client.commit(txn).await.expect("a result").succeeded()
}

/// Removes the directory if it is empty. The entry `intruder` is created between the scan and the commit.
async fn rmdir(client: &Client, intruder: Option<&'static str>) -> bool {
    let removed = client.transact(|txn| async move {
        let is_empty = txn.scan_keys(&Scan::prefix("k/1/").expect("a prefix"), Some(1)).await?.is_empty();
        if is_empty {
            txn.delete(&key(DIRECTORY));
            if let Some(entry) = intruder {
                assert!(create(client, entry).await);
            }
        }
        Ok::<_, TxnError>(is_empty)
    });
    removed.await.expect("a result")
}

async fn race_rmdir_against_creates(client: &Client) {
    let reset = Txn::new().then([Op::put(&key(DIRECTORY), "")]).then(ENTRIES.map(|entry| Op::delete(&key(entry))));
    for entry in ENTRIES {
        client.commit(reset.clone()).await.expect("an empty directory");
        assert!(!rmdir(client, Some(entry)).await, "{entry} is an orphan");
    }
    client.commit(reset.clone()).await.expect("an empty directory");
    let (removed, first, last) =
        tokio::join!(rmdir(client, None), create(client, ENTRIES[0]), create(client, ENTRIES[1]));
    assert_eq!([first, last], [!removed; 2]);
    client.commit(reset).await.expect("an empty directory");
    assert!(rmdir(client, None).await && !create(client, ENTRIES[0]).await);
}

/// Sends each transaction through two servers at once.
fn count_with_duplicates(ring: &ThreeGroups) {
    const CLIENTS: usize = 6;
    const ROUNDS: usize = 8;
    let (gateway, nodes) = (ring.gateway, &ring.cluster.addresses());
    let count = |id: usize| {
        let then = [json!({ "op": "add", "key": KEYS[0], "by": 1 }), put(&format!("k/2/{id}"), "")];
        let (body, header) = (&json!({ "then": then }), &format!("Idempotency-Key: count-{id}"));
        let send = |server| {
            let reply = post(server, body, &[LONG_TIMEOUT, header.as_str()]);
            assert_eq!(reply.status, 200, "{}", reply.text());
            reply.json()["results"][0]["number"].as_u64().expect("a sum")
        };
        thread::scope(|scope| {
            let duplicate = scope.spawn(|| send(nodes[id % nodes.len()]));
            assert_eq!(send(gateway), duplicate.join().expect("a reply"));
        });
    };
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            scope.spawn(move || (client * ROUNDS..(client + 1) * ROUNDS).for_each(count));
        }
    });
    assert_eq!(values(&run(gateway, [get(KEYS[0])])["results"]), [(100 + CLIENTS * ROUNDS).to_string()]);
}

#[test]
fn shared_counter_counts_once_and_rmdir_leaves_no_orphan() {
    let ring = ThreeGroups::start(3);
    let probe = json!({ "if": [{ "prefix": "k/", "exists": false }], "else": [put("k/2/probe", "")] });
    wait::until_true("all groups support ranges", || post(ring.gateway, &probe, &[]).status == 200);
    count_with_duplicates(&ring);

    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let (client, operator) = (connect(&ring.cluster).await, ring.operator);
        race_rmdir_against_creates(&client).await;
        let split = thread::spawn(move || split_at(operator, "k/1/m"));
        while !split.is_finished() {
            race_rmdir_against_creates(&client).await;
        }
        split.join().expect("a split");
        race_rmdir_against_creates(&client).await;
    });
    ring.wait_until_no_records_remain();
}
