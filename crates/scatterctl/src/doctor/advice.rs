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
const ALL: &[(&str, &str, &str, &str)] = &[
    (
        "no_admin",
        "Diagnostics and admin operations need the admin server. Reads and writes are not affected.",
        "Start `scatter-admin --seeds` with the peer address of a node, or pass the admin server's URL:",
        "scatterctl --admin http://HOST:8081 doctor",
    ),
    (
        "foreign_seed",
        "Running servers stay with their cluster, but a server that starts with these seeds may choose the wrong one.",
        "Correct `cluster.seeds` or set `cluster.id`, and restart the admin server and the gateways. Check again:",
        "scatterctl doctor",
    ),
    (
        "no_ring",
        "No key is available, unless the nodes are only slow to answer the admin server or cut off from it.",
        "Start the nodes and fix any problems that they report. If they run, raise `admin.survey_ms`. List them:",
        "scatterctl nodes",
    ),
    (
        "gap",
        "Keys in that range cannot be read or written, unless only the admin server cannot reach their nodes.",
        "The range may belong to a group whose nodes are all down. Find and start the unreachable nodes:",
        "scatterctl nodes",
    ),
    (
        "no_majority",
        "The group's keys cannot be read or written, unless only the admin server cannot reach its voters.",
        "Restart the unreachable nodes with their data. If they are permanently lost, preview an unsafe recovery:",
        "scatterctl recover {group} --dry-run",
    ),
    (
        "overlap",
        "Two groups may return different values for the same key.",
        "The overlap ends when both groups learn of their last operation. If it persists, find that operation:",
        "scatterctl operations",
    ),
    (
        "no_leader",
        "The group's keys cannot be written until a leader is elected, which usually takes less than a second.",
        "If this persists, check the group's replicas:",
        "scatterctl groups {group}",
    ),
    (
        "possibly_lost_writes",
        "Writes from after the snapshot may be missing, and replicas may differ. This is reported for 24 hours.",
        "Follow the runbook \"Possibly lost writes\", and compare the replicas:",
        "scatterctl check",
    ),
    (
        "leader_unreachable",
        "Requests that arrive at the node fail or take a detour, and its replicas may fall behind.",
        "Check the firewalls, certificates and round trip between the two nodes, and their logs. List their addresses:",
        "scatterctl nodes",
    ),
    (
        "broken_link",
        "Both servers run, but requests between them fail or take a detour. Stopping a node may now stop its groups.",
        "Check the firewalls, proxies and MTU between the two hosts. List the nodes' addresses:",
        "scatterctl nodes",
    ),
    (
        "gateway_not_ready",
        "Requests through this gateway may fail, and load balancers avoid it.",
        "Fix the reported cause. A gateway must reach the peer address of every node:",
        "scatterctl nodes",
    ),
    (
        "held_node",
        "The node keeps its data, but its groups have one voter less.",
        "Start all other nodes. If this persists, follow the runbook \"Held node\". List the nodes:",
        "scatterctl nodes",
    ),
    (
        "copied_cluster",
        "Both copies have the same cluster ID, so a client that can reach both may write to the wrong one.",
        "Stop the copy, or give it seeds and a `cluster.name` of its own. List this cluster's nodes:",
        "scatterctl nodes",
    ),
    (
        "failing_disk",
        "The node keeps voting until its replicas have moved. A restart can cost all its groups a voter.",
        "Do not restart it. Start a spare node if there is none, and replace the disk after the drain:",
        "scatterctl drain {node}",
    ),
    (
        "replicas_disputed",
        "Reads can return wrong values. No replica is deleted, because the right one is unknown.",
        "Start any stopped member and check again. If the result stays, follow the runbook \"Replicas differ\":",
        "scatterctl check {group}",
    ),
    (
        "replica_diverged",
        "The replica may have returned wrong values. It serves nothing until it is rebuilt or has moved.",
        "Test the node's memory and disk, and copy `evidence` from its data directory. Then confirm the repair:",
        "scatterctl check {group}",
    ),
    (
        "only_copy_damaged",
        "No member can rebuild it. Requests that need the lost keys fail, and the group can gain no member.",
        "Restore a backup, or export the intact keys with `scatter-node salvage`. See the runbook \"Replicas differ\":",
        "scatterctl groups {group}",
    ),
    (
        "replica_damaged",
        "The group has one good copy less until the replica is rebuilt, which needs a member without damage.",
        "Test the disk, and start the other members, if any. If this stays, follow the runbook \"Replicas differ\":",
        "scatterctl groups {group}",
    ),
    (
        "no_space_for_copy",
        "The replica cannot be added, catch up or be rebuilt. If it is a voter, its group has one good copy less.",
        "Free disk space, enlarge the disk, or start a spare node, to which a voter moves automatically:",
        "scatterctl nodes",
    ),
    (
        "all_disks_full",
        "Groups with full disks on a majority reject writes. Deletes still work. No node has room for more replicas.",
        "Delete keys, enlarge the disks, or add nodes. Then set quotas. See who uses the space:",
        "scatterctl usage --all",
    ),
    (
        "disk_full",
        "The node rejects writes, and so does any group with full disks on a majority. Deletes still work.",
        "Free disk space, enlarge the disk, or move the node's replicas to a spare node:",
        "scatterctl drain {node}",
    ),
    (
        "stalled",
        "The node runs, but its groups cannot rely on it. Their writes may stop if another node does.",
        "Stop no other node. Unless it is receiving a snapshot, follow the runbook \"Node stalled\". Find its address:",
        "scatterctl nodes",
    ),
    (
        "session_limit",
        "A group refuses a named user's new sessions at 50 %, and all others at 100 %. Locks need a session.",
        "Fix the application that leaks them, and end them with `sessions end --user NAME --unbound`. Find the user:",
        "scatterctl sessions --summary",
    ),
    (
        "stuck",
        "Keys that are moving to another group may be unavailable.",
        "The operation resumes when a majority of each group is reachable. Find the missing members:",
        "scatterctl groups {group}",
    ),
    (
        "superseded_node",
        "A node that loses its disk gets a new ID. Groups that still list the old ID tolerate one failure fewer.",
        "After a lost disk the groups replace the old ID in seconds. If it remains and its data is gone, remove it:",
        "scatterctl remove-node {node}",
    ),
    (
        "dead_node",
        "The node's groups tolerate one failure fewer.",
        "Restart the node. Otherwise spare nodes take over its replicas automatically. If it is lost, start that now:",
        "scatterctl remove-node {node}",
    ),
    (
        "unreachable",
        "The node's groups tolerate one failure fewer, unless only the admin server cannot reach the node.",
        "Restart the node or fix the network. It is shown as dead once the other nodes consider it failed:",
        "scatterctl nodes",
    ),
    (
        "under_replicated",
        "If more members fail, the group's keys become unavailable.",
        "Members that stay dead are replaced automatically if there is a spare node. Check for failed and spare nodes:",
        "scatterctl nodes",
    ),
    (
        "not_ready",
        "The node's `/readyz` returns 503, so load balancers avoid it and a rolling upgrade waits for it.",
        "A restarted node becomes ready once it has caught up. If this lasts, check that its groups have leaders:",
        "scatterctl ring",
    ),
    (
        "below_target",
        "The loss of one node may make the group's keys unavailable or destroy them.",
        "Start more nodes with `cluster.seeds`; they receive replicas automatically. List the current nodes:",
        "scatterctl nodes",
    ),
    (
        "all_disks_low",
        "A node whose disk is full rejects writes. No node has room for more replicas.",
        "Delete keys, enlarge the disks, or add nodes. See who uses the space:",
        "scatterctl usage --all",
    ),
    (
        "disk_low",
        "A node whose disk is full rejects writes.",
        "Enlarge the disk, add nodes (replicas move to them automatically), or drain this node:",
        "scatterctl drain {node}",
    ),
    (
        "lagging",
        "The replica cannot replace a failed member until it has caught up, and may need a full snapshot.",
        "Check whether the lag shrinks. If not, the node's disk or network is too slow:",
        "scatterctl groups {group}",
    ),
    (
        "clocks",
        "Timestamps in logs, events and `Last-Modified` are not comparable. Lease reads are unsafe if clocks drift.",
        "Synchronise all hosts with a time service such as chrony. Check on each host:",
        "timedatectl status",
    ),
    (
        "mixed_releases",
        "The newer release's features are enabled only when all nodes run it.",
        "Finish the upgrade one server at a time, waiting for each to become ready. List the nodes:",
        "scatterctl nodes",
    ),
    (
        "idle_node",
        "The node hosts no replicas and will not receive any.",
        "Stop the node, or return it to service:",
        "scatterctl undrain {node}",
    ),
    (
        "silent_seed",
        "After a restart the admin server may not find the cluster.",
        "Set the admin server's `cluster.seeds` to the peer addresses of running nodes:",
        "scatterctl nodes",
    ),
    (
        "certificate",
        "A server with an expired or revoked certificate cannot open or accept connections.",
        "Replace the certificate; it is reloaded within ten seconds. On the host with the CA's directory:",
        "scatterctl certs sign node",
    ),
    (
        "files_not_taken",
        "The previous certificates and users remain in effect, but the server would fail to restart with these files.",
        "Fix the file; it is reloaded within ten seconds. To validate an auth file:",
        "scatterctl auth check FILE",
    ),
    (
        "audit_lost",
        "The requests were served, but their records cannot be recovered.",
        "Give the audit file or the log more space or a faster disk, or limit the team's rate. See the teams' rates:",
        "scatterctl usage --all",
    ),
    (
        "audit_rotated",
        "The audit files are full, so the busiest teams keep only their newest records.",
        "To keep all records, collect the audit file with a log shipper. See the teams' rates:",
        "scatterctl usage --all",
    ),
    (
        "auth_files_differ",
        "A revoked token still works at a server with an old file, and the quotas there may differ.",
        "Give all servers the same file. They load it within ten seconds, or two minutes on Kubernetes. See its hash:",
        "scatterctl auth check FILE",
    ),
    (
        "unprotected",
        "Anyone who can reach those ports can read and change all data.",
        "Enable TLS and authentication with rolling restarts, as in docs/how-to/secure.md. Start with:",
        "scatterctl certs new",
    ),
    (
        "incomplete",
        "This report may be missing some problems.",
        "If this recurs, raise the admin server's poll timeout, `admin.survey_ms`. Check again:",
        "scatterctl doctor",
    ),
    (
        "not_examined",
        "The checks that need this report were skipped.",
        "See the admin server's log, and check again:",
        "scatterctl doctor",
    ),
    (
        "largest_prefixes",
        "The sizes are those of one replica, before compression. The growth is an average over five minutes.",
        "Ask the owner to delete keys, or give the prefix a quota in the auth file. See more prefixes:",
        "scatterctl usage --all",
    ),
    (
        "quota_exceeded",
        "Writes that enlarge the prefix get 507. Its reads and deletes, and all other prefixes, are not affected.",
        "Ask the team to delete keys, or raise `bytes` or `keys` of its `[prefix]` entry. See all quotas:",
        "scatterctl usage --all",
    ),
    (
        "quota_near",
        "Writes to the prefix will be refused with 507 once it reaches its quota.",
        "Ask the team to delete keys, or raise `bytes` or `keys` of its `[prefix]` entry. See all quotas:",
        "scatterctl usage --all",
    ),
    (
        "leaking_sessions",
        "Sessions that are never ended fill their groups, which then refuse new sessions and locks.",
        "Fix the application, and end them with `sessions end --user NAME --unbound`. Count them:",
        "scatterctl sessions --summary",
    ),
    (
        "many_sessions",
        "This may be a leak. Their users were not checked, which needs --gateway and a role with `sessions = true`.",
        "With both, count the sessions of each user:",
        "scatterctl sessions --summary",
    ),
    (
        "repeated_elections",
        "Each election stalls the group. Likely causes: a paused or starved process, slow fsyncs, or packet loss.",
        "Check the CPU, disks and links of its voters, as in docs/runbooks.md#leaders-that-flap. List the voters:",
        "scatterctl groups {group}",
    ),
    (
        "no_fault_tolerance",
        "The group's keys are unavailable while any of its voters is down.",
        "Run three or more nodes, with `policy.target_size` at 3 or more. See the members:",
        "scatterctl groups {group}",
    ),
    (
        "checks_overdue",
        "Wrong data and damaged blocks can stay unnoticed.",
        "Run a check, which names the obstacle or the node that does not report:",
        "scatterctl check {group}",
    ),
    (
        "held_level",
        "The features of higher levels stay off.",
        "Once you need no rollback, remove `cluster.max_feature_level` from these nodes and restart them. Check again:",
        "scatterctl doctor",
    ),
    (
        "restore_point_old",
        "A restore would lose all writes since that point.",
        "Check the log of `scatterctl backup follow`. If you stopped it on purpose, end this warning:",
        "scatterctl backup unfollow",
    ),
    (
        "wide_range",
        "A watch or a snapshot scan fails beyond 128 groups. Other requests and backups are not affected.",
        "Give such requests a longer prefix with a slash, or divide them with `start` and `end`. See the groups:",
        "scatterctl ring",
    ),
    (
        "watched_ranges",
        "A continuous backup stops if its gateway allows fewer ranges. It can need twice as many during a full backup.",
        "Keep `api.maximum_watched_ranges` (default 10000) of the follower's gateway above that. See the groups:",
        "scatterctl ring",
    ),
    (
        "lost_seeds",
        "With these seeds, a restarted gateway or admin server, or a node with an empty disk, cannot find the cluster.",
        "Set `cluster.seeds` to running nodes on these servers, and check it on all gateways. List the peer addresses:",
        "scatterctl nodes",
    ),
    (
        "sole_founder",
        "If the node loses its disk while the other nodes cannot reach it, it bootstraps a second, empty cluster.",
        "Set its `cluster.id` to the ID below, or add other nodes to its `cluster.seeds`. List their peer addresses:",
        "scatterctl nodes",
    ),
    (
        "majority_on_host",
        "The failure of that host makes keys unavailable, and can lose writes if its disks are lost too.",
        "This is expected in a trial. Otherwise run nodes on three or more hosts; replicas then move. See the hosts:",
        "scatterctl nodes",
    ),
    (
        "majority_in_zone",
        "An outage of that zone makes keys unavailable.",
        "To survive it, run nodes in three or more zones; replicas then move. See the zones:",
        "scatterctl nodes",
    ),
    (
        "placement_blocked",
        "The replicas stay where they are until the cause is removed.",
        "Free or add disk space, raise the limit, or start a node in the same zone. See all waiting groups:",
        "scatterctl operations",
    ),
    (
        "settings_differ",
        "These settings should be equal on all nodes. Until they are, groups keep the size that any voter wants.",
        "Finish the rolling change, or correct the setting and restart the node. Find its address:",
        "scatterctl nodes",
    ),
    (
        "leader_zone_unused",
        "Leaders are spread over all zones, so some requests take an extra round trip.",
        "Upgrade all nodes, and give them `policy.leaders` and the same zone of a running node. List the zones:",
        "scatterctl nodes",
    ),
    (
        "missing_domain",
        "The node could fail together with any other, so it receives replicas only if no other node suits.",
        "Add the setting, and restart the node. Find its address:",
        "scatterctl nodes",
    ),
    (
        "lone_zone",
        "A misspelt name counts as a further zone, so two voters of a group could share a real one.",
        "Check the node's `node.zone`. See the zones:",
        "scatterctl nodes",
    ),
    (
        "placement_waiting",
        "Groups wait for the node that keeps their voters in different zones and on different hosts.",
        "Wait: they continue when that node is ready. Watch the progress:",
        "scatterctl operations",
    ),
    (
        "few_nodes",
        "The cluster has fewer usable nodes than `policy.target_size`, so its groups have fewer copies than intended.",
        "Add nodes, or lower that setting on all nodes. List the current nodes:",
        "scatterctl nodes",
    ),
    (
        "short_lifetimes",
        "A group that loses its majority for good needs an unsafe recovery. Nodes that fail together raise the risk.",
        "Change the settings on all nodes and restart them one at a time. Check the group sizes:",
        "scatterctl groups",
    ),
    (
        "write_floor",
        "A shrunken group survives more deaths in a row, but the loss of that many disks can lose writes.",
        "For more copies, raise `policy.min_size` on all nodes: 5 means three disks. Check the group sizes:",
        "scatterctl groups",
    ),
    (
        "degraded_node",
        "Other nodes take over its leaderships and reads. If one of them fails, requests become slow.",
        "The node gets work back after it has recovered. If it stays slow, see whether its replicas can move:",
        "scatterctl drain {node} --dry-run",
    ),
    (
        "all_saturated",
        "Requests queue, and no node has capacity to take over load.",
        "Add nodes, preferably three at a time, or give the nodes more of that resource. Watch the load spread:",
        "scatterctl nodes --load",
    ),
    (
        "hot_key",
        "A single key is the bottleneck. One leader orders all its writes, so more nodes do not help.",
        "Spread the requests over more keys, or give the nodes more CPU. See the load:",
        "scatterctl nodes --load",
    ),
    (
        "hot_partition",
        "A single partition is the bottleneck. Its keys are adjacent on the ring, so one group serves them.",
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
        "shedding",
        "Clients ask for more than the node can do in time. Gateways may refuse many more requests on its behalf.",
        "Limit the busiest users, whom the gateways log, or add nodes. See the load:",
        "scatterctl nodes --load",
    ),
    (
        "cpu_wait",
        "The host is oversubscribed, or the pod's CPU request is too small.",
        "Raise the CPU request, or move the node to a less busy host. See the load:",
        "scatterctl nodes --load",
    ),
    (
        "disk_reads",
        "The data in use does not fit into the node's cache.",
        "Give the node more memory and cache, use a faster volume, or add nodes. See the load:",
        "scatterctl nodes --load",
    ),
    (
        "balancing",
        "Some nodes have more than their share, for example because a node has joined or restarted.",
        "Wait: the policies pace the moves to protect clients. Watch the progress:",
        "scatterctl nodes",
    ),
    (
        "spare_node",
        "A node takes load only through the replicas that it hosts.",
        "A group needs three nodes, so add nodes in multiples of three. Watch the load spread:",
        "scatterctl nodes --load",
    ),
    (
        "unusable_node",
        "The node's capacity is unused while other nodes are saturated.",
        "Undrain or repair the node, free disk space or finish the upgrade, as the reason requires. See all nodes:",
        "scatterctl nodes --load",
    ),
];

/// Returns the advice for a kind of problem. Unknown kinds from a newer admin server get generic advice.
pub(super) fn advice(kind: &str) -> Advice {
    let unknown =
        ("", "This release of scatterctl does not know this kind of problem.", "See the ring:", "scatterctl ring");
    let rank = ALL.iter().position(|(known, ..)| *known == kind);
    let (_, why, next, command) = rank.map_or(unknown, |rank| ALL[rank]);
    Advice { rank: rank.unwrap_or(ALL.len()), why, next, command }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_problem_has_advice() {
        let top = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/how-to/monitor.md");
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
