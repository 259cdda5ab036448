//! The impact and the suggested fix for each kind of problem.

/// The advice for one kind of problem.
#[derive(Clone, Copy, Debug)]
pub(super) struct Advice {
    /// The severity rank, where 0 is the most severe.
    pub(super) rank: usize,
    pub(super) why: &'static str,
    pub(super) next: &'static str,
    /// The suggested command. `{group}` and `{node}` stand for the first affected group and node.
    pub(super) command: &'static str,
}

/// The kind, impact, next step and command of each problem, the most severe first.
const ALL: [(&str, &str, &str, &str); 31] = [
    (
        "no_admin",
        "Without the admin program nobody sees what is wrong with the ring, and no order reaches it. Reads and writes need it not.",
        "Start `scatter-admin --seeds` with the peer address of a node, or say where it is:",
        "scatterctl --admin http://HOST:8081 doctor",
    ),
    (
        "no_ring",
        "Nothing can be read or written until a node that knows of a group answers.",
        "Start the nodes, and see to what they wait for. Those that are known:",
        "scatterctl nodes",
    ),
    (
        "gap",
        "Keys that lie there can be neither read nor written.",
        "A group whose nodes are all away may own them: start those that do not answer.",
        "scatterctl nodes",
    ),
    (
        "no_majority",
        "Its keys can be neither read nor written.",
        "Start the nodes that do not answer, with their data. If they are gone for good, see what going on without them would lose:",
        "scatterctl recover {group} --dry-run",
    ),
    (
        "overlap",
        "Two groups may answer differently for the same key.",
        "It is over when both have heard of the last operation between them. If it lasts, see which that was:",
        "scatterctl operations",
    ),
    (
        "no_leader",
        "Its keys cannot be written until somebody leads it, which usually takes less than a second.",
        "If it lasts, see how its replicas stand:",
        "scatterctl groups {group}",
    ),
    (
        "disk_full",
        "The node refuses writes, and a group most of whose members have no room does too. Deleting works.",
        "Make room on the disk or enlarge it, or have a spare node take over what this one holds:",
        "scatterctl drain {node}",
    ),
    (
        "stuck",
        "Keys that are about to move to another group may answer nobody.",
        "It goes on once a majority of both groups answers. See who is missing:",
        "scatterctl groups {group}",
    ),
    (
        "superseded_node",
        "Groups that still count the old id tolerate one failure less. A node that has lost its disk has a new id.",
        "After a lost disk the groups replace the old id within seconds. If it stays and its data is gone, remove it:",
        "scatterctl remove-node {node}",
    ),
    (
        "dead_node",
        "The groups that count on it have one member less to lose.",
        "Start it again. If it will not come back, have others take its place at once:",
        "scatterctl remove-node {node}",
    ),
    (
        "unreachable",
        "The groups that count on it have one member less to lose; or only the admin program does not reach it.",
        "Start it again, or mend the network. Once the other nodes have given it up it is shown as dead:",
        "scatterctl nodes",
    ),
    (
        "under_replicated",
        "If more members are lost, its keys can be neither read nor written.",
        "Members that are dead for long are replaced by themselves, if there is a spare node. See who is missing, and who could come:",
        "scatterctl nodes",
    ),
    (
        "not_ready",
        "Its `/readyz` answers 503, so load balancers avoid it and a rolling upgrade waits for it.",
        "A restarted node becomes ready once it has caught up. If this lasts, check that its groups have leaders:",
        "scatterctl ring",
    ),
    (
        "below_target",
        "The loss of one node may make its keys unavailable, or lose them.",
        "Start more nodes with `cluster.seeds`: they are given replicas by themselves. Those that there are:",
        "scatterctl nodes",
    ),
    (
        "disk_low",
        "A node whose disk is full refuses writes.",
        "Enlarge the disk or add nodes, to which replicas move by themselves; or have this one emptied:",
        "scatterctl drain {node}",
    ),
    (
        "lagging",
        "It cannot take over from others before it has caught up, and may need a copy of everything.",
        "See whether the distance shrinks; if not, its disk or its network is too slow:",
        "scatterctl groups {group}",
    ),
    (
        "clocks",
        "Times in logs, events and `Last-Modified` do not compare, and reads by lease are not safe where clocks run unevenly.",
        "Have a time service such as chrony set the clocks of all hosts. On each of them:",
        "timedatectl status",
    ),
    (
        "mixed_releases",
        "What is new in the later release is used only when all nodes run it.",
        "Finish the upgrade, one node at a time, each when the one before is ready. To see how many are left:",
        "scatterctl doctor",
    ),
    (
        "idle_node",
        "It holds nothing and is given nothing.",
        "Stop it, or have it used again:",
        "scatterctl undrain {node}",
    ),
    (
        "silent_seed",
        "After a restart the admin program may not find the cluster.",
        "Give its setting `cluster.seeds` the peer addresses of nodes that run:",
        "scatterctl nodes",
    ),
    (
        "certificate",
        "Once a certificate has ended or is revoked, its program makes and takes no new connection.",
        "Put a new one in its place, which is taken within ten seconds. With the authority's folder at hand:",
        "scatterctl certs sign node",
    ),
    (
        "files_not_taken",
        "The earlier certificates and callers hold, and with these files the program would not start again.",
        "Mend the file, which is read again within ten seconds. An auth file is tried by:",
        "scatterctl auth check FILE",
    ),
    (
        "unprotected",
        "Anybody who reaches those ports can read and change all data.",
        "Turn TLS and callers on, one restart at a time, as docs/how-to/secure.md tells. It begins with:",
        "scatterctl certs new",
    ),
    (
        "incomplete",
        "Something may be wrong that is not told here.",
        "Give the nodes longer to answer (`admin.survey_ms` of the admin program) if this comes again:",
        "scatterctl doctor",
    ),
    (
        "not_examined",
        "Disks, releases and clocks of the nodes were not looked at.",
        "An admin program of an earlier release cannot: upgrade it, and look again:",
        "scatterctl doctor",
    ),
    (
        "all_saturated",
        "Requests queue, and no node has capacity to take over load.",
        "Add nodes, best three at a time, or give the nodes more of that resource. Watch the load spread:",
        "scatterctl nodes --load",
    ),
    (
        "hot_key",
        "A single key is the limit. One leader orders all its writes, so more nodes do not help.",
        "Spread the requests over more keys, or give the nodes more CPU. See the load:",
        "scatterctl nodes --load",
    ),
    (
        "hot_partition",
        "A single partition is the limit. Its keys are adjacent on the ring, so one group serves them.",
        "Spread the keys over more partitions: vary the part before the first `/`. See the group:",
        "scatterctl groups {group}",
    ),
    (
        "saturated",
        "Requests queue at a saturated node although other nodes have spare capacity.",
        "The policies usually move load within seconds. If it lasts, see their decisions:",
        "scatterctl operations",
    ),
    (
        "spare_node",
        "A node takes load only through the replicas that it hosts.",
        "A group needs three nodes, so add nodes in multiples of three. Watch the load spread:",
        "scatterctl nodes --load",
    ),
    (
        "unusable_node",
        "Its capacity is unused while other nodes are saturated.",
        "Undrain it, free disk space or finish the upgrade, as the reason requires. See all nodes:",
        "scatterctl nodes --load",
    ),
];

/// Returns the advice for a kind of problem. Unknown kinds from a newer admin server get generic advice.
pub(super) fn advice(kind: &str) -> Advice {
    let unknown = ("", "This release of scatterctl does not know the kind.", "See the ring:", "scatterctl ring");
    let rank = ALL.iter().position(|(known, ..)| *known == kind);
    let (_, why, next, command) = rank.map_or(unknown, |rank| ALL[rank]);
    Advice { rank: rank.unwrap_or(ALL.len()), why, next, command }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_advice_on_every_problem_in_the_documents() {
        let top = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/how-to/operate.md");
        let document = std::fs::read_to_string(top).expect("the document");
        let rows = document.lines().skip_while(|line| !line.starts_with("| kind of problem |")).skip(2);
        let rows = rows.take_while(|line| line.starts_with('|'));
        let kinds: Vec<&str> =
            rows.filter_map(|row| row.split('|').nth(1)).flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        assert!(kinds.len() >= 10, "{kinds:?}");
        for kind in kinds {
            assert!(advice(kind).rank < ALL.len(), "no advice on `{kind}`");
        }
    }
}
