//! Tests that malformed, truncated and corrupt datagrams cause no panic and no lasting damage.

use crate::world::World;
use bytes::{BufMut, Bytes, BytesMut};
use proptest::prelude::*;
use scatter_core::time::Instant;
use scatter_core::types::NodeId;
use scatter_gossip::{Gossip, Identity, MAX_DATAGRAM_BYTES, Profile, Rejected, Settings, StartError};
use std::time::Duration;

fn alone() -> Gossip {
    let identity = Identity::new(NodeId(1), 1, "n1:7000");
    Gossip::new(identity, Profile::default(), Settings::default(), 1, Instant(0)).unwrap()
}

/// Records the datagrams that a three-node cluster sends in its first 10 seconds.
fn real_datagrams() -> (World, Vec<Bytes>) {
    let settings = Settings { forget_after: Duration::from_secs(60), ..Settings::default() };
    let mut world = World::new(3, settings, 1);
    let groups: Vec<_> = (0..40).map(|index| world.descriptor(index, 40)).collect();
    world.call(1, |gossip, now| gossip.learn_descriptors(now, &groups));
    world.record = Some(Vec::new());
    world.run(Duration::from_secs(10));
    let received = world.record.take().unwrap();
    (world, received)
}

#[test]
fn rejects_and_counts_malformed_datagrams() {
    let mut gossip = alone();
    let mut receive = |bytes: &[u8]| gossip.handle(Instant(1), NodeId(2), Bytes::copy_from_slice(bytes));
    assert!(matches!(receive(&[]), Err(Rejected::Decode(_))));
    assert_eq!(receive(&[9]), Err(Rejected::Version(9)));
    assert!(matches!(receive(&[1, 99]), Err(Rejected::Decode(_))));
    assert!(matches!(receive(&[1, 6, 2]), Err(Rejected::Decode(_))));
    assert_eq!(receive(&vec![1; MAX_DATAGRAM_BYTES + 1]), Err(Rejected::TooLong(MAX_DATAGRAM_BYTES + 1)));
    assert_eq!(receive(&[1]), Ok(()), "a datagram without parts is valid");
    assert_eq!((gossip.counters().received, gossip.counters().rejected), (6, 5));
}

#[test]
fn engine_is_send() {
    fn may_move(_: impl Send) {}
    may_move(alone());
}

#[test]
fn rejects_huge_length_prefix() {
    // The datagram has one part, an exchange. The length prefix of its list claims four billion elements.
    let mut bytes = BytesMut::new();
    bytes.put_slice(&[1, 5, 3, 6, 2, 1]);
    bytes.put_u64_le(0);
    bytes.put_u64_le(u64::MAX);
    bytes.put_u32_le(u32::MAX);
    assert!(matches!(alone().handle(Instant(1), NodeId(2), bytes.freeze()), Err(Rejected::Decode(_))));
}

#[test]
fn rejects_mismatched_sender() {
    let mut sender =
        Gossip::new(Identity::new(NodeId(2), 1, "n2:7000"), Profile::default(), Settings::default(), 2, Instant(0))
            .unwrap();
    sender.meet(Instant(0), NodeId(1), "n1:7000");
    let sent: Vec<_> = sender.outgoing().collect();
    assert_eq!(sent.len(), 1);
    let mut gossip = alone();
    assert_eq!(gossip.handle(Instant(1), NodeId(3), sent[0].bytes.clone()), Err(Rejected::OtherSender));
    assert_eq!(gossip.nodes().count(), 1);
    assert_eq!(gossip.handle(Instant(1), NodeId(2), sent[0].bytes.clone()), Ok(()));
    assert_eq!(gossip.nodes().count(), 2);
}

#[test]
fn rejects_overlong_zone_and_address() {
    let mut gossip = alone();
    let profile = Profile { zone: "z".repeat(129), ..Profile::default() };
    assert!(matches!(gossip.set_profile(Instant(1), profile), Err(StartError::Text(_))));
    assert!(matches!(gossip.set_address(Instant(1), &"a".repeat(256)), Err(StartError::Text(_))));
    gossip.meet(Instant(1), NodeId(2), &"a".repeat(256));
    assert_eq!(gossip.outgoing().count(), 0);
}

#[test]
fn tolerates_truncated_datagrams() {
    let (mut world, received) = real_datagrams();
    let from = world.nodes[1].id;
    for datagram in received.iter().take(60) {
        for end in 0..datagram.len() {
            let _ = world.call(0, |gossip, now| gossip.handle(now, from, datagram.slice(..end)));
        }
    }
    world.run(Duration::from_secs(10));
    assert!(world.has_converged());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut gossip = alone();
        let mut datagram = vec![1];
        datagram.extend(bytes);
        let _ = gossip.handle(Instant(1), NodeId(2), datagram.into());
    }

    #[test]
    fn recovers_from_corrupt_datagrams(
        corruptions in prop::collection::vec(
            (any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>()),
            1..40,
        ),
    ) {
        let (mut world, received) = real_datagrams();
        for (which, at, byte) in corruptions {
            let mut datagram = which.get(&received).to_vec();
            let at = at.index(datagram.len());
            datagram[at] = byte;
            let from = world.nodes[1].id;
            let _ = world.call(0, |gossip, now| gossip.handle(now, from, datagram.into()));
        }
        // A node may accept a corrupt value, such as a boot counter that is too high, and keep it until the gossip
        // entry expires. After the expiry, the running nodes must converge.
        let sent = world.sent();
        world.run(Duration::from_secs(30));
        prop_assert!(world.sent() - sent < 30 * 3 * 40, "traffic stays bounded");
        let is_alive = |world: &World| world.running().all(|(_, gossip)| {
            world.running().all(|(sim_node, _)| !matches!(
                gossip.node(sim_node.id).map(|node| node.state()),
                None | Some(scatter_gossip::State::Down)
            ))
        });
        prop_assert!(world.run_until(Duration::from_secs(240), is_alive).is_some());
    }
}
