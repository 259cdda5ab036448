//! Scans during splits and merges, without a majority, and with stalled clients. Also covers the `scatterctl` commands
//! that use scans.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Connection, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::{programs, wait};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output};

/// Writes `count` keys in one partition and returns them in order.
pub(crate) fn fill(to: SocketAddr, partition: &str, count: usize, value: &[u8]) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|nth| format!("{partition}/{nth:04}")).collect();
    put_with_retries(to, &keys[0], value);
    std::thread::scope(|scope| {
        for share in keys.chunks(count.div_ceil(16)) {
            scope.spawn(move || {
                let mut connection = Connection::new(to);
                for key in share {
                    let reply = connection.call(Request::new("PUT", &format!("/v1/kv/{key}")).with_body(value));
                    if !reply.is_ok_and(|reply| reply.status < 300) {
                        put_with_retries(to, key, value);
                    }
                }
            });
        }
    });
    keys
}

fn page(from: SocketAddr, query: &str, cursor: &str) -> Value {
    let path = format!("/v1/kv?{query}&cursor={cursor}");
    wait::until("a page is returned", || {
        let reply = http::get(from, &path).ok().filter(|reply| reply.status != 503)?;
        assert_eq!(reply.status, 200, "{}", reply.text());
        Some(reply.json())
    })
}

fn keys_of(page: &Value) -> Vec<String> {
    let rows = page["keys"].as_array().expect("a list");
    rows.iter().map(|row| row["key"].as_str().expect("a key").to_owned()).collect()
}

/// Returns all keys from `cursor` on. Calls `between` with the page number after each page except the last.
fn list(from: SocketAddr, query: &str, cursor: &str, mut between: impl FnMut(usize)) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), cursor.to_owned());
    for number in 0.. {
        let page = page(from, query, &cursor);
        keys.extend(keys_of(&page));
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = next.to_owned();
        between(number);
    }
    keys
}

/// Scans one page of `users/`. Returns its keys only if the node read the page from its local replica.
fn local_page(node: SocketAddr, consistency: &str) -> Option<Vec<String>> {
    let listed = || http::metric(node, "scatter_scan_rows_total");
    let before = listed();
    let keys = keys_of(&page(node, &format!("prefix=users/&consistency={consistency}"), ""));
    (listed() > before).then_some(keys)
}

/// Waits until the node's local replica has exactly these keys under `users/`.
fn wait_until_held(node: SocketAddr, keys: &[String]) {
    wait::until_true("the node has applied all writes", || local_page(node, "any").is_some_and(|held| held == keys));
}

pub(crate) fn split_at(operator: Operator, key: &str) {
    let count = operator.settled().len();
    let owner = http::get(operator.admin, &format!("/v1/lookup?key={key}")).expect("a reply").json();
    operator.run_operation(owner["group"].as_str().expect("an owner"), "split", &json!({ "key": key }).to_string());
    let _ = operator.settled_with(count + 1);
}

#[test]
fn scan_returns_each_key_once_across_reshaping_and_failover() {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let users = fill(gateway, "users", 100, b"Ada");
    let others = [fill(gateway, "a", 10, b""), fill(gateway, "users2", 10, b"")].concat();
    let split = |page: usize| [50, 20, 21, 90, 42].get(page).into_iter().for_each(|at| split_at(operator, &users[*at]));
    assert_eq!(list(gateway, "prefix=users/&limit=7", "", split), users);
    let merge = |page| {
        if let Some(last) = operator.settled().last().filter(|_| page < 2) {
            operator.run_operation(&last.id, "merge", "{}");
        }
    };
    let mut backwards = list(gateway, "prefix=users/&limit=10&reverse", "", merge);
    backwards.reverse();
    assert_eq!(backwards, users);
    // After the merges, one group's range wraps around the end of the ring.
    let leader = cluster.leader();
    let all = list(gateway, "limit=9&keys_only", "", |page| {
        if page == 3 {
            cluster.nodes[leader].kill();
        }
    });
    let node = cluster.nodes[(leader + 1) % 3].http;
    assert!(list(node, "reverse=true", "", |_| ()).iter().rev().eq(&all));
    let (mut sorted, mut expected) = (all, [users.clone(), others].concat());
    sorted.sort();
    expected.sort();
    assert_eq!(sorted, expected);
    assert_eq!(list(node, "start=users/0019&end=users/0051", "", |_| ()), users[19..51]);
    wait::until_true("the replicas have all keys", || {
        list(node, "prefix=users&consistency=any", "", |_| ()).len() == 110
    });
}

#[test]
fn rows_have_metadata_and_pages_have_byte_limit() {
    let mut cluster = Cluster::start(1);
    let gateway = cluster.start_gateway();
    let version = put_with_retries(gateway, "p/%ff?ttl=1h", b"\x00\xfe").version();
    let row = page(gateway, "prefix=p/", "")["keys"][0].take();
    assert_eq!((&row["key_base64"], &row["value_base64"], &row["bytes"]), (&json!("cC//"), &json!("AP4="), &json!(2)));
    assert_eq!(row["version"].as_u64(), version);
    assert!(row["ttl_ms"].as_u64().is_some_and(|left| (3_000_000..=3_600_000).contains(&left)), "{row}");
    fill(gateway, "large", 5, &vec![b'x'; 600_000]);
    assert_eq!(keys_of(&page(gateway, "prefix=large/", "")).len(), 2);
    assert_eq!(keys_of(&page(gateway, "prefix=large/&keys_only", "")).len(), 5);
}

#[test]
fn stale_scans_use_local_replica() {
    let cluster = Cluster::start_with(3, &NO_POLICIES);
    let follower = cluster.nodes[(cluster.leader() + 1) % 3].http;
    let keys = fill(follower, "users", 5, b"Ada");
    wait_until_held(follower, &keys);
    // Retry, because another member serves the page if the local replica is slow. Retrying does not hide a bug: if the
    // node chose members at random, only one try in three billion would get twenty local pages in a row.
    wait::until_true("the local replica serves twenty pages in a row", || {
        let mut levels = ["any", "bounded&max_staleness=1h"].repeat(10).into_iter();
        levels.all(|consistency| local_page(follower, consistency).as_ref() == Some(&keys))
    });
}

#[test]
fn scan_without_majority_returns_resume_cursor() {
    let mut cluster = Cluster::start(3);
    let gateway = cluster.start_gateway();
    let keys = fill(gateway, "users", 20, b"Ada");
    let first = page(gateway, "prefix=users/&limit=8", "");
    let cursor = first["cursor"].as_str().expect("a cursor");
    let survivor = cluster.nodes[0].http;
    let held = || keys_of(&page(survivor, "prefix=users/&consistency=any", cursor));
    wait_until_held(survivor, &keys);
    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    let path = format!("/v1/kv?prefix=users/&cursor={cursor}");
    let rejected = Request::new("GET", &path).with_headers(&["Request-Timeout: 500ms"]).call(gateway).expect("a reply");
    assert_eq!((rejected.status, &rejected.json()["cursor"]), (503, &first["cursor"]), "{}", rejected.text());
    assert_eq!(held(), keys[8..]);
    cluster.nodes[1].start();
    assert_eq!(list(gateway, "prefix=users/", cursor, |_| ()), keys[8..]);
}

#[test]
fn stalled_or_disconnected_client_releases_scan_permit() {
    let mut cluster = Cluster::start(1);
    let gateway = cluster.prepare_gateway();
    gateway.set("api.maximum_scans", "1");
    gateway.set("http.write_idle_ms", "3000");
    gateway.start();
    gateway.wait_ready();
    let (gateway, node) = (gateway.http, cluster.nodes[0].http);
    fill(gateway, "large", 64, &vec![b'x'; 1 << 20]);
    let small = || http::get(gateway, "/v1/kv?limit=1&keys_only").expect("a reply");
    for disconnects in [true, false] {
        let before = http::metric(node, "scatter_scan_rows_total").expect("a numeric value");
        let stream = Request::new("GET", "/v1/kv").with_headers(&["Accept: application/x-ndjson"]).send(gateway);
        wait::until_true("the scan has started", || http::metric(node, "scatter_scan_rows_total") > Some(before));
        if disconnects {
            drop(stream);
            wait::until_true("the scan permit is released", || small().status == 200);
        } else {
            let ended = |reply: http::Reply| reply.status == 200 || !reply.text().contains("api.maximum_scans");
            wait::until_true("the stalled scan is aborted", || ended(small()));
            assert_eq!(small().status, 200);
        }
        let read = http::metric(node, "scatter_scan_rows_total").expect("a numeric value") - before;
        assert!(read < 48, "{read} of 64 MiB were read for a stalled client");
    }
}

pub(crate) fn scatterctl(gateway: SocketAddr, dir: &Path, line: &[&str]) -> Output {
    let mut command = Command::new(programs::path("scatterctl"));
    command
        .current_dir(dir)
        .args(line)
        .args(["--gateway", &format!("http://{gateway}")])
        .output()
        .expect("the program starts")
}

/// Asserts the exit code. Returns standard output if the code is 0, and standard error otherwise.
pub(crate) fn expect_exit(run: Output, code: i32) -> String {
    assert_eq!(run.status.code(), Some(code), "{run:?}");
    String::from_utf8(if code == 0 { run.stdout } else { run.stderr }).expect("UTF-8")
}

#[test]
fn scatterctl_lists_exports_deletes_and_imports_any_keys() {
    let mut cluster = Cluster::start(1);
    let gateway = cluster.start_gateway();
    let run =
        |line: &str, code| expect_exit(scatterctl(gateway, cluster.dir(), &line.split(' ').collect::<Vec<_>>()), code);
    let users = fill(gateway, "users", 130, b"line\none");
    let odd = ["?key=..", "..%2F%ff%00", "a+b%20c", "users?ttl=1h"];
    odd.iter().for_each(|key| drop(put_with_retries(gateway, key, b"\xff\x1b")));
    let table = run("scan users/", 0);
    assert!(table.starts_with("KEY ") && table.lines().count() == 101 && table.contains(r"line\none"), "{table}");
    assert_eq!(run("scan users/ --all --keys-only", 0).lines().collect::<Vec<_>>(), users);
    let first: Value = serde_json::from_str(&run("scan users/ --limit 2 --reverse -o json", 0)).expect("JSON");
    let next =
        format!("scan users/ --limit 1 --reverse --keys-only --cursor {}", first["cursor"].as_str().expect("a cursor"));
    assert_eq!((keys_of(&first)[1].as_str(), run(&next, 0).as_str()), ("users/0128", "users/0127\n"));
    assert_eq!(run("scan none/ -o json", 0), "{\"keys\":[]}\n");
    assert!(run("scan --start a/1 --end b/1", 2).contains("first slash"));

    assert_eq!(run("export --file all.jsonl", 0), "exported 134 keys into all.jsonl\n");
    assert!(run("delete --prefix users", 2).contains("131 keys"), "--yes is required without a terminal");
    assert_eq!(run("delete --prefix users --yes", 0), "deleted 131 keys\n");
    assert_eq!(run("delete --prefix . --yes", 0), "deleted 2 keys\n");
    put_with_retries(gateway, "users/0007", b"newer");
    assert_eq!(run("import all.jsonl --create", 0), "imported 132 keys; 2 already existed and were skipped\n");
    assert!(run("import all.jsonl", 4).contains("differs: users/0007\nscatterctl: kept 1 key"));
    assert_eq!(get_with_retries(gateway, "users/0007"), Some(b"newer".to_vec()));
    for key in ["?key=..", "..%2F%ff%00", "a+b%20c", "users"] {
        assert_eq!(get_with_retries(gateway, key), Some(b"\xff\x1b".to_vec()), "{key}");
    }
    assert_eq!(run("export users", 0).matches(r#""ttl_ms":null"#).count(), 130, "the import must restore the one TTL");

    let write = |text: &str| std::fs::write(cluster.dir().join("typed.jsonl"), text).expect("written");
    write("{\"key\":\"t/1\",\"value\":\"x\"}\n{\"key\":\"t/2\"}\n");
    assert!(run("import typed.jsonl", 1).contains("line 2: `value` or `value_base64` is missing; nothing was written"));
    write("{\"key\":\"t/1\",\"value\":\"x\",\"version\":1.7e15}\n{\"key\":\"t/2\",\"value\":\"x\",\"ttl\":\"1s\"}");
    assert!(run("import typed.jsonl", 1).contains("line 2: unknown field `ttl`"));
    assert_eq!(get_with_retries(gateway, "t/1"), None);
    let again: String = (0..50).map(|nth| format!("{{\"key\": \"t/1\", \"value\": \"{nth}\"}}\r\n\r\n")).collect();
    write(&format!("\u{feff}{}", again.trim_end()));
    assert!(run("import typed.jsonl", 4).contains("kept 49 keys with a different value"));
    assert_eq!(run("import typed.jsonl --overwrite", 0), "imported 50 keys\n");
    assert_eq!(get_with_retries(gateway, "t/1"), Some(b"49".to_vec()), "the last line for a key must win");
}

#[test]
fn interrupted_import_and_export_resume() {
    let mut cluster = Cluster::start(1);
    let gateway = cluster.prepare_gateway();
    gateway.set("api.maximum_value_bytes", "2000");
    gateway.start();
    gateway.wait_ready();
    let (gateway, node, dir) = (gateway.http, cluster.nodes[0].http, cluster.dir());
    let run = |to, line: &str, code| expect_exit(scatterctl(to, dir, &line.split(' ').collect::<Vec<_>>()), code);
    let line =
        |nth| json!({ "key": format!("k/{nth:04}"), "value": "x".repeat(if nth == 2_100 { 3_000 } else { 1_000 }) });
    std::fs::write(dir.join("in"), (0..2_200).map(|nth| format!("{}\n", line(nth))).collect::<String>())
        .expect("written");
    put_with_retries(gateway, "k/0000", "x".repeat(1_000).as_bytes());
    let failed = run(gateway, "import in", 1);
    assert!(failed.contains("line 2101, key k/2100") && failed.contains("; continue with --resume"), "{failed}");
    put_with_retries(gateway, "k/0000", b"since");
    assert!(run(node, "import in --resume --create", 1).contains("belongs to a different"));
    assert_eq!(run(node, "import in --resume", 0), "imported 2200 keys\n");
    assert_eq!(get_with_retries(gateway, "k/0000"), Some(b"since".to_vec()), "--resume must skip imported keys");

    // Limit the file size to about one and a half scan pages, so that the export fails partway.
    let export = "export --no-snapshot --file out";
    let limited = format!("trap '' XFSZ; ulimit -f 1800; exec \"$0\" {export} --gateway http://{node}");
    let cut = Command::new("bash").arg("-c").arg(limited).arg(programs::path("scatterctl")).current_dir(dir).output();
    assert!(expect_exit(cut.expect("the program starts"), 1).contains("continue with --resume"));
    assert!(!dir.join("out").exists());
    assert!(run(node, &format!("{export} k/ --resume"), 1).contains("belongs to a different"));
    assert_eq!(run(node, &format!("{export} --resume"), 0), "exported 2200 keys into out\n");
    assert!(std::fs::read_to_string(dir.join("out")).expect("the export file exists") == run(node, "export", 0));
    assert!(["in.resume", "out.partial", "out.partial.resume"].iter().all(|name| !dir.join(name).exists()));
}
