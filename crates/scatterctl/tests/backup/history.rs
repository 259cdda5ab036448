//! `backup history` with scripted changes. Their versions are small, so their times are early in 1970.

use crate::backup::follow::put;
use crate::backup::{Setup, finish};
use serde_json::{Value, json};

async fn history(setup: &Setup, arguments: &str) -> Vec<Value> {
    let lines = finish(setup.spawn("", &format!("backup history {arguments} -o json")), Some(0), "").await;
    serde_json::Deserializer::from_slice(&lines).into_iter().map(|line| line.expect("JSON")).collect()
}

async fn versions(setup: &Setup, arguments: &str) -> Vec<u64> {
    history(setup, arguments).await.iter().map(|line| line["version"].as_u64().expect("a version")).collect()
}

#[tokio::test]
async fn lists_every_kind_of_change_and_the_value_in_the_full_backup() {
    for target in ["t", "s3://bucket/t"] {
        let (setup, key, large) = (Setup::new().await, "users/1", "x".repeat(100_000));
        setup.follow_once(target).await;
        let changes = [
            json!({ "key": key, "version": 2000, "value_base64": "/wA=", "meta": "m" }),
            put("users/10", 2500),
            json!({ "key": key, "version": 3000, "deleted": "request" }),
            json!({ "key": key, "version": 4000, "value": large }),
            json!({ "key": key, "version": 5000, "deleted": "expired" }),
            json!({ "key": key, "version": 6000, "value": "holder", "session": "1", "on_end": "delete" }),
        ];
        setup.deliver(6000, &changes);
        setup.follow_once(target).await;

        let time = |ms: u8| format!("1970-01-01T00:00:00.00{ms}Z");
        let expected = [
            json!({ "version": 6000, "time": time(6), "action": "put", "has_session": true }),
            json!({ "version": 5000, "time": time(5), "action": "expire" }),
            json!({ "version": 4000, "time": time(4), "action": "put", "bytes": 100_000, "value": large }),
            json!({ "version": 3000, "time": time(3), "action": "delete" }),
            json!({ "version": 2000, "time": time(2), "action": "put", "bytes": 2,
                "value_base64": "/wA=", "meta": "m" }),
            json!({ "version": 7, "time": time(0), "action": "put", "bytes": 7, "value": "USERS/1" }),
        ];
        assert_eq!(history(&setup, &format!("{target} {key}")).await, expected);
        let command = format!("backup history {target} {key}");
        let table = String::from_utf8(finish(setup.spawn("", &command), Some(0), "\\xff\\0").await).unwrap();
        assert!(table.len() < 1000 && table.contains("97.66 KiB  xxx") && table.lines().count() == 7, "{table}");
        assert_eq!(finish(setup.spawn("", &format!("{command} --version 2000")), Some(0), "").await, b"\xff\0");
        setup.expect(3, &format!("{command} --version 3000"), "it deleted the key").await;
        setup.expect(3, &format!("{command} --version 2500"), "no version 2500 of `users/1` from").await;
        setup.expect(3, &format!("backup history {target} users/"), "no version of `users/`").await;
        assert_eq!(versions(&setup, &format!("{target} flat3")).await, [7]);
    }
}

#[tokio::test]
async fn times_and_the_limit_select_versions() {
    let setup = Setup::new().await;
    let mut times = vec![setup.follow_once("t").await];
    // These versions are ahead of the clock, so each change has the time of its arrival.
    let all = [1, 2, 3].map(|nth| (1 << 60) + nth);
    for version in all {
        setup.deliver(version, &[put("a", version)]);
        times.push(setup.follow_once("t").await);
    }
    assert_eq!(versions(&setup, "t a --limit 2").await, [all[2], all[1]]);
    setup.expect(0, "backup history t a --limit 2", "there are earlier versions").await;
    let arrivals = history(&setup, "t a").await;
    let middle = arrivals[1]["time"].as_str().unwrap();
    assert_eq!(versions(&setup, &format!("t a --from {middle}")).await, [all[2], all[1]]);
    assert_eq!(versions(&setup, &format!("t a --to {middle} --limit 1")).await, [all[1]]);
    setup.expect(2, &format!("backup history t a --from {} --to {}", times[1], times[0]), "later than --to").await;
    setup.expect(1, "backup history t a --from 2999-01-01T00:00Z", "after the last restore point").await;
    setup.expect(1, "backup history empty a", "has no restore points").await;
}

#[tokio::test]
async fn chains_of_one_cluster_are_joined_and_their_gaps_named() {
    let setup = Setup::new().await;
    setup.follow_once("t").await;
    setup.deliver(200, &[put("users/1", 200)]);
    setup.follow_once("t").await;
    // The follower cannot resume, and starts a new chain.
    setup.deliver(300, &[put("users/1", 300)]);
    setup.mock.lock().evicted_changes = 2;
    setup.follow_once("t").await;
    setup.deliver(400, &[put("users/1", 400)]);
    setup.follow_once("t").await;
    assert_eq!(versions(&setup, "t users/1").await, [400, 200, 7]);
    setup.expect(0, "backup history t users/1", "the backup has a gap from").await;
    // The second chain starts with version 7, as if the cluster had lost version 200.
    assert_eq!(versions(&setup, "t users/1 --version 200").await, [200]);

    setup.mock.lock().cluster = "second";
    setup.follow_once("t").await;
    setup.expect(1, "backup history t users/1", "several clusters").await;
}
