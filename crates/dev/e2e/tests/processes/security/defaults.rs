//! Programs whose security modes are not set.

use scatter_e2e::cluster::{Cluster, Member, put_with_retries};
use scatter_e2e::http::{self, Credentials};
use scatter_e2e::programs;
use std::process::Command;

const MODES: [&str; 3] = ["tls.peers", "tls.http", "auth.mode"];

/// Starts the server, and checks that it exits with both remedies for exactly the `unset` modes.
fn expect_refusal(member: &mut Member, reason: &str, unset: &[&str]) {
    member.start();
    let code = member.wait().code();
    let log = member.output();
    let output = log.lines().last().unwrap_or_default();
    assert!(code == Some(2) && output.contains(reason), "{code:?}: {log}");
    for (key, strictest) in MODES.into_iter().zip(["require", "require", "on"]) {
        for value in [strictest, "off"] {
            assert_eq!(output.contains(&format!("{key} = \"{value}\"")), unset.contains(&key), "{key}: {output}");
        }
    }
}

#[test]
fn ports_beyond_loopback_need_explicit_modes() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.prepare_gateway();
    cluster.prepare_admin();
    for member in cluster.members() {
        let public = format!("0.0.0.0:{}", member.http.port());
        if member.name != "admin" {
            member.set("consul.listen", &public);
            expect_refusal(member, &public, &MODES[1..]);
            member.unset(&["consul."]);
        }
        member.set("http.listen", &public);
        expect_refusal(member, &public, &MODES[1..]);
        member.set("tls.http", "off");
        member.set("auth.mode", "");
        expect_refusal(member, &public, &["auth.mode"]);
        member.set("auth.mode", "off");
    }
    let node = &mut cluster.nodes[0];
    let public = format!("0.0.0.0:{}", node.peer.port());
    node.set("peer.listen", &public);
    expect_refusal(node, &public, &["tls.peers"]);
    node.set("tls.peers", "off");
    cluster.start_all();
    put_with_retries(super::gateway(&mut cluster).http, "a", b"1");
}

#[test]
fn printed_settings_do_not_turn_security_off() {
    let mut cluster = Cluster::prepare(1, &[]);
    let file = cluster.dir().join("printed.toml");
    let node = &mut cluster.nodes[0];
    node.set("http.listen", &format!("0.0.0.0:{}", node.http.port()));
    let printed = node.command().arg("--print-config").output().expect("the program runs");
    assert!(printed.status.success(), "{printed:?}");
    std::fs::write(&file, printed.stdout).expect("a file");
    node.arguments = vec!["--config".to_owned(), file.display().to_string()];
    expect_refusal(node, "beyond loopback", &MODES[1..]);
}

#[test]
fn secured_data_opens_only_with_an_explicit_off() {
    let (mut cluster, _security) = Cluster::prepare_secure(1);
    let node = &mut cluster.nodes[0];
    node.start();
    put_with_retries(node.http, "a", b"1");
    node.kill();
    node.unset(&["auth."]);
    expect_refusal(node, "secured data", &["auth.mode"]);
    node.unset(&["tls."]);
    expect_refusal(node, "secured data", &MODES);

    http::set_default_credentials(node.http, Credentials::default());
    node.turn_security_off();
    node.start();
    put_with_retries(node.http, "a", b"2");
    node.kill();
    // The directory is now like one that was never secured.
    node.unset(&["tls.", "auth."]);
    node.start();
    put_with_retries(node.http, "a", b"3");
}

/// Runs the Debian package's upgrade step on a node's settings and variables, and returns the new settings.
fn after_package_upgrade(settings: &str, variables: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("node.toml");
    std::fs::write(&file, settings).expect("a file");
    let variables = format!("SCATTER_NODE__DATA_DIR={}\n{variables}", dir.path().display());
    std::fs::write(dir.path().join("node.env"), variables).expect("a file");
    let path = format!("{}:/usr/bin:/bin", programs::path("scatter-node").with_file_name("").display());
    let mut command = Command::new("bash");
    command.arg("-c").arg(include_str!("../../../../../../packaging/debian/keep-unprotected.sh"));
    let output = command.args(["keep-unprotected", "node"]).arg(dir.path()).env("PATH", path).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    std::fs::read_to_string(file).expect("a file")
}

#[test]
fn package_upgrade_adds_only_the_missing_modes() {
    let public = "[peer]\nlisten = \"192.0.2.1:7000\"\n[http]\nlisten = \"[::]:7100\"\n";
    let off = format!("{public}\n[tls]\nhttp = \"off\"\npeers = \"off\"\n\n[auth]\nmode = \"off\"\n");
    assert_eq!(after_package_upgrade(public, ""), off);
    assert_eq!(after_package_upgrade(&off, ""), off);

    let local = "peer.listen = \"127.0.0.2:7000\"\nauth.audit_file = \"audit\"\n";
    assert_eq!(after_package_upgrade(local, ""), local);
    let edited = after_package_upgrade(local, "SCATTER_CONSUL__LISTEN='0.0.0.0:8500'\n");
    assert_eq!(edited, format!("auth.mode = \"off\"\n{local}\n[tls]\nhttp = \"off\"\n"));

    let secured = "SCATTER_TLS__PEERS=require\nSCATTER_TLS__HTTP=require\nSCATTER_TLS__CERTIFICATE=a\n\
                   SCATTER_TLS__KEY=b\nSCATTER_TLS__AUTHORITY=c\nSCATTER_AUTH__MODE=on\nSCATTER_AUTH__FILE=d\n";
    assert_eq!(after_package_upgrade(public, secured), public);
}
