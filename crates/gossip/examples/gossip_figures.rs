//! Measures convergence time and traffic in simulated clusters, and prints the data of `docs/internals/gossip.csv`.
//!
//! ```text
//! cargo run --release -p scatter-gossip --example gossip_figures -- [NODES...]
//! ```
#![expect(clippy::print_stdout, reason = "the table is the program's output")]
#![allow(clippy::unwrap_used, reason = "a failed measurement should panic")]

#[path = "../tests/world/mod.rs"]
mod world;

use scatter_core::time::Instant;
use scatter_gossip::{Gossip, Load, Settings, State};
use std::time::Duration;
use world::{Links, World};

const MINUTE: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(600);

fn main() {
    let requested: Vec<usize> = std::env::args().skip(1).filter_map(|nodes| nodes.parse().ok()).collect();
    let sizes = if requested.is_empty() { vec![5, 20, 100, 300, 1000] } else { requested };
    println!(
        "| nodes | groups | lost | bootstrap | new node knows all | new node known to all | descriptor | draining \
         | dead: suspect | dead: down | load age p50, p99 | idle: datagrams/s | idle: bytes/s | busy: bytes/s |"
    );
    println!("|{}", " ---: |".repeat(14));
    for nodes in sizes {
        for lost in [0, 50] {
            measure(nodes, lost);
        }
    }
}

fn seconds(span: Option<Duration>) -> String {
    span.map_or("never".to_owned(), |span| format!("{:.1} s", span.as_secs_f64()))
}

fn measure(nodes: usize, lost: u64) {
    let groups = nodes * 4;
    let mut world = World::new(nodes, Settings::default(), 7);
    world.links = Links { lost, duplicated: lost / 5, ..Links::default() };
    let bootstrap = world.run_until(TIMEOUT, World::has_converged);
    // Each node hosts some of the groups.
    for index in 0..groups {
        let descriptor = world.descriptor(index, groups);
        world.call(index % nodes, |gossip, now| gossip.learn_descriptors(now, [&descriptor]));
    }
    world.run_until(TIMEOUT, |world| world.running().all(|(_, gossip)| gossip.group_count() == groups));
    world.run(MINUTE / 2);

    let rate = |world: &mut World, busy: bool| {
        let (bytes, datagrams, span) = (world.sent_bytes(), world.sent(), 120);
        for second in 0..span {
            for index in (0..nodes).filter(|index| index % 5 == second % 5) {
                let load = Load { replicas: second as u32, ..Load::default() };
                world.call(index, |gossip, now| gossip.set_load(now, load));
            }
            // One group in a hundred changes its leader each second.
            for index in (0..groups).filter(|index| busy && index % 100 == second % 100) {
                let mut descriptor = world.descriptor(index, groups);
                descriptor.ballot.round = 2 + second as u64;
                world.call(index % nodes, |gossip, now| gossip.learn_descriptors(now, [&descriptor]));
            }
            world.run(Duration::from_secs(1));
        }
        let each = |count: u64| count as f64 / span as f64 / nodes as f64;
        (each(world.sent() - datagrams), each(world.sent_bytes() - bytes))
    };
    let idle = rate(&mut world, false);
    let ages = load_ages(&world);
    let busy = rate(&mut world, true);

    let mut descriptor = world.descriptor(1, groups);
    descriptor.ballot.round = 9999;
    world.call(0, |gossip, now| gossip.learn_descriptors(now, [&descriptor]));
    let spread = world.run_until(TIMEOUT, |world| world.all_know(&descriptor));

    let new_node = world.add();
    let known = world.run_until(TIMEOUT, |world| world.all_see(new_node, State::Alive));
    let knows = |world: &World| {
        let gossip = world.nodes[new_node].gossip.as_ref().unwrap();
        world.sees_all(gossip) && gossip.group_count() == groups
    };
    let learnt = world.run_until(TIMEOUT, knows).map(|more| more + known.unwrap_or_default());

    let profile = scatter_gossip::Profile { flags: scatter_gossip::Flags::DRAINING, ..profile_of(&world, 1) };
    world.call(1, |gossip, now| gossip.set_profile(now, profile.clone()).unwrap());
    let id = world.nodes[1].id;
    let draining = world.run_until(TIMEOUT, |world| {
        world.running().all(|(_, gossip)| gossip.node(id).and_then(|node| node.profile()) == Some(&profile))
    });

    world.crash(2);
    let dead = world.nodes[2].id;
    let suspected = world.run_until(TIMEOUT, |world| {
        let suspects = |gossip: &Gossip| gossip.node(dead).is_some_and(|node| node.state() != State::Alive);
        world.running().any(|(_, gossip)| suspects(gossip))
    });
    let down = world.run_until(TIMEOUT, |world| world.all_see(2, State::Down));
    let down = down.map(|more| more + suspected.unwrap_or_default());
    println!(
        "| {nodes} | {groups} | {} % | {} | {} | {} | {} | {} | {} | {} | {:.0} s, {:.0} s | {:.1} | {:.0} | {:.0} |",
        lost / 10,
        seconds(bootstrap),
        seconds(learnt),
        seconds(known),
        seconds(spread),
        seconds(draining),
        seconds(suspected),
        seconds(down),
        ages.0,
        ages.1,
        idle.0,
        idle.1,
        busy.1,
    );
}

fn profile_of(world: &World, index: usize) -> scatter_gossip::Profile {
    let gossip = world.nodes[index].gossip.as_ref().unwrap();
    gossip.node(gossip.identity().node).and_then(|node| node.profile()).unwrap().clone()
}

/// Returns the median and the 99th percentile of the time since each stored load report was received, in seconds.
fn load_ages(world: &World) -> (f64, f64) {
    let now = Instant(world.now);
    let received = world.running().flat_map(|(_, gossip)| gossip.nodes().filter_map(|node| node.load()));
    let mut ages: Vec<Duration> = received.map(|(_, received)| now.since(received)).collect();
    ages.sort();
    let at = |share: usize| ages.get(ages.len() * share / 100).map_or(f64::NAN, Duration::as_secs_f64);
    (at(50), at(99))
}
