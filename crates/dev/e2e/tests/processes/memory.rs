//! Sizing of a node's cache from the available memory.

use scatter_e2e::cluster::Cluster;
use scatter_e2e::wait;

/// Returns the last logged value of the numeric field `name`.
fn told(said: &str, name: &str) -> Option<u64> {
    let figure = said.rsplit_once(&format!("{name}="))?.1;
    figure.split(|other: char| !other.is_ascii_digit()).next()?.parse().ok()
}

#[test]
fn the_cache_is_a_part_of_the_memory_there_is_unless_it_is_set() {
    let mut cluster = Cluster::prepare(1, &[("storage.cache_bytes", "0")]);
    let node = &mut cluster.nodes[0];
    node.start();
    node.wait_ready();
    node.wait_said("started");
    let said = node.said();
    let (cache, memory) = (told(&said, "cache_bytes"), told(&said, "memory_bytes").expect("memory_bytes is logged"));
    let machine = std::fs::read_to_string("/proc/meminfo").expect("/proc/meminfo is readable");
    let machine = machine.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"));
    assert!(memory <= machine.expect("a total").parse::<u64>().expect("a number") * 1024, "{said}");
    assert_eq!(cache, Some(memory / 4), "{said}");
    assert!(!said.contains("exceed the available memory"), "{said}");

    node.kill();
    node.set("storage.cache_bytes", "5000000");
    node.set("consensus.log_memory_bytes", &(memory + 1).to_string());
    node.start();
    wait::until_true("the node logs a warning", || {
        let said = node.said();
        let mut lines = said.lines().filter(|line| line.contains("WARN") && line.contains("exceed the available memory"));
        lines.any(|line| line.contains("consensus.log_memory_bytes") && line.contains("storage.cache_bytes 5000000"))
    });
    node.wait_ready();
    assert_eq!(told(&node.said(), "cache_bytes"), Some(5_000_000));
}
