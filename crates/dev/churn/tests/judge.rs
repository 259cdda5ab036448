//! Tests `scatter-churn judge` against a separately started cluster.

use scatter_e2e::cluster::Cluster;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

fn judge(gateway: &str) -> Child {
    let mut judge = Command::new(env!("CARGO_BIN_EXE_scatter-churn"));
    judge.args(["judge", gateway, "--clients", "4", "--pace", "1ms", "--patience", "20s"]);
    judge.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the program starts")
}

#[test]
fn reports_checkpoints_and_checks_histories() {
    let mut cluster = Cluster::start(3);
    let gateway = cluster.start_gateway().to_string();
    let mut judge = judge(&gateway);
    let mut output = BufReader::new(judge.stdout.take().expect("stdout is piped"));
    let mut input = judge.stdin.take().expect("stdin is piped");
    for _ in 0..2 {
        writeln!(input, "30").expect("stdin is writable");
        let mut line = String::new();
        output.read_line(&mut line).expect("stdout is readable");
        let counts: Value = serde_json::from_str(&line).expect("JSON");
        assert!(counts["answered"].as_u64() >= Some(60), "30 reads and 30 writes: {line}");
    }
    drop(input);
    let mut verdict = String::new();
    output.read_to_string(&mut verdict).expect("stdout is readable");
    assert!(judge.wait().expect("the program exits").success(), "{verdict}");
    assert!(verdict.contains(" 0 violations") && !verdict.contains("FAILED"), "{verdict}");
}

#[test]
fn invalid_input_and_unreachable_gateway_fail() {
    let mut cluster = Cluster::start(1);
    let mut here = judge(&cluster.nodes[0].http.to_string());
    here.stdin.take().expect("stdin is piped").write_all(b"many\n").expect("stdin is writable");
    let ended = here.wait_with_output().expect("the program exits");
    let verdict = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(!ended.status.success() && verdict.contains("must be a number"), "{verdict}");

    let address = cluster.nodes[0].http.to_string();
    cluster.nodes[0].kill();
    let mut away = Command::new(env!("CARGO_BIN_EXE_scatter-churn"));
    let ended =
        away.args(["judge", &address, "--patience", "1s"]).stdin(Stdio::null()).output().expect("the program runs");
    let verdict = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(!ended.status.success() && verdict.contains("no request succeeded"), "{verdict}");
}
