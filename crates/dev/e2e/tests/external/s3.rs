//! Backs up a real cluster to SeaweedFS, and reads a backup with standard tools.

use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::http::Request;
use scatter_e2e::ports::{self, Port};
use scatter_e2e::process::Process;
use scatter_e2e::{programs, wait};
use serde_json::json;
use std::path::Path;
use std::process::Command;

const DUMP: &str =
    "scatterctl export | jq -c '[.key, .key_base64, .value, .value_base64, .ttl_ms != null]' | sha256sum";

struct S3 {
    _process: Process,
    /// The first port serves S3.
    ports: Vec<Port>,
}

impl S3 {
    fn start(dir: &Path) -> Self {
        // The anonymous user creates the bucket. Signed requests are still checked.
        let config = json!({ "identities": [
            { "name": "test", "credentials": [{ "accessKey": "id", "secretKey": "secret" }], "actions": ["Admin"] },
            { "name": "anonymous", "actions": ["Admin:bucket"] },
        ] });
        std::fs::write(dir.join("s3.json"), config.to_string()).expect("written");
        let mut command = Command::new("weed");
        command.env_clear().env("PATH", env_path()).env("TMPDIR", dir).current_dir(dir);
        command.args(["server", "-s3", "-ip=127.0.0.1", "-master.telemetry=false", "-dir=.", "-s3.config=s3.json"]);
        command.args(["-master.peers=none", "-master.volumeSizeLimitMB=64", "-volume.max=20", "-s3.port.iceberg=0"]);
        command.args(["-volume.minFreeSpace=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        let mut ports = Vec::new();
        for service in ["s3", "master", "volume", "filer"] {
            for flag in ["port", "port.grpc"] {
                let port = ports::reserve().expect("a free port");
                command.arg(format!("-{service}.{flag}={}", port.address.port()));
                ports.push(port);
            }
        }
        let process = Process::start("weed", command, &dir.join("weed.log"));
        wait::until_true("the bucket exists", || {
            Request::new("PUT", "/bucket").call(ports[0].address).is_ok_and(|reply| matches!(reply.status, 200 | 409))
        });
        Self { _process: process, ports }
    }

    /// Runs a shell script against `cluster` and this server. Returns standard output followed by standard error.
    fn run(&self, cluster: &Cluster, script: &str) -> String {
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", script]).current_dir(cluster.dir());
        command.env_clear().env("PATH", env_path()).env("HOME", cluster.dir());
        command.env("SCATTER_GATEWAY", format!("http://{}", cluster.nodes[0].http));
        command.env("AWS_ENDPOINT_URL", format!("http://{}", self.ports[0].address));
        command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
        let run = command.output().expect("bash starts");
        let output = String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned();
        assert!(run.status.success(), "{script}: {output}");
        output
    }
}

fn env_path() -> String {
    let scatterctl = programs::path("scatterctl");
    format!("{}:{}", scatterctl.parent().expect("a directory").display(), std::env::var("PATH").expect("PATH is set"))
}

#[test]
fn backup_in_s3_restores_into_another_cluster() {
    let (old, new) = (Cluster::start(3), Cluster::start(1));
    let (s3, from, to) = (S3::start(old.dir()), old.nodes[0].http, new.nodes[0].http);
    put_with_retries(from, "binary/%FF%00", &(0..=255).cycle().take(1 << 20).collect::<Vec<u8>>());
    put_with_retries(from, "lease?ttl=1h", b"owner");
    s3.run(&old, r#"seq 3000 | jq -c '{key: "k\(.)", value: "v\(.)"}' | scatterctl import"#);
    let (expected, target) = (s3.run(&old, DUMP), "'s3://bucket/prod/nightly é'");
    let create = format!("scatterctl backup create {target} --keep 2");
    s3.run(&old, &format!("{create}; {create}; {create}; scatterctl backup verify {target}"));
    assert!(s3.run(&old, &format!("! AWS_SECRET_ACCESS_KEY=wrong {create}")).contains("403"));
    let list = format!("scatterctl backup list {target} -o json | jq -c '[.backups[].keys]'");
    assert_eq!(s3.run(&old, &list), "[3002,3002]\n");

    assert_eq!(get_with_retries(to, "lease"), None);
    s3.run(&new, &format!("scatterctl restore {target}"));
    assert_eq!(s3.run(&new, DUMP), expected);
    assert!(s3.run(&new, &format!("! scatterctl restore {target}")).contains("--overwrite"));
    s3.run(&new, &format!("scatterctl restore {target} --overwrite --prefix binary/"));
    assert!(put_with_retries(to, "lease", b"").version() > put_with_retries(from, "lease", b"").version());
    s3.run(&new, &create);
    assert_eq!(s3.run(&new, &list), "[3002,3002,3002]\n", "retention keeps the backups of another cluster");

    let page = include_str!("../../../../../docs/reference/backups.md");
    let commands = page.split("```").find_map(|block| block.strip_prefix("sh\n")).expect("a shell block");
    s3.run(&new, "scatterctl backup create local");
    assert_eq!(s3.run(&new, &format!("cd local/*\n{commands}")).lines().count(), 3002);
}

#[test]
fn chain_in_s3_serves_undo_and_restore() {
    let (old, new) = (Cluster::start(1), Cluster::start(1));
    let (s3, target) = (S3::start(old.dir()), "s3://bucket/follow");
    put_with_retries(old.nodes[0].http, "a", b"good");
    let script = format!(
        "scatterctl backup follow {target} --every 1s > follow.log 2>&1 &
         trap 'kill $!; wait; cat follow.log' EXIT
         timeout 60 sh -c 'until grep -qs \"first restore point\" follow.log; do sleep 0.1; done'
         from=$(scatterctl backup list {target} -o json | jq -r '.chains[0].to')
         scatterctl put a bad
         scatterctl put b new
         until scatterctl restore {target} --prefix b --overwrite --dry-run; do test $SECONDS -lt 120; done
         scatterctl backup undo {target} --from $from --to latest --prefix a"
    );
    s3.run(&old, &script);
    assert_eq!(get_with_retries(old.nodes[0].http, "a").as_deref(), Some(&b"good"[..]));
    assert_eq!(get_with_retries(new.nodes[0].http, "b"), None);
    s3.run(&new, &format!("scatterctl backup verify {target}; scatterctl restore {target} --at latest"));
    assert_eq!(get_with_retries(new.nodes[0].http, "b").as_deref(), Some(&b"new"[..]));
}
