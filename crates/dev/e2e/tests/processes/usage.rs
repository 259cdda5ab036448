//! Usage, partitions, idempotency records and hot keys, through the client library and the nodes' status.

use crate::scans::split_at;
use crate::transactions::{KEYS, ThreeGroups};
use crate::txn_client::{connect, three_groups};
use scatter_client::txn::{Op, Txn};
use scatter_client::{Client, Key, Scan};
use scatter_core::txn::{Action, Part, Prepare, Transaction, TxnCommand, TxnId, TxnOutcome};
use scatter_core::types::{ClientId, Version};
use scatter_core::usage::RecordQuery;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use serde_json::json;
use tokio::runtime::Runtime;

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).expect("a key")
}

/// Waits for the given numbers, because a measurement may be slightly stale.
fn expect_usage(runtime: &Runtime, client: &Client, prefix: &str, keys: u64, bytes: u64) {
    wait::until_true(&format!("{prefix} has {keys} keys and {bytes} bytes"), || {
        let usage = runtime.block_on(client.usage_for_quota(prefix.as_bytes(), None)).expect("measured");
        (usage.keys, usage.bytes, usage.is_exact) == (keys, bytes, true)
    });
}

#[test]
fn a_claimed_transaction_is_recorded_only_after_its_commit() {
    let (ring, runtime) = (ThreeGroups::start(1), Runtime::new().expect("a runtime"));
    let client = runtime.block_on(connect(&ring.cluster));
    let [anchor, _, home] = KEYS.map(key);
    let delete = |keys: &[&Key]| Transaction {
        then: keys.iter().map(|key| ((*key).clone(), Action::Delete)).collect(),
        ..Transaction::default()
    };
    let transaction = delete(&[&anchor, &home]);
    let query = RecordQuery::of_transaction(&transaction, "once".into()).expect("a write");
    let is_recorded = || runtime.block_on(client.is_recorded(query.clone(), None));

    // The coordinator disappears after its claim.
    let id = TxnId { client_id: ClientId(1), lane: 0, sequence: 1, revision: Version(0) };
    let prepare = Prepare { id, anchor: anchor.clone(), timeout_ms: 1_000, part: Part::whole(delete(&[&home])) };
    let idempotency = transaction.idempotency("once".into()).expect("a short key");
    let claim = TxnCommand::Claim { prepare, idempotency };
    wait::until_true("the claim is accepted", || matches!(ring.send(&claim), TxnOutcome::Prepared { .. }));
    assert_eq!(is_recorded(), Ok(false));

    let repeat = Txn::new().then([Op::delete(&anchor), Op::delete(&home)]).idempotency_key("once");
    assert!(!runtime.block_on(client.commit(repeat)).expect("committed").replayed);
    assert_eq!(is_recorded(), Ok(true));
}

#[test]
fn prefixes_are_measured_through_a_split_and_a_failover() {
    let (mut cluster, runtime) = (three_groups(), Runtime::new().expect("a runtime"));
    let client = runtime.block_on(connect(&cluster));
    let names = ["k/0", "k/1", "k/1/a", "k/1/b", "k/2", "other/1"];
    let puts = Txn::new().then(names.map(|name| Op::put(&key(name), "0123456789")));
    runtime.block_on(client.commit(puts.idempotency_key("once"))).expect("committed");
    expect_usage(&runtime, &client, "k/", 5, 69);
    expect_usage(&runtime, &client, "k/1/", 2, 30);
    assert_eq!(runtime.block_on(client.usage(b"none/", None)).map(|usage| usage.keys), Ok(0));

    split_at(Operator { admin: cluster.start_admin() }, "k/1/b");
    runtime.block_on(client.commit(Txn::new().then([Op::delete(&key("k/1/a"))]))).expect("committed");
    expect_usage(&runtime, &client, "k/1/", 1, 15);

    let leader = client.ring().owner(&key("k/0").position()).and_then(|route| route.leader).expect("a leader");
    let index = cluster.nodes.iter().position(|node| node.id() == leader.to_string()).expect("a node");
    cluster.remove_node(index);
    expect_usage(&runtime, &client, "k/", 4, 54);
    wait::until_true("the largest partitions are listed", || {
        let listed = runtime.block_on(client.largest_partitions(b"", 2, None)).expect("listed");
        listed.iter().map(|it| (&it.partition[..], it.keys, it.bytes)).eq([(&b"k"[..], 4, 54), (b"other", 1, 17)])
    });

    let then = names.map(|name| (key(name), Action::Delete)).into();
    let transaction = Transaction { then, ..Transaction::default() };
    for (idempotency_key, is_recorded) in [("once", true), ("never", false)] {
        let query = RecordQuery::of_transaction(&transaction, idempotency_key.into()).expect("a write");
        assert_eq!(runtime.block_on(client.is_recorded(query, None)), Ok(is_recorded));
    }

    let hot = json!([{ "name": "k/0", "read_permille": 1000, "write_permille": 0 }]);
    wait::until_true("a leader names the hot key", || {
        let mut reads = tokio::task::JoinSet::new();
        for _ in 0..200 {
            let client = client.with_leader_reads();
            reads.spawn_on(
                async move { client.page(&Scan::key(&key("k/0")), Default::default()).await },
                runtime.handle(),
            );
        }
        runtime.block_on(reads.join_all());
        let replicas = cluster.nodes.iter().filter_map(|node| node.status()["replicas"].as_array().cloned());
        replicas.flatten().any(|replica| replica["hot"]["keys"] == hot)
    });
}
