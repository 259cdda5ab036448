//! The read-only cluster commands: `scatterctl ring`, `groups`, `nodes`, `lookup` and `operations`.

use crate::admin_api::{list, query, range};
use crate::arguments::{Groups, Lookup, Nodes, Ring};
use crate::error::{Exit, Failure};
use crate::output::{Output, cell, counted, print_stderr};
use crate::remote::{Remote, encoded};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt as _;

pub(crate) async fn ring(remote: &Remote, output: &Output, arguments: Ring) -> Result<(), Failure> {
    let ring = query(remote, remote.get("/v1/ring"), "groups").await?;
    let problems = list(&ring, "problems");
    if output.is_json() {
        output.json(&ring)?;
    } else {
        output.table(&GROUP_HEAD, &group_rows(list(&ring, "groups")))?;
        for problem in problems {
            output.line(&format!("problem: {} ({})", cell(&problem["text"]), cell(&problem["kind"])))?;
        }
        if problems.is_empty() {
            print_stderr("nothing is wrong");
            note_small_groups(&ring);
        }
    }
    // Warnings about unprotected ports do not make `--check` fail. Scripts use `--check` to wait until a cluster is
    // healthy, and that must also work for a cluster without TLS.
    let count = problems.iter().filter(|problem| problem["kind"] != "unprotected").count();
    if arguments.check && count > 0 {
        return Err(Failure::new(Exit::Error, format!("the ring has {}", counted(count, "problem"))));
    }
    Ok(())
}

/// Reports the groups that are below their target size for lack of nodes. That is no problem, so `--check` passes.
fn note_small_groups(ring: &Value) {
    let Some(target) = ring["target_size"].as_u64() else { return };
    let voters = |group: &Value| list(group, "members").iter().filter(|member| member["role"] != "learner").count();
    if let Some(fewest) = list(ring, "groups").iter().map(voters).min().filter(|fewest| (*fewest as u64) < target) {
        print_stderr(&format!("note: the smallest group has {fewest} of {target} voters, and no spare node exists"));
    }
}

pub(crate) async fn groups(remote: &Remote, output: &Output, arguments: Groups) -> Result<(), Failure> {
    let Some(id) = arguments.group else {
        let ring = query(remote, remote.get("/v1/ring"), "groups").await?;
        if output.is_json() {
            return output.json(&json!({ "groups": ring["groups"] }));
        }
        return output.table(&GROUP_HEAD, &group_rows(list(&ring, "groups")));
    };
    let group = query(remote, remote.get(&format!("/v1/groups/{}", encoded(id.as_bytes()))), "id").await?;
    if output.is_json() {
        return output.json(&group);
    }
    output.table(&GROUP_HEAD, &group_rows(std::slice::from_ref(&group)))?;
    output.line("")?;
    let replica = |replica: &Value| {
        ["node", "role", "ballot", "decided", "applied", "range_version", "idempotency_records"]
            .iter()
            .map(|name| cell(&replica[name]))
            .collect()
    };
    let rows: Vec<Vec<String>> = list(&group, "replicas").iter().map(replica).collect();
    let head = ["replica on", "role", "ballot", "decided", "applied", "range version", "idempotency records"];
    output.table(&head, &rows)?;
    for kind in ["partition", "key"] {
        for hot in list(&group["hot"], &format!("{kind}s")) {
            let [reads, writes] = ["read_permille", "write_permille"].map(|name| hot[name].as_u64().unwrap_or(0) / 10);
            output.line(&format!("hot {kind}: {} ({reads} % of reads, {writes} % of writes)", cell(&hot["name"])))?;
        }
    }
    for problem in list(&group, "problems") {
        output.line(&format!("problem: {}", cell(&problem["text"])))?;
    }
    Ok(())
}

pub(crate) async fn nodes(remote: &Remote, output: &Output, arguments: Nodes) -> Result<(), Failure> {
    let nodes = query(remote, remote.get("/v1/nodes"), "nodes").await?;
    if output.is_json() {
        return output.json(&nodes);
    }
    if arguments.load {
        return crate::load::table(output, list(&nodes, "nodes"));
    }
    let has_hosts = list(&nodes, "nodes").iter().any(|node| node["host"].is_string());
    let columns: Vec<&str> = ["state", "zone", "peer", "http"].into_iter().chain(has_hosts.then_some("host")).collect();
    let row = |node: &Value| {
        let replicas = list(node, "replicas").iter();
        let replicas: Vec<_> =
            replicas.map(|replica| format!("{}:{}", cell(&replica["group"]), cell(&replica["role"]))).collect();
        let mut row: Vec<String> = ["id"].iter().chain(&columns).map(|name| cell(&node[name])).collect();
        row.push(if replicas.is_empty() { "-".into() } else { replicas.join(" ") });
        row
    };
    let rows: Vec<Vec<String>> = list(&nodes, "nodes").iter().map(row).collect();
    output.table(&[&["node"], &columns[..], &["replicas"]].concat(), &rows)
}

pub(crate) async fn lookup(remote: &Remote, output: &Output, arguments: Lookup) -> Result<(), Failure> {
    let key = encoded(arguments.key.as_bytes());
    let found = query(remote, remote.get(&format!("/v1/lookup?key={key}")), "partition").await?;
    if output.is_json() {
        return output.json(&found);
    }
    let members: Vec<_> = list(&found, "members").iter().map(|member| cell(&member["node"])).collect();
    let names = ["partition", "position", "group", "leader", "hops"];
    let mut rows: Vec<_> = names.iter().map(|name| vec![(*name).to_owned(), cell(&found[name])]).collect();
    rows.push(vec!["members".into(), members.join(" ")]);
    output.table(&["field", "value"], &rows)
}

const GROUP_HEAD: [&str; 9] = ["group", "range", "versions", "leader", "members", "keys", "bytes", "ops/s", "pending"];

fn group_rows(groups: &[Value]) -> Vec<Vec<String>> {
    let row = |group: &Value| {
        let members = list(group, "members").iter().map(|member| {
            let unreachable = if member["reachable"] == json!(false) { " (unreachable)" } else { "" };
            let learner = if member["role"] == json!("learner") { " (learner)" } else { "" };
            format!("{}{learner}{unreachable}", cell(&member["node"]))
        });
        vec![
            cell(&group["id"]),
            range(&group["range"]),
            format!("members {}, range {}", cell(&group["epoch"]["configuration"]), cell(&group["epoch"]["range"])),
            cell(&group["leader"]),
            members.collect::<Vec<_>>().join(", "),
            cell(&group["keys"]),
            cell(&group["bytes"]),
            cell(&group["ops_per_second"]),
            cell(&group["pending"]),
        ]
    };
    groups.iter().map(row).collect()
}

pub(crate) async fn operations(remote: &Remote, output: &Output) -> Result<(), Failure> {
    let found = query(remote, remote.get("/v1/operations"), "operations").await?;
    if output.is_json() {
        return output.json(&found);
    }
    let row = |entry: &Value| {
        let text = |name: &&str| cell(&entry[name]);
        let mut row: Vec<String> = ["id", "kind", "group"].iter().map(text).collect();
        row.push(nodes_of(entry));
        row.extend(["origin", "state", "operation", "reason"].iter().map(text));
        row
    };
    let rows: Vec<Vec<String>> = list(&found, "operations").iter().map(row).collect();
    output.table(&["number", "kind", "group", "nodes", "origin", "state", "operation", "reason"], &rows)
}

/// Formats the nodes that an operation adds, removes, makes leader or drains.
fn nodes_of(entry: &Value) -> String {
    let detail = &entry["detail"];
    // In the history entry of a policy decision, the affected nodes are nested under `action`. The top-level `node`
    // field of such an entry is the node that made the decision, so it is not shown.
    let (action, own) =
        if detail["action"].is_object() { (&detail["action"], &Value::Null) } else { (detail, &detail["node"]) };
    let all = |name: &str, sign: &str| {
        list(action, name).iter().map(|node| format!("{sign}{}", cell(node))).collect::<Vec<_>>()
    };
    let mut nodes = all("add", "+");
    nodes.extend(all("remove", "-"));
    let replacements = list(detail, "changes")
        .iter()
        .map(|change| &change["replaced_by"])
        .filter(|replacement| replacement.is_string());
    nodes.extend(replacements.map(|replacement| format!("+{}", cell(replacement))));
    nodes.extend([&action["to"], own].into_iter().filter(|node| node.is_string()).map(cell));
    if nodes.is_empty() { "-".to_owned() } else { nodes.join(" ") }
}
