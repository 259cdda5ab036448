//! Tests `scatter-bench threads` and its cgroups. Both tests are skipped on hosts that do not allow CPU quotas.

use std::collections::BTreeSet;
use std::process::Command;

use scatter_bench::cluster::{Cluster, Programs, System};
use scatter_bench::process;
use scatter_testbed::programs;
use scatter_testbed::quota::{Quota, ThreadQuotas};

const BENCH: &str = env!("CARGO_BIN_EXE_scatter-bench");

fn allows_quotas() -> bool {
    Quota::new(100).inspect_err(|error| eprintln!("not run, because {error}")).is_ok()
}

#[test]
fn each_thread_but_the_main_one_gets_a_cgroup_until_the_end() {
    if !allows_quotas() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let programs = Programs { etcd: "".into(), scatter: "".into(), bench: BENCH.into() };
    let cluster = Cluster::start(System::Floor, &programs, dir.path()).unwrap();
    let pid = cluster.pids(false)[0];
    let (threads, mut quotas) = (process::threads(pid).unwrap(), ThreadQuotas::new(pid).unwrap());
    // The second call finds that every thread has a cgroup.
    (0..2).for_each(|_| quotas.limit_new_threads(20).unwrap());
    let cgroup_of = |thread: u32| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/task/{thread}/cgroup")).unwrap();
        let (controllers, path) = text.lines().find_map(|line| line.split_once("/scatter-bench-")).unwrap();
        format!("/sys/fs/cgroup/{}/scatter-bench-{path}", if controllers == "0::" { "." } else { "cpu" })
    };
    let is_limited = |cgroup: &str| {
        let read = |file| std::fs::read_to_string(format!("{cgroup}/{file}"));
        read("cpu.max").or_else(|_| read("cpu.cfs_quota_us")).unwrap().starts_with("2000")
    };
    let cgroups = BTreeSet::from_iter(threads.iter().map(|thread| cgroup_of(thread.id)));
    assert!(threads.len() > 1 && cgroups.len() == threads.len(), "{cgroups:?}");
    assert_eq!(Vec::from_iter(cgroups.iter().filter(|cgroup| !is_limited(cgroup))), [&cgroup_of(pid)]);
    drop(cluster);
    drop(quotas);
    assert!(!cgroups.iter().any(|cgroup| std::fs::exists(cgroup).unwrap()));
}

#[test]
fn two_builds_are_compared() {
    if !allows_quotas() {
        return;
    }
    let binaries = programs::path("scatter-node").with_file_name("");
    let small = "threads --groups=1 --operations=get --quota=50 --workers=4 --gateways=2 --connections=4 --keys=10 \
                 --rounds=1 --duration=200ms --warm-up=0s";
    let mut bench = Command::new(BENCH);
    bench.args(small.split(' ')).arg("--binaries").arg(&binaries).arg("--against").arg(&binaries);
    let output = bench.output().unwrap();
    let (text, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && !log.contains("could not be removed"), "{log}");
    assert_eq!(text.matches("| GET, 1 group |").count(), 3, "{text}");
    assert!(!text.contains("requests failed"), "{text}");
}
