//! Transactions through the client library and `scatterctl`, on keys of three groups.

use crate::scans::{expect_exit, scatterctl, split_at};
use scatter_client::txn::{If, Op, OpErrorKind, OpReply, Txn, TxnError, TxnHandle};
use scatter_client::{Client, ClientConfig, Key, Scan, ScanOptions};
use scatter_e2e::cluster::{Cluster, NO_POLICIES};
use scatter_e2e::http::Request;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::Duration;
use tokio::task::JoinSet;

const HOUR: Duration = Duration::from_secs(3600);

/// Returns one key of each group.
pub(crate) fn keys() -> [Key; 3] {
    ["k/0", "k/1", "k/2"].map(|key| Key::new(key).expect("a key"))
}

pub(crate) fn three_groups() -> Cluster {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let operator = Operator { admin: cluster.start_admin() };
    wait::until_true("transactions are enabled", || {
        let probe = Request::new("POST", "/v1/kv/probe?add=1").call(cluster.nodes[0].http);
        probe.is_ok_and(|reply| reply.status == 200)
    });
    split_at(operator, "k/1");
    split_at(operator, "k/2");
    cluster
}

pub(crate) async fn connect(cluster: &Cluster) -> Client {
    let seeds = vec![cluster.nodes[0].peer.to_string()];
    // With few lanes, concurrent transactions also queue in the client. A closure can lose every conflict until its
    // competitors have finished, so the timeout must exceed the duration of a whole test.
    let config = ClientConfig { seeds, lanes: 16, timeout: 5 * wait::TIMEOUT, ..ClientConfig::default() };
    Client::connect(config).await.expect("a ring")
}

async fn numbers(client: &Client) -> Vec<Option<i64>> {
    client.get_many(&keys()).await.expect("read").into_iter().map(|entry| entry?.number()).collect()
}

async fn balance(txn: &TxnHandle, key: &Key) -> Result<i64, TxnError> {
    Ok(txn.get(key).await?.map_or(0, |value| String::from_utf8_lossy(&value).parse().expect("a number")))
}

#[tokio::test]
async fn builder_runs_branches_replays_and_fails_atomically() -> Result<(), TxnError> {
    let cluster = three_groups();
    let (client, [a, b, c]) = (connect(&cluster).await, &keys());
    let version = client.put_many(&[(a.clone(), "50".into()), (c.clone(), "text".into())]).await?.expect("a version");
    let transfer = Txn::new()
        .when([If::exists(a), If::at_least(a, 30), If::at_most(a, 50), If::absent(b)])
        .when([If::version(a, version), If::value(c, "text")])
        .then([Op::add(a, -30), Op::add_with_ttl(b, 30, HOUR), Op::get(a), Op::delete(c)])
        .otherwise([Op::get(b)]);
    let first = client.commit(transfer.clone().idempotency_key("once")).await?;
    assert_eq!(first.results.iter().map(OpReply::number).collect::<Vec<_>>(), [Some(20), Some(30), Some(50), None]);
    assert!(first.succeeded() && matches!(first.results[3], OpReply::Delete { existed: true, .. }), "{first:?}");
    let replay = client.commit(transfer.clone().idempotency_key("once")).await?;
    assert_eq!((replay.replayed, replay.version, &replay.results[2]), (true, first.version, &OpReply::Omitted));
    let second = client.commit(transfer).await?;
    let entry = second.results[0].entry().expect("the key exists");
    assert_eq!((second.failed, Some(entry.version), entry.ttl.is_some()), (Some(1), first.version, true));

    let overflow = client.commit(Txn::new().then([Op::delete(a), Op::add(b, i64::MAX), Op::put(c, "1")])).await;
    assert!(matches!(overflow, Err(TxnError::Operation { index: 1, kind: OpErrorKind::Overflow, .. })), "{overflow:?}");
    assert_eq!(numbers(&client).await, [Some(20), Some(30), None]);
    let groups = HashSet::from(keys().map(|key| client.ring().owner(&key.position()).map(|route| route.group)));
    assert_eq!(groups.len(), 3);

    // Large commands that compete for the same keys pass through both kinds of write window.
    let mut writers = JoinSet::new();
    for byte in 0..6 {
        let client = client.clone();
        writers.spawn(async move { client.put_many(&keys().map(|key| (key, vec![byte; 50_000].into()))).await });
    }
    let last = writers.join_all().await.into_iter().filter_map(|version| version.expect("written")).max();
    let entries = client.get_many(&keys()).await?;
    assert_eq!(entries.into_iter().map(|entry| Some(entry?.version)).collect::<Vec<_>>(), [last; 3]);
    Ok(())
}

#[tokio::test]
async fn competing_closures_lose_no_update_and_see_consistent_totals() {
    let cluster = three_groups();
    let (client, mut workers) = (connect(&cluster).await, JoinSet::new());
    for worker in 0..6 {
        let client = client.clone();
        workers.spawn(async move {
            let keys @ [a, b, c] = &keys();
            let (from, to, amount) = (&keys[worker % 3], &keys[(worker + 1) % 3], 1 << worker);
            for _ in 0..5 {
                let transfer = client.transact(|txn| async move {
                    txn.put(from, (balance(&txn, from).await? - amount).to_string());
                    txn.put(to, (balance(&txn, to).await? + amount).to_string());
                    Ok::<_, TxnError>(())
                });
                assert_eq!(transfer.await, Ok(()));
                let total = client.transact(|txn| async move {
                    Ok::<_, TxnError>(balance(&txn, a).await? + balance(&txn, b).await? + balance(&txn, c).await?)
                });
                assert_eq!(total.await, Ok(0));
            }
        });
    }
    workers.join_all().await;
    // In each round the three accounts pay 9, 18 and 36 to their successors.
    assert_eq!(numbers(&client).await, [36 - 9, 9 - 18, 18 - 36].map(|gain| Some(5 * gain)));
}

#[test]
fn commands_add_transact_import_and_delete() {
    let mut cluster = three_groups();
    let (gateway, dir) = (cluster.start_gateway(), cluster.dir());
    let output =
        |line: &str| scatterctl(gateway, dir, &line.split(' ').chain(["--timeout", "30s"]).collect::<Vec<_>>());
    let run = |line: &str, code| expect_exit(output(line), code);
    let json = |line: &str| serde_json::from_slice::<Value>(&output(line).stdout).expect("JSON");
    let save = |text: String| std::fs::write(dir.join("in"), text).expect("written");
    assert_eq!(["add k/0 --ttl 1h", "add k/0 50", "add k/0 -1"].map(|line| run(line, 0)), ["1\n", "51\n", "50\n"]);
    assert!(run("add k/0 9223372036854775807", 7).contains("64-bit"));

    let mut transfer = json!({
        "if": [{ "key": "k/0", "at_least": 30 }],
        "then": [{ "op": "add", "key": "k/0", "by": -30 }, { "op": "put", "key": "k/2", "value": "paid" }],
    });
    save(transfer.to_string());
    assert!(run("txn in --idempotency-key once", 0).ends_with("add  k/0  20\nput  k/2  written\n"));
    assert!(run("txn in --idempotency-key once", 0).contains("(replayed)"));
    run("txn in", 4);
    assert_eq!(json("txn in -o json")["failed"], 0);
    transfer["else"] = ["k/0", "k/1", "k/2"].map(|key| json!({ "op": "get", "key": key })).into();
    save(transfer.to_string());
    assert!(run("txn in", 0).ends_with("get  k/0  20\nget  k/1  (absent)\nget  k/2  paid\n"));
    assert!(json("txn in -o json")["results"][0]["ttl_ms"].is_number());
    save(r#"{"than":[]}"#.into());
    assert!(run("txn in", 2).contains("than"));

    save((0..400).map(|nth| format!("{}\n", json!({ "key": format!("k/{nth}"), "value": "v" }))).collect());
    assert_eq!(run("import in --create", 0), "imported 398 keys; 2 already existed and were skipped\n");
    assert_eq!(run("get k/2", 0), "paid");
    assert_eq!(run("import in --overwrite", 0), "imported 400 keys\n");
    let listed = json("scan k/ --all -o json");
    let versions: HashSet<_> = listed["keys"].as_array().expect("rows").iter().map(|row| &row["version"]).collect();
    assert!(versions.len() <= 4, "the keys of a batch share one version: {versions:?}");
    assert_eq!(run("delete --prefix k/ --yes", 0), "deleted 400 keys\n");
    assert_eq!(json("scan k/ -o json"), json!({ "keys": [] }));
}

#[tokio::test]
async fn folders_are_listed_in_pages_and_deleted() {
    let cluster = three_groups();
    let (client, folder) = (connect(&cluster).await, Scan::prefix("d/").expect("a prefix"));
    let names = (0..1_100).map(|nth| format!("d/b/{nth}")).chain(["d/a", "d/c", "d/e/f/g", "d0"].map(String::from));
    let puts = Vec::from_iter(names.map(|name| Op::put(&Key::new(name).expect("a key"), "v")));
    for chunk in puts.chunks(500) {
        client.commit(Txn::new().then(chunk.iter().cloned())).await.expect("committed");
    }
    let list = async |scan: Scan, limit: u32| {
        let (mut names, mut rest) = (Vec::new(), Some(scan.clone()));
        while let Some(next) = rest {
            let options = ScanOptions { limit, ..ScanOptions::default() };
            let page = client.folder_page(b"d/", &next, options).await.expect("a page");
            assert!(page.rows.len() + page.folders.len() <= limit as usize);
            names.extend(page.rows.iter().map(|row| row.key.escape_ascii().to_string()));
            names.extend(page.folders.iter().map(|name| name.escape_ascii().to_string()));
            rest = page.rest.map(|rest| scan.resume(&scan.cursor(&rest)).expect("a cursor"));
        }
        names.join(" ")
    };
    assert_eq!(list(folder.clone(), 100).await, "d/a d/c d/b/ d/e/");
    assert_eq!(list(folder.clone().reversed(), 1).await, "d/e/ d/c d/b/ d/a");
    assert_eq!(list(Scan::listing_from("d/".into(), "d/b/5".into()).expect("a start"), 1).await, "d/c d/e/");

    assert!(client.delete_range(&Scan::prefix("d").expect("a prefix")).await.is_err());
    assert_eq!(client.delete_range(&folder).await, Ok(1_103));
    assert_eq!(client.delete_range(&folder).await, Ok(0));
}
