//! Symmetry reduction: states that differ only by a permutation of the nodes are treated as one state.

use crate::sets::{Members, NODES, NodeIndex};
use crate::state::{Entry, Group, Node, State};

/// A node's state and its roles in both groups. Nodes with equal signatures are interchangeable.
type Signature = (Node, u64);

impl State {
    /// Returns the state with the nodes sorted into an order that does not depend on their names.
    #[must_use]
    pub fn canonical(&self) -> State {
        let signatures: [Signature; NODES] = std::array::from_fn(|node| (self.nodes[node], role_bits(self, node)));
        let mut order: [NodeIndex; NODES] = std::array::from_fn(|place| place);
        order.sort_by(|a, b| signatures[*b].cmp(&signatures[*a]));
        if order.is_sorted() { *self } else { self.renamed(order) }
    }

    /// Returns the state with node `order[i]` moved to index `i`.
    #[must_use]
    pub fn renamed(&self, order: [NodeIndex; NODES]) -> State {
        let mut places = [0; NODES];
        for (place, node) in order.iter().enumerate() {
            places[*node] = place;
        }
        let set = |members: Members| members.iter().fold(Members::NONE, |set, node| set.with(places[node]));
        let mut next = *self;
        next.nodes = order.map(|node| self.nodes[node]);
        for group in &mut next.groups {
            group.initial_members = set(group.initial_members);
            group.stale = set(group.stale);
            if let Some(leader) = &mut group.leader {
                leader.node = u8::try_from(places[usize::from(leader.node)]).unwrap_or(u8::MAX);
            }
            for entry in group.log.entries_mut() {
                if let Entry::Configuration(members) = entry {
                    *members = set(*members);
                }
            }
        }
        next
    }
}

/// Encodes the node's roles in both groups as bits: leader, stale leader, and member of each configuration.
fn role_bits(state: &State, node: NodeIndex) -> u64 {
    let of_group = |bits: u64, group: &Group| {
        let leads = group.leader.is_some_and(|leader| usize::from(leader.node) == node);
        let first = [leads, group.stale.contains(node), group.initial_members.contains(node)];
        let changes = group.log.from(0).iter().filter_map(|entry| match entry {
            Entry::Configuration(members) => Some(members.contains(node)),
            _ => None,
        });
        first.into_iter().chain(changes).fold(bits, |bits, bit| bits << 1 | u64::from(bit))
    };
    state.groups.iter().fold(0, of_group)
}
