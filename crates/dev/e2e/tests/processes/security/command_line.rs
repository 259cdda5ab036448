//! The security commands of `scatterctl`, and the `openssl` commands in the docs.

use super::{admin, gateway};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::programs;
use std::process::Command;

/// Runs a shell script with the cluster's directory as working and home directory. Returns the exit code and output.
pub(super) fn shell(cluster: &mut Cluster, lines: &str) -> (Option<i32>, String) {
    let programs = programs::path("scatterctl").with_file_name("");
    let mut command = Command::new("sh");
    command
        .args(["-ec", &format!("exec 2>&1\n{lines}")])
        .current_dir(cluster.dir())
        .env_clear()
        .env("HOME", cluster.dir());
    command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default()));
    command.env("SCATTER_GATEWAY", format!("https://{}", gateway(cluster).http));
    command.env("SCATTER_ADMIN", format!("https://{}", admin(cluster).http));
    let output = command.output().expect("a shell");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn scatterctl_logs_in_and_explains_rejections() {
    let (mut cluster, _security) = Cluster::prepare_secure(1);
    cluster.start_all();
    let plain = format!("scatterctl get a --gateway {}", gateway(&mut cluster).http);
    for (lines, code, expected) in [
        ("scatterctl get a", 2, "--authority"),
        ("scatterctl drain --pods scatter --keep 3 --if-reachable", 2, "--authority"),
        ("scatterctl get a --authority security/authority.pem", 8, "scatterctl login"),
        (&plain, 2, "requires HTTPS"),
        ("echo wrong | scatterctl login --authority security/authority.pem", 8, "not known"),
        ("scatterctl login --authority security/authority.pem < security/operator.token", 0, "you are operator"),
        (
            "cd /; scatterctl put a 1; scatterctl get a; scatterctl ring --check; scatterctl auth explain",
            0,
            "in force since",
        ),
        ("scatterctl doctor --token-file security/app.token", 8, "may not see"),
        ("stat -c %a .config/scatter/logins.json", 0, "600"),
        ("scatterctl ring --token-file security/app.header", 8, "app may not see the status"),
        ("SCATTER_TOKEN=$(scatterctl auth token) scatterctl get a", 8, "not known"),
        ("SCATTER_TOKEN=x scatterctl get a --gateway http://gateway.invalid", 2, "only over https or to localhost"),
        ("chmod 644 security/app.token; scatterctl get a --token-file security/app.token", 0, "is world-readable"),
        ("scatterctl logout; scatterctl get a --authority security/authority.pem", 8, "anonymous client"),
        ("scatterctl auth explain app write a --file security/auth.toml", 0, "data writes *"),
        (
            "scatterctl auth explain app order split --file security/auth.toml",
            8,
            "may not run the admin operation split",
        ),
        ("printf '[who.a]\\nrole = 1' > bad; scatterctl auth check bad", 2, "bad, line 2"),
        ("scatterctl certs new", 2, "not overwritten"),
        ("scatterctl auth new", 2, "not overwritten"),
        (
            "scatterctl certs new --dir b --cluster b --host kv.example; scatterctl certs sign node --dir b --out n",
            0,
            "node.b.scatter.internal",
        ),
        (
            "scatterctl certs sign spiffe://a/b --dir b; scatterctl certs revoke --dir b b/spiffe-a-b.pem",
            0,
            "(1 in total)",
        ),
        ("scatterctl certs revoke b/n.pem", 2, "not a leaf certificate signed by this authority"),
        ("scatterctl certs sign gateway --dir b >/dev/null; scatterctl certs show b/gateway.pem", 0, "kv.example"),
        ("scatterctl certs revoke --dir b b/gateway.*.pem", 0, "(2 in total)"),
    ] {
        let (exit_code, printed) = shell(&mut cluster, lines);
        assert!(exit_code == Some(code) && printed.contains(expected), "{lines}: {exit_code:?}\n{printed}");
    }
}

#[test]
fn documented_openssl_commands_create_node_certificate() {
    if Command::new("openssl").arg("version").output().is_err() {
        return scatter_e2e::skip("the documented openssl commands", "openssl is not installed");
    }
    let manual = include_str!("../../../../../../docs/how-to/secure.md");
    let lines =
        manual.split("```sh\n").find(|block| block.starts_with("new=")).and_then(|block| block.split("```").next());
    let (mut cluster, _security) = Cluster::prepare_secure(1);
    let (exit_code, printed) = shell(&mut cluster, &format!("cd security\n{}", lines.expect("the commands")));
    assert_eq!(exit_code, Some(0), "{printed}");
    scatter_e2e::http::set_default_credentials(cluster.nodes[0].http, scatter_e2e::http::Credentials::default());
    cluster.nodes[0].start();
    cluster.nodes[0].wait_ready();
}
