//! Runs the whole model on a small ring, and checks its bounds and its determinism.

use crate::lookups;
use crate::memory;
use crate::repair;
use crate::report::{Results, section};
use crate::traffic;
use crate::world::Shape;

fn results() -> Results {
    let shape = Shape { groups: 1000, nodes: 200, zones: 6, size: 3, seed: 7 };
    Results {
        lookups: lookups::run(&shape, 2000),
        traffic: traffic::run(&shape),
        memory: memory::run(&shape),
        repair: repair::run(&shape),
        largest: 2000,
        shape,
    }
}

#[test]
fn small_ring_meets_lookup_and_repair_bounds() {
    let results = results();
    for ring in &results.lookups.rings {
        let levels = ring.groups.next_power_of_two().ilog2() as usize;
        // The bound on the longest lookup is twice the p99 bound, because some lookups need extra hops. A group does
        // not record which nodes lead its neighbours, so a lookup may pass through followers, which know no routes to
        // distant groups.
        assert!(ring.new_client.p99 <= levels + 1 && ring.new_client.max <= 2 * (levels + 1), "{ring:?}");
        assert!(ring.rounds <= levels + 1 && ring.links_per_group <= levels as f64, "{ring:?}");
    }
    assert!(results.lookups.cached.iter().all(|cached| cached.hit_permille > 990.0));
    let repair = &results.repair;
    assert!(repair.all_seconds.is_some_and(|seconds| seconds < 400.0), "{:?}", repair.all_seconds);
    assert!(repair.replicas.max <= 25 && repair.zones_shared == 0, "{:?}", repair.replicas);
}

#[test]
fn same_seed_gives_same_results() {
    let (one, other) = (results(), results());
    // Parallel tests share the allocator, so the memory counts can differ.
    let without_memory = |results: Results| section(&Results { memory: Vec::new(), ..results });
    assert_eq!(without_memory(one), without_memory(other));
}
