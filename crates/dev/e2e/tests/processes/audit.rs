//! An operator finds out which prefix fills the cluster, and who has deleted or restored it.

use crate::consul::Consul;
use crate::scans::{expect_exit, scatterctl};
use scatter_e2e::cluster::{Cluster, put_with_retries};
use scatter_e2e::cuts::expect_status;
use scatter_e2e::wait;
use serde_json::{Value, json};

#[test]
fn bulk_changes_are_audited_with_default_settings() {
    let mut cluster = Cluster::prepare(1, &[]);
    let consul = Consul::on(&mut cluster.nodes[0]);
    cluster.start_nodes();
    let node = &cluster.nodes[0];
    for key in ["big/1?meta=m", "big/2/3", "one/1", "consul/app/1"] {
        put_with_retries(node.http, key, &[b'x'; 100]);
    }
    let run = |line: &str| expect_exit(scatterctl(node.http, cluster.dir(), &Vec::from_iter(line.split(' '))), 0);
    let usage: Value = serde_json::from_str(&run("du --limit 1 -o json")).expect("JSON");
    assert_eq!(usage, json!({ "prefixes": [{ "prefix": "big/", "keys": 2, "bytes": 212 }], "keys": 4, "bytes": 429 }));

    run("backup create backups");
    run("delete --prefix one/ --yes");
    expect_status(200, node.http, "DELETE", "/v1/kv?prefix=big/");
    consul.expect(200, "DELETE kv/app/?recurse", "");
    run("restore backups --prefix big/ --skip-version-floor");
    for [event, detail] in [
        ["bulk_write", "delete the prefix `one/`"],
        ["prefix_delete", r#""prefix":"big/""#],
        ["prefix_delete_ended", r#""deleted":2"#],
        ["prefix_delete", r#""prefix":"consul/app/""#],
        ["bulk_write", "to the prefix `big/`"],
    ] {
        let is_match = |line: &str| [event, detail, r#""from":"127."#].iter().all(|part| line.contains(part));
        wait::until_true(&format!("{detail} is audited"), || node.output().lines().any(is_match));
    }
}
