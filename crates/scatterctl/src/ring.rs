//! The read-only cluster commands: `scatterctl ring`, `groups`, `nodes`, `lookup` and `operations`.

use crate::admin_api::{get, range};
use crate::arguments::{Groups, Lookup, Nodes, Ring};
use crate::document::Document;
use crate::error::{Exit, Failure};
use crate::output::{Output, cell, counted, print_stderr, text_cell};
use crate::remote::{Remote, encoded};
use scatter_status::admin::{
    self, DecisionDetail, Group, GroupDetail, History, HistoryEntry, LeaderTransfer, MemberChange, Node, NodeChange,
    NodePlan, Replica,
};
use serde::Deserialize;
use serde_json::json;
use std::os::unix::ffi::OsStrExt as _;

pub(crate) async fn ring(remote: &Remote, output: &Output, arguments: Ring) -> Result<(), Failure> {
    let ring: Document<admin::Ring> = get(remote, "/v1/ring").await?;
    let problems = &ring.problems;
    if output.is_json() {
        output.json(&ring.json)?;
    } else {
        output.table(&GROUP_HEAD, &group_rows(&ring.groups))?;
        for problem in problems {
            output.line(&format!("problem: {} ({})", text_cell(&problem.text), text_cell(&problem.kind)))?;
        }
        if problems.is_empty() {
            print_stderr("nothing is wrong");
            note_small_groups(&ring);
        }
    }
    // Warnings about unprotected ports do not make `--check` fail. Scripts use `--check` to wait until a cluster is
    // healthy, and that must also work for a cluster without TLS.
    let count = problems.iter().filter(|problem| problem.kind != "unprotected").count();
    if arguments.check && count > 0 {
        return Err(Failure::new(Exit::Error, format!("the ring has {}", counted(count, "problem"))));
    }
    Ok(())
}

/// Reports the groups that are below their target size for lack of nodes. That is no problem, so `--check` passes.
fn note_small_groups(ring: &admin::Ring) {
    if let Some(target) = ring.target_size
        && let Some(fewest) = ring.groups.iter().map(|group| group.voters().count()).min()
        && fewest < target
    {
        print_stderr(&format!("note: the smallest group has {fewest} of {target} voters, and no spare node exists"));
    }
}

/// The part of `/v1/ring` that `scatterctl groups` prints.
#[derive(Deserialize)]
struct GroupList {
    groups: Document<Vec<Group>>,
}

pub(crate) async fn groups(remote: &Remote, output: &Output, arguments: Groups) -> Result<(), Failure> {
    let Some(id) = arguments.group else {
        let ring: GroupList = get(remote, "/v1/ring").await?;
        if output.is_json() {
            return output.json(&json!({ "groups": ring.groups.json }));
        }
        return output.table(&GROUP_HEAD, &group_rows(&ring.groups));
    };
    let detail: Document<GroupDetail> = get(remote, &format!("/v1/groups/{}", encoded(id.as_bytes()))).await?;
    if output.is_json() {
        return output.json(&detail.json);
    }
    output.table(&GROUP_HEAD, &group_rows(std::slice::from_ref(&detail.group)))?;
    output.line("")?;
    let row = |it: &Replica| {
        let texts = [&it.node, &it.role, &it.ballot].map(|text| text_cell(text));
        let numbers = [it.decided, it.applied, it.range_version].map(|number| number.to_string());
        Vec::from_iter(texts.into_iter().chain(numbers).chain([cell(it.load.idempotency_records)]))
    };
    let head = ["replica on", "role", "ballot", "decided", "applied", "range version", "idempotency records"];
    output.table(&head, &Vec::from_iter(detail.replicas.iter().map(row)))?;
    for (kind, names) in detail.hot.iter().flat_map(|hot| [("partition", &hot.partitions), ("key", &hot.keys)]) {
        for hot in names {
            let (name, reads, writes) = (text_cell(&hot.name), hot.read_permille / 10, hot.write_permille / 10);
            output.line(&format!("hot {kind}: {name} ({reads} % of reads, {writes} % of writes)"))?;
        }
    }
    for key in detail.hot.iter().flat_map(|hot| &hot.contended) {
        let (conditions, waits) = (key.false_conditions, key.lock_waits);
        let name = text_cell(&key.name);
        output.line(&format!("contended key: {name} (false conditions: {conditions}, lock waits: {waits})"))?;
    }
    for problem in &detail.problems {
        output.line(&format!("problem: {}", text_cell(&problem.text)))?;
    }
    Ok(())
}

pub(crate) async fn nodes(remote: &Remote, output: &Output, arguments: Nodes) -> Result<(), Failure> {
    let reply: Document<admin::Nodes> = get(remote, "/v1/nodes").await?;
    if output.is_json() {
        return output.json(&reply.json);
    }
    if arguments.load {
        return crate::load::table(output, &reply.nodes);
    }
    let has_hosts = reply.nodes.iter().any(|node| node.host.is_some());
    let row = |node: &Node| {
        let replicas = Vec::from_iter(node.replicas.iter().map(|it| format!("{}:{}", it.group, it.role))).join(" ");
        let texts = [&node.id, &node.state, &node.zone, &node.peer, &node.http].map(|text| text_cell(text));
        let host = has_hosts.then(|| cell(node.host.as_ref()));
        Vec::from_iter(texts.into_iter().chain(host).chain([text_cell(&replicas)]))
    };
    let host: &[&str] = if has_hosts { &["host"] } else { &[] };
    let head = [&["node", "state", "zone", "peer", "http"], host, &["replicas"]].concat();
    output.table(&head, &Vec::from_iter(reply.nodes.iter().map(row)))
}

pub(crate) async fn lookup(remote: &Remote, output: &Output, arguments: Lookup) -> Result<(), Failure> {
    let key = encoded(arguments.key.as_bytes());
    let found: Document<admin::Lookup> = get(remote, &format!("/v1/lookup?key={key}")).await?;
    if output.is_json() {
        return output.json(&found.json);
    }
    let rows = [
        ("partition", text_cell(&found.partition)),
        ("position", text_cell(&found.position)),
        ("group", cell(found.group.as_ref())),
        ("leader", cell(found.leader.as_ref())),
        ("hops", cell(found.hops)),
        ("members", Vec::from_iter(found.members.iter().map(|member| text_cell(&member.node))).join(" ")),
    ];
    output.table(&["field", "value"], &rows.map(|(name, value)| vec![name.to_owned(), value]))
}

const GROUP_HEAD: [&str; 9] = ["group", "range", "versions", "leader", "members", "keys", "bytes", "ops/s", "pending"];

fn group_rows(groups: &[Group]) -> Vec<Vec<String>> {
    let row = |group: &Group| {
        let members = group.members.iter().map(|member| {
            let unreachable = if member.reachable { "" } else { " (unreachable)" };
            let learner = if member.is_voter() { "" } else { " (learner)" };
            format!("{}{learner}{unreachable}", text_cell(&member.node))
        });
        vec![
            text_cell(&group.id),
            range(&group.range),
            format!("members {}, range {}", group.epoch.configuration, group.epoch.range),
            cell(group.leader.as_ref()),
            members.collect::<Vec<_>>().join(", "),
            group.keys.to_string(),
            group.bytes.to_string(),
            group.ops_per_second.to_string(),
            cell(group.pending.as_ref()),
        ]
    };
    groups.iter().map(row).collect()
}

pub(crate) async fn operations(remote: &Remote, output: &Output) -> Result<(), Failure> {
    let history: Document<History> = get(remote, "/v1/operations").await?;
    if output.is_json() {
        return output.json(&history.json);
    }
    let row = |entry: &HistoryEntry| {
        vec![
            entry.id.to_string(),
            text_cell(&entry.kind),
            text_cell(&entry.group),
            nodes_of(entry).map_or_else(|_| "unknown".to_owned(), |nodes| text_cell(&nodes.join(" "))),
            text_cell(&entry.origin),
            text_cell(&entry.state),
            cell(entry.operation.as_ref()),
            cell(entry.reason.as_ref()),
        ]
    };
    let rows = Vec::from_iter(history.operations.iter().map(row));
    output.table(&["number", "kind", "group", "nodes", "origin", "state", "operation", "reason"], &rows)
}

/// Returns the nodes that an operation adds, removes, makes leader or drains.
fn nodes_of(HistoryEntry { origin, kind, detail, .. }: &HistoryEntry) -> serde_json::Result<Vec<String>> {
    let (add, remove, other) = match (origin.as_str(), kind.as_str()) {
        ("decided", _) => {
            let action = DecisionDetail::deserialize(detail)?.action.unwrap_or_default();
            (action.add.unwrap_or_default(), action.remove.unwrap_or_default(), action.to)
        }
        (_, "members") => MemberChange::deserialize(detail).map(|change| (change.add, change.remove, None))?,
        (_, "transfer-leader") => (Vec::new(), Vec::new(), LeaderTransfer::deserialize(detail)?.to),
        (_, "drain" | "undrain" | "remove") => {
            let plan = NodePlan::deserialize(detail)?;
            let add = match plan.change {
                NodeChange::Removal { changes } => changes.into_iter().filter_map(|it| it.replaced_by).collect(),
                NodeChange::Drain { .. } => Vec::new(),
            };
            (add, Vec::new(), Some(plan.node))
        }
        _ => return Ok(Vec::new()),
    };
    let (add, remove) = (add.iter().map(|node| format!("+{node}")), remove.iter().map(|node| format!("-{node}")));
    Ok(add.chain(remove).chain(other).collect())
}
