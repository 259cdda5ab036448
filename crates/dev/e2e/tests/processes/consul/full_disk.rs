//! Locks on the Consul port while all disks are full.

use super::{Consul, op, txn};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::{small_disk, wait};
use serde_json::{Value, json};

fn unlock(key: &str, session: &str) -> Value {
    json!({ "Verb": "unlock", "Key": key, "Session": session })
}

#[test]
fn locks_are_released_but_nothing_is_added() {
    let name = "consul::full_disk::locks_are_released_but_nothing_is_added";
    let Some(disk) = small_disk::enter(name, small_disk::SHARED_MEBIBYTES) else { return };
    let mut cluster = Cluster::prepare(3, &[("api.default_timeout_ms", "20000")]);
    small_disk::share(&disk, &mut cluster);
    let consul = Consul::on(&mut cluster.nodes[0]);
    cluster.start_all();
    consul.wait_writable();
    let (session, long) = (consul.session(""), "x".repeat(4_000));
    for (key, value) in [("short", "a"), ("long", &long), ("first", "a"), ("second", "a"), ("kept", "a")] {
        assert_eq!(consul.ok(&format!("PUT kv/{key}?acquire={session}&flags=7"), value), true);
    }
    small_disk::make_low(&disk, &cluster);

    let release = |key: &str| format!("PUT kv/{key}?release={session}&flags=7");
    let is_refused = |request: &str, body: &str| consul.expect(500, request, body).text().contains("disk");
    assert!(is_refused(&release("short"), &long));
    assert!(is_refused("PUT txn", &txn([unlock("first", &session), op("set", "new")])));
    for (key, value) in [("short", &long[..64]), ("long", &long)] {
        assert_eq!(consul.ok(&release(key), value), true);
        let row = consul.row(key);
        assert_eq!(json!([row["Session"], row["Flags"], row["LockIndex"]]), json!([null, 7, 1]));
        assert_eq!(consul.expect(200, &format!("GET kv/{key}?raw"), "").text(), value);
        // Only the holder can release, and nobody can become one.
        assert_eq!(consul.ok(&release(key), "b"), false);
        assert!(is_refused(&format!("PUT kv/{key}?acquire={session}"), "b"));
        assert!(is_refused(&format!("PUT kv/{key}?cas={}", row["ModifyIndex"]), "b"));
        assert!(is_refused("PUT txn", &txn([op("delete", key), op("set", key)])));
    }
    let both = [op("get", "first"), unlock("first", &session), unlock("second", &session), op("delete", "ready")];
    consul.ok("PUT txn", &txn(both));
    assert_eq!(
        [consul.row("first")["Session"].take(), consul.row("second")["Session"].take()],
        [(); 2].map(|()| Value::Null)
    );

    assert_eq!(consul.row("kept")["Session"], session);
    assert_eq!(consul.ok(&format!("PUT session/destroy/{session}"), ""), true);
    wait::until_true("the last lock is free", || consul.row("kept")["Session"].is_null());
    assert!(is_refused("PUT kv/new", ""));
    let applied = |index: usize| cluster.nodes[index].status()["replicas"][0]["applied"].as_u64();
    let goal = applied(cluster.leader());
    wait::until_true("all members have the releases", || (0..3).all(|index| applied(index) >= goal));
}
