//! Clients that use every leader, and check what a user of the cluster can observe.

use crate::harness::Cluster;
use scatter_core::command::Outcome;
use scatter_core::effects::Reply;
use scatter_core::group;
use scatter_core::input::Input;
use scatter_core::ring::Key;
use scatter_core::types::GroupId;
use std::collections::BTreeSet;
use std::ops::Range;

/// The first bytes of the positions that the clients use. The tests split between the two areas, and their repartitions
/// move the first.
const AREAS: [Range<u8>; 2] = [0x00..0x20, 0x80..0xff];

const ROUND_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Clients {
    /// The keys of all acknowledged writes. Each round writes new keys.
    pub(super) acknowledged: Vec<String>,
}

impl Clients {
    /// Uses the cluster for a while, and checks that no two groups serve one key. Returns the number of areas that
    /// took a write in the last round.
    pub(super) fn run(&mut self, cluster: &mut Cluster, millis: u64) -> usize {
        (0..millis / ROUND_MS).map(|_| self.round(cluster)).last().unwrap_or_default()
    }

    fn round(&mut self, cluster: &mut Cluster) -> usize {
        let keys = AREAS.map(|area| new_key(cluster, &area));
        let requests = Vec::from_iter(leaders(cluster).into_iter().map(|(node, group)| {
            let read = cluster.request("read");
            cluster.input(node, Input::Read { request: read, group });
            (node, group, read, keys.each_ref().map(|key| cluster.put_in(node, group, key, "x")))
        }));
        cluster.run(ROUND_MS);
        let before = self.acknowledged.len();
        for (index, key) in keys.into_iter().enumerate() {
            let (mut servers, mut is_acknowledged) = (BTreeSet::new(), false);
            for (node, group, read, puts) in &requests {
                let state = cluster.hosts[node].process.as_ref().and_then(|it| it.applier.state(*group));
                let reads = matches!(cluster.replies.get(read), Some(Reply::ReadNow { .. }))
                    && state.is_some_and(|state| state.serves(&parse(&key).position_bytes()));
                let writes = matches!(cluster.outcomes.get(&puts[index]), Some(Outcome::Written { .. }));
                servers.extend((reads || writes).then_some(*group));
                is_acknowledged |= writes;
            }
            assert!(servers.len() <= 1, "{servers:?} serve {key}");
            self.acknowledged.extend(is_acknowledged.then_some(key));
        }
        self.acknowledged.len() - before
    }

    /// Checks that all keys take writes, and that each of `nodes` has every acknowledged write.
    pub(super) fn assert_served_by(&mut self, cluster: &mut Cluster, nodes: &str) {
        assert_eq!(self.run(cluster, 3_000), AREAS.len(), "some keys take no writes");
        cluster.run(500);
        self.assert_stored_on(cluster, nodes);
    }

    /// Checks that each of `nodes` has every acknowledged write.
    pub(super) fn assert_stored_on(&self, cluster: &mut Cluster, nodes: &str) {
        for node in nodes.chars() {
            let missing = self.acknowledged.iter().find(|key| !stores(cluster, node, key));
            assert_eq!(missing, None, "{node} lacks an acknowledged write");
        }
    }
}

fn parse(key: &str) -> Key {
    Key::new(key.as_bytes().to_vec()).expect("a key")
}

fn new_key(cluster: &Cluster, area: &Range<u8>) -> String {
    let mut keys = (0..u32::MAX).map(|number| format!("{}-{number}", cluster.now_ms));
    keys.find(|key| area.contains(&parse(key).position_bytes()[0])).expect("a key in the area")
}

fn leaders(cluster: &Cluster) -> Vec<(char, GroupId)> {
    let replicas = cluster.hosts.keys().flat_map(|node| cluster.statuses(*node).into_iter().map(|it| (*node, it)));
    replicas.filter(|(_, it)| it.role == "leader").map(|(node, it)| (node, it.replica.group)).collect()
}

/// Returns true if a replica on the node owns the key, and has a value for it.
fn stores(cluster: &Cluster, node: char, key: &str) -> bool {
    let (host, parsed) = (&cluster.hosts[&node], parse(key));
    let Some(process) = &host.process else { return false };
    let owns = |group: &GroupId| {
        process.applier.state(*group).is_some_and(|it| it.range.contains_bytes(&parsed.position_bytes()))
    };
    let mut tablets = process.node.groups().filter(owns).filter_map(|group| process.applier.readable_tablets(group));
    tablets.any(|tablets| group::read(&host.store, &tablets, &parsed).expect("a readable store").is_some())
}
