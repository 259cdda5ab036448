//! Measures the memory that routing and policies use on one node.

use crate::allocator::measured;
use crate::world::{Shape, hint, position, ring};
use scatter_core::group::Descriptor;
use scatter_core::policy::{Damping, Nodes, SAMPLES, Sampler};
use scatter_core::ring::routing::{FarLinks, MAX_NODE_ROUTES, RoutingTable};
use scatter_core::rng::Rng;
use std::sync::Arc;

/// Memory usage of one data structure.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) bytes: usize,
}

pub(crate) fn run(shape: &Shape) -> Vec<Part> {
    let groups = ring(shape, shape.groups, shape.size);
    let led = shape.groups.div_ceil(shape.nodes);
    let levels = groups.len().next_power_of_two().ilog2() as usize;
    // Copy each descriptor, because descriptors received from the network share no memory.
    let own_copy = |index: usize| Arc::new(Descriptor::clone(&groups[index % groups.len()]));
    let (_far_links, far_bytes) = measured(|| {
        (0..led)
            .map(|i| {
                let at = i * (groups.len() / led.max(1));
                let mut links = FarLinks::default();
                links.set_successor(&groups[at].range, own_copy(at + 1));
                for level in 1..levels {
                    links.on_reply(groups[at].group, &groups[at].range, level - 1, Some(own_copy(at + (1 << level))));
                }
                links
            })
            .collect::<Vec<_>>()
    });
    let known = MAX_NODE_ROUTES.min(groups.len());
    let (_table, table_bytes) = measured(|| {
        let mut table = RoutingTable::new(MAX_NODE_ROUTES);
        groups.iter().take(known).for_each(|group| {
            table.learn(group);
        });
        table
    });
    let replicas = u32::try_from(shape.groups * shape.size / shape.nodes).unwrap_or(u32::MAX);
    let leaders = u32::try_from(led).unwrap_or(u32::MAX);
    let (_nodes, nodes_bytes) =
        measured(|| Nodes::new((0..shape.nodes).map(|node| hint(shape, node, replicas, leaders)).collect()));
    let mut rng = Rng::new(shape.seed);
    let (_policies, policy_bytes) = measured(|| {
        (0..led)
            .map(|_| {
                let mut sampler = Sampler::default();
                (0..SAMPLES).for_each(|_| sampler.record(&position(rng.next()), &mut rng.clone()));
                (Damping::default(), sampler)
            })
            .collect::<Vec<_>>()
    });
    vec![
        Part { name: format!("far links of {led} led groups, {levels} levels each"), bytes: far_bytes },
        Part { name: format!("routing table, {known} groups of {} members", shape.size), bytes: table_bytes },
        Part { name: format!("hints about {} nodes", shape.nodes), bytes: nodes_bytes },
        Part { name: format!("policy state of {led} groups, {SAMPLES} samples each"), bytes: policy_bytes },
    ]
}
