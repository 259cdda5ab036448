//! Tests of snapshot transfers with several chunks in flight.

use super::{
    assert_current, chunks_sent, damage, filled_at, hold_chunks, key, pass_chunks, random, release_chunks, write,
};
use crate::harness::Cluster;
use crate::harness::network::{Fate, Rule};
use crate::harness::shipped_level;
use scatter_core::Input;
use scatter_core::effects::ApplierTask;
use scatter_core::group::snapshot::WindowRequest;
use scatter_core::ops::admin::AdminOperation;
use scatter_core::rng::Rng;

const ROUND_TRIP_MS: u64 = 80;

/// Each value gets a chunk of its own.
const CHUNK_BYTES: usize = 1500;

/// Returns a cluster in which the first chunk of a snapshot with 90 values is on its way from `A` to `C`.
fn copying() -> Cluster {
    copying_chunks(CHUNK_BYTES)
}

fn copying_chunks(chunk_bytes: usize) -> Cluster {
    let mut cluster = filled_at(shipped_level(), chunk_bytes, random);
    cluster.crash('C');
    write(&mut cluster, 50..100, random);
    cluster.flush('A');
    cluster.network.extra_latency_ms = ROUND_TRIP_MS / 2 - 1;
    cluster.run(100);
    cluster.start('C');
    while chunks_sent(&cluster) == 0 {
        assert!(cluster.now_ms < 20_000, "no copy starts");
        cluster.trace.clear();
        cluster.run(1);
    }
    cluster.trace.clear();
    cluster
}

fn is_copied(cluster: &Cluster) -> bool {
    cluster.status('C').unwrap().applied == cluster.status('A').unwrap().applied
}

/// Returns the number of round trips until the copy is complete. The copy must not have started again.
fn finish(cluster: &mut Cluster) -> usize {
    let round_trips = (1..200).find(|_| {
        cluster.run(ROUND_TRIP_MS);
        is_copied(cluster)
    });
    assert!(!cluster.trace.iter().any(|line| line.contains("first chunk")), "the copy started again");
    assert_current(cluster, 10..100);
    round_trips.unwrap()
}

fn rule(kind: &str, fate: Fate) -> Rule {
    Rule { from: '*', to: '*', group: None, kind: Some(kind.to_owned()), fate }
}

#[test]
fn copy_takes_few_round_trips_and_sends_each_chunk_once() {
    let mut cluster = copying();
    assert!(finish(&mut cluster) <= 11);
    assert_eq!(chunks_sent(&cluster), 89, "all chunks but the first");
}

#[test]
fn lost_window_costs_one_timeout() {
    for kind in ["SnapshotPull", "SnapshotChunk"] {
        for round in 0..10 {
            let mut cluster = copying();
            cluster.run(round * ROUND_TRIP_MS + 10);
            cluster.network.rules.push(rule(kind, Fate::Lost));
            cluster.run(ROUND_TRIP_MS);
            cluster.network.rules.clear();
            // A timeout lasts 32 round trips.
            assert!(finish(&mut cluster) <= 32 + 13, "{kind} in round {round}");
        }
    }
}

#[test]
fn reordered_and_duplicated_messages_cost_no_timeout() {
    for seed in 0..8 {
        let (mut cluster, mut rng) = (copying(), Rng::new(seed));
        cluster.network.extra_latency_ms = 0;
        cluster.run(ROUND_TRIP_MS / 2 - 1);
        for _ in 0..1000 {
            cluster.run(1);
            let mut flights = cluster.network.due(u64::MAX);
            while !flights.is_empty() {
                let flight = flights.swap_remove(rng.next() as usize % flights.len());
                if rng.next().is_multiple_of(8) {
                    cluster.network.send(
                        cluster.now_ms,
                        flight.from,
                        flight.to,
                        flight.message.clone(),
                        flight.ledger.clone(),
                    );
                }
                cluster.network.send(cluster.now_ms, flight.from, flight.to, flight.message, flight.ledger);
            }
        }
        assert_eq!(finish(&mut cluster), 1, "seed {seed}");
    }
}

#[test]
fn slow_store_stops_the_sender() {
    let mut cluster = copying();
    cluster.run(5 * ROUND_TRIP_MS + 10);
    cluster.hold_apply('C', true);
    cluster.trace.clear();
    cluster.run(5000);
    assert_eq!(chunks_sent(&cluster), 1, "only the chunk at the applier has left the window");
    cluster.hold_apply('C', false);
    assert!(finish(&mut cluster) <= 5);
}

#[test]
fn busy_applier_needs_no_second_copy() {
    // With the larger size, the waiting chunk is the last one.
    for chunk_bytes in [CHUNK_BYTES, 1 << 20] {
        let mut cluster = copying_chunks(chunk_bytes);
        cluster.hold_apply('C', true);
        cluster.network.extra_latency_ms = 0;
        cluster.run(15_000);
        write(&mut cluster, 100..110, random);
        cluster.flush('A');
        cluster.run(100);
        cluster.hold_apply('C', false);
        finish(&mut cluster);
    }
}

#[test]
fn hung_applier_does_not_pin_the_log() {
    let mut cluster = copying();
    let slot = cluster.status('A').unwrap().applied;
    cluster.hold_apply('C', true);
    cluster.network.extra_latency_ms = 0;
    cluster.run(35_000);
    write(&mut cluster, 100..110, random);
    cluster.flush('A');
    cluster.run(100);
    assert!(cluster.host('A').disk.recovered().replicas[0].truncated > slot);
}

#[test]
fn copy_survives_a_link_that_becomes_slow() {
    let mut cluster = copying();
    cluster.run(5 * ROUND_TRIP_MS + 10);
    let window = cluster.network.due(u64::MAX);
    assert!(window.len() >= 16);
    for flight in window {
        cluster.run(1000);
        cluster.network.send(cluster.now_ms, flight.from, flight.to, flight.message, flight.ledger);
    }
    finish(&mut cluster);
}

#[test]
fn log_stays_pinned_after_requests_beyond_the_end() {
    let mut cluster = copying();
    let slot = cluster.status('A').unwrap().applied;
    finish(&mut cluster);
    cluster.network.extra_latency_ms = 0;
    cluster.run(200);
    cluster.pause('C', true);
    write(&mut cluster, 100..110, random);
    cluster.flush('A');
    cluster.run(100);
    assert!(cluster.host('A').disk.recovered().replicas[0].truncated <= slot);
}

#[test]
fn copies_from_one_sender_share_one_window() {
    let mut cluster = filled_at(shipped_level(), CHUNK_BYTES, random);
    write(&mut cluster, 50..100, random);
    cluster.reshape('A', cluster.group(), "split", AdminOperation::Split { at: key("p/55").position() });
    cluster.run(5000);
    hold_chunks(&mut cluster);
    damage(&mut cluster, "p/10");
    damage(&mut cluster, "p/90");
    cluster.run(1000);
    let rounds = (0..12).map(|_| {
        cluster.trace.clear();
        pass_chunks(&mut cluster);
        chunks_sent(&cluster)
    });
    assert_eq!(rounds.max(), Some(16 + 1));
    release_chunks(&mut cluster);
    cluster.run(1000);
    assert_eq!(Vec::from_iter(cluster.statuses('C').iter().map(|status| status.rebuild)), [None, None]);
}

#[test]
fn sender_bounds_its_pending_reads_and_unpins_on_release() {
    let mut cluster = filled_at(shipped_level(), CHUNK_BYTES, random);
    let (group, to, now) = (cluster.group(), cluster.status('C').unwrap().replica, cluster.clock('A').instant);
    let applier = &mut cluster.process('A').applier;
    let mut request = |snapshot, cursor| {
        let task = ApplierTask::ReadSnapshot { group, to, snapshot, cursor, bytes: CHUNK_BYTES };
        applier.prepare_chunk_read(&task, now).unwrap()
    };
    let Input::SnapshotRead { piece: first, .. } = request(0, None).read().unwrap() else { panic!("no chunk") };
    let reads = Vec::from_iter((0..100_u8).map(|byte| request(first.snapshot, Some(vec![2, byte].into()))));
    assert_eq!(reads.into_iter().filter(|read| !read.is_duplicate()).count(), 32);
    request(first.snapshot, Some(WindowRequest::Release.to_cursor())).read().unwrap();
    let late = request(first.snapshot, first.after).read().unwrap();
    assert!(matches!(late, Input::SnapshotRead { piece, .. } if piece.snapshot == 0));
}
