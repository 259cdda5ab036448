//! The durability check: every majority must be able to recover all acknowledged writes on its own.

use crate::ledger::Ledger;
use crate::replicas::{self, Nodes};
use crate::sets::{Members, NODES, NodeIndex};
use crate::state::{GroupId, Node, State};

/// Returns a majority of the group's members that could not recover all acknowledged writes, if there is one.
pub fn unrecoverable_majority(ledger: &Ledger, state: &State, group: GroupId) -> Option<Members> {
    let members = ledger.decided(group).members;
    members.minimal_majorities().find(|majority| !recovers(ledger, state, group, *majority))
}

/// True if `survivors` can recover the group after they lose their unflushed state and all other nodes are lost.
fn recovers(ledger: &Ledger, state: &State, group: GroupId, survivors: Members) -> bool {
    let mut nodes = state.nodes;
    for (node, place) in nodes.iter_mut().enumerate() {
        if !survivors.contains(node) {
            *place = Node::default();
        }
    }
    for node in survivors.iter() {
        replicas::lose_unflushed(&mut nodes, node);
    }
    loop {
        if survivors.iter().any(|node| is_whole(ledger, &nodes, group, node)) {
            return true;
        }
        if !read_logs(ledger, &mut nodes, survivors) && !install_any_snapshot(ledger, &mut nodes, survivors) {
            return false;
        }
    }
}

fn is_whole(ledger: &Ledger, nodes: &Nodes, group: GroupId, node: NodeIndex) -> bool {
    let own = replicas::replica(nodes, group, node);
    let len = ledger.len(group);
    let imported_while_sealed =
        ledger.imported_while_sealed(nodes, group, node).map(|commit| commit.begin.moves).unwrap_or_default();
    own.is_live()
        && own.store.applied == len
        && own.store.data.holds(ledger.expected_data(group, len).outside(imported_while_sealed))
}

fn read_logs(ledger: &Ledger, nodes: &mut Nodes, survivors: Members) -> bool {
    let mut moved = false;
    for node in survivors.iter() {
        for group in GroupId::BOTH {
            if ledger.catch_up_to(nodes, group, node) > replicas::replica(nodes, group, node).log_end {
                ledger.catch_up(nodes, group, node);
                moved = true;
            }
            while ledger.can_apply(nodes, group, node) {
                ledger.apply_next(nodes, group, node);
                moved = true;
            }
        }
    }
    moved
}

fn install_any_snapshot(ledger: &Ledger, nodes: &mut Nodes, survivors: Members) -> bool {
    for node in survivors.iter() {
        for group in GroupId::BOTH {
            if let Some(from) = (0..NODES).find(|from| ledger.can_install_snapshot(nodes, group, node, *from)) {
                ledger.install_snapshot(nodes, group, node, from);
                return true;
            }
        }
    }
    false
}
