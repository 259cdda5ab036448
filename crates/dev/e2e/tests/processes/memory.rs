//! Sizing of a node's cache from the available memory.

use scatter_e2e::cluster::Cluster;
use scatter_e2e::wait;

/// Returns the last logged value of the numeric field `name`.
fn logged_number(output: &str, name: &str) -> Option<u64> {
    let rest = output.rsplit_once(&format!("{name}="))?.1;
    rest.split(|other: char| !other.is_ascii_digit()).next()?.parse().ok()
}

#[test]
fn cache_defaults_to_quarter_of_memory() {
    let mut cluster = Cluster::prepare(1, &[("storage.cache_bytes", "0")]);
    let node = &mut cluster.nodes[0];
    node.start();
    node.wait_ready();
    node.wait_for_log("started");
    let output = node.output();
    let (cache, memory) = (
        logged_number(&output, "cache_bytes"),
        logged_number(&output, "memory_bytes").expect("memory_bytes is logged"),
    );
    let host_memory = std::fs::read_to_string("/proc/meminfo").expect("/proc/meminfo is readable");
    let host_memory = host_memory.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"));
    assert!(memory <= host_memory.expect("a total").parse::<u64>().expect("a number") * 1024, "{output}");
    assert_eq!(cache, Some(memory / 4), "{output}");
    assert!(!output.contains("exceed the available memory"), "{output}");

    node.kill();
    node.set("storage.cache_bytes", "5000000");
    node.set("consensus.log_memory_bytes", &(memory + 1).to_string());
    node.start();
    wait::until_true("the node logs a warning", || {
        let output = node.output();
        let mut lines =
            output.lines().filter(|line| line.contains("WARN") && line.contains("exceed the available memory"));
        lines.any(|line| line.contains("consensus.log_memory_bytes") && line.contains("storage.cache_bytes 5000000"))
    });
    node.wait_ready();
    assert_eq!(logged_number(&node.output(), "cache_bytes"), Some(5_000_000));
}
