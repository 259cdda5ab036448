//! Runs a short churn test with real processes.

use scatter_testbed::programs;
use std::process::Command;

#[test]
fn short_run_kills_nodes_and_checks_histories() {
    let out = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("smoke");
    let programs = programs::path("scatter-node").parent().expect("a parent directory").to_owned();
    let run = Command::new(env!("CARGO_BIN_EXE_scatter-churn"))
        .args(["--duration", "6s", "--median-lifetime", "3s", "--absence", "500ms", "--nodes", "5", "--groups", "2"])
        .args(["--clients", "4", "--keys", "8", "--turns-per-key", "50", "--kept-keys", "5", "--cuts"])
        .args(["--replace", "by-hand", "--replace-dead-after", "500ms", "--order-every", "2s"])
        .arg("--programs")
        .arg(programs)
        .arg("--out")
        .arg(&out)
        .output()
        .expect("the program starts");
    let output = String::from_utf8_lossy(&run.stdout).into_owned() + &String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "{}: {output}", run.status);
    let report: serde_json::Value =
        serde_json::from_slice(&std::fs::read(out.join("churn.json")).expect("a report")).expect("JSON");
    assert_eq!(report["histories"]["violations"], 0, "{output}");
    assert!(report["kills"].as_u64() > Some(0) && report["arrivals"].as_u64() > Some(0), "{output}");
    assert!(report["histories"]["judged"].as_u64() > Some(8), "keys are retired and replaced: {output}");
    for workload in ["bank", "lists"] {
        assert!(report["transactions"][workload]["committed"].as_u64() > Some(0), "{output}");
    }
    assert!(report["transactions"]["bank"]["cuts"].as_u64() > Some(0), "{output}");
    assert!(report["coordination"]["watches"]["matched"].as_u64() > Some(0), "{output}");
    assert!(report["coordination"]["locks"]["holders"].as_u64() > Some(0), "{output}");
    assert!(out.join("churn.svg").is_file() && out.join("events.log").is_file());
}

#[test]
fn short_soak_runs_every_workload_and_samples_the_survivors() {
    if Command::new("zstd").arg("--version").output().is_err() {
        return scatter_e2e::skip("the short soak run", "zstd is not installed");
    }
    let out = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("soak");
    let run = Command::new(env!("CARGO_BIN_EXE_scatter-churn"))
        .args(["soak", "--duration", "6s", "--fault-every", "1200ms", "--pace", "50ms", "--data-mib", "1"])
        .args(["--node-set", "gossip.probe_period_ms=300", "--node-set", "gossip.suspect_for_ms=1000"])
        .arg("--programs")
        .arg(programs::path("scatter-node").parent().expect("a parent directory"))
        .arg("--out")
        .arg(&out)
        .output()
        .expect("the program starts");
    let output = String::from_utf8_lossy(&run.stdout).into_owned() + &String::from_utf8_lossy(&run.stderr);
    // The run fails if any workload or fault is missing.
    assert!(run.status.success() && output.contains("not judged"), "{}: {output}", run.status);
    let samples = std::fs::read_to_string(out.join("samples.csv")).expect("the samples");
    let rows: Vec<Vec<&str>> = samples.lines().map(|line| line.split(',').collect()).collect();
    for (index, name) in rows[0].iter().enumerate().filter(|(_, name)| !name.starts_with("host")) {
        assert!(
            rows[1..].iter().any(|row| row[index].parse().is_ok_and(|value: f64| value > 0.0)),
            "{name}: {samples}"
        );
    }
}

#[test]
fn small_cluster_passes_its_life_cycle() {
    if Command::new("zstd").arg("--version").output().is_err() {
        return scatter_e2e::skip("the life cycle", "zstd is not installed");
    }
    let settings = [
        "gossip.probe_period_ms=300",
        "gossip.suspect_for_ms=1000",
        "policy.damping_ms=1000",
        "policy.cool_down_ms=1000",
        "policy.operations_per_node=64",
    ];
    let run = Command::new(env!("CARGO_BIN_EXE_scatter-churn"))
        .args(["soak", "--life-cycle", "--nodes", "3", "--groups", "8", "--data-mib", "1", "--fault-every", "2s"])
        .args(settings.iter().flat_map(|setting| ["--node-set", setting]))
        .arg("--programs")
        .arg(programs::path("scatter-node").parent().expect("a parent directory"))
        .arg("--out")
        .arg(std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("life-cycle"))
        .output()
        .expect("the program starts");
    let output = String::from_utf8_lossy(&run.stdout).into_owned() + &String::from_utf8_lossy(&run.stderr);
    // The run fails if any workload or step is missing.
    assert!(run.status.success() && output.contains(" s, 3 nodes, "), "{}: {output}", run.status);
}
