//! The read-only cluster commands: `scatterctl ring`, `groups`, `nodes`, `lookup` and `operations`.

use crate::arguments::{Groups, Lookup, Members, NodeOrder, Nodes, Recover, Ring, TransferLeader};
use crate::output::{Output, cell, talk};
use crate::remote::{Effect, Remote, encoded};
use crate::reshape::{for_version, members_body};
use crate::{Exit, Failure};
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStrExt as _;

pub(crate) async fn ring(remote: &Remote, output: &Output, arguments: Ring) -> Result<(), Failure> {
    let ring = ask(remote, remote.question("/v1/ring"), "groups").await?;
    let problems = list(&ring, "problems");
    if output.is_json() {
        output.json(&ring)?;
    } else {
        output.table(&GROUP_HEAD, &group_rows(list(&ring, "groups")))?;
        for problem in problems {
            output.line(&format!("problem: {} ({})", cell(&problem["text"]), cell(&problem["kind"])))?;
        }
        if problems.is_empty() {
            talk("nothing is wrong");
        }
    }
    // Ignore unprotected ports, because scripts also use `--check` to wait for clusters without TLS.
    let count = problems.iter().filter(|problem| problem["kind"] != "unprotected").count();
    if arguments.check && count > 0 {
        let things = if count == 1 { "1 problem".to_owned() } else { format!("{count} problems") };
        return Err(Failure::new(Exit::Error, format!("the ring has {things}")));
    }
    Ok(())
}

pub(crate) async fn groups(remote: &Remote, output: &Output, arguments: Groups) -> Result<(), Failure> {
    let Some(id) = arguments.group else {
        let ring = ask(remote, remote.question("/v1/ring"), "groups").await?;
        if output.is_json() {
            return output.json(&json!({ "groups": ring["groups"] }));
        }
        return output.table(&GROUP_HEAD, &group_rows(list(&ring, "groups")));
    };
    let group = ask(remote, remote.question(&format!("/v1/groups/{}", encoded(id.as_bytes()))), "id").await?;
    if output.is_json() {
        return output.json(&group);
    }
    output.table(&GROUP_HEAD, &group_rows(std::slice::from_ref(&group)))?;
    output.line("")?;
    let replica = |replica: &Value| {
        ["node", "role", "ballot", "decided", "applied", "range_version"]
            .iter()
            .map(|name| cell(&replica[name]))
            .collect()
    };
    let rows: Vec<Vec<String>> = list(&group, "replicas").iter().map(replica).collect();
    output.table(&["replica on", "role", "ballot", "decided", "applied", "range version"], &rows)?;
    for problem in list(&group, "problems") {
        output.line(&format!("problem: {}", cell(&problem["text"])))?;
    }
    Ok(())
}

pub(crate) async fn nodes(remote: &Remote, output: &Output, arguments: Nodes) -> Result<(), Failure> {
    let nodes = ask(remote, remote.question("/v1/nodes"), "nodes").await?;
    if output.is_json() {
        return output.json(&nodes);
    }
    if arguments.load {
        return crate::load::table(output, list(&nodes, "nodes"));
    }
    let row = |node: &Value| {
        let replicas = list(node, "replicas").iter();
        let replicas: Vec<_> =
            replicas.map(|replica| format!("{}:{}", cell(&replica["group"]), cell(&replica["role"]))).collect();
        let mut row: Vec<String> =
            ["id", "state", "zone", "peer", "http"].iter().map(|name| cell(&node[name])).collect();
        row.push(if replicas.is_empty() { "-".into() } else { replicas.join(" ") });
        row
    };
    let rows: Vec<Vec<String>> = list(&nodes, "nodes").iter().map(row).collect();
    output.table(&["node", "state", "zone", "peer", "http", "replicas"], &rows)
}

pub(crate) async fn lookup(remote: &Remote, output: &Output, arguments: Lookup) -> Result<(), Failure> {
    let key = encoded(arguments.key.as_bytes());
    let found = ask(remote, remote.question(&format!("/v1/lookup?key={key}")), "partition").await?;
    if output.is_json() {
        return output.json(&found);
    }
    let members: Vec<_> = list(&found, "members").iter().map(|member| cell(&member["node"])).collect();
    let names = ["partition", "position", "group", "leader", "hops"];
    let mut rows: Vec<_> = names.iter().map(|name| vec![(*name).to_owned(), cell(&found[name])]).collect();
    rows.push(vec!["members".into(), members.join(" ")]);
    output.table(&["field", "value"], &rows)
}

pub(crate) async fn members(remote: &Remote, output: &Output, arguments: Members) -> Result<(), Failure> {
    let path = format!("/v1/groups/{}/members", encoded(arguments.group.as_bytes()));
    let body = members_body(&arguments.add, &arguments.remove, arguments.configuration_version);
    let plan = ask(remote, remote.order(&format!("{path}?dry_run=true"), &body), "group").await?;
    if arguments.dry_run {
        return show_plan(output, &plan);
    }
    if !arguments.yes {
        let after: Vec<_> = list(&plan, "members").iter().map(cell).collect();
        confirm(&format!("Group {} would then have the members {}.", cell(&plan["group"]), after.join(" ")))?;
    }
    let body = for_version(body, &plan, "configuration_version");
    let done = order(remote, remote.order(&path, &body), "group").await?;
    output.done(&done, "done")
}

fn show_plan(output: &Output, plan: &Value) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(plan);
    }
    let after: Vec<_> = list(plan, "members").iter().map(cell).collect();
    output.line(&format!("the members would be {}", after.join(" ")))
}

/// Asks the user for confirmation. Fails if standard input is not a terminal.
pub(crate) fn confirm(what: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(Exit::Usage, format!("{what} Pass --yes to confirm without a terminal")));
    }
    talk(&format!("{what} Continue? Type yes:"));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if matches!(answer.trim(), "y" | "yes") {
        Ok(())
    } else {
        Err(Failure::new(Exit::Error, "cancelled; nothing was done"))
    }
}

/// Runs a node operation that has no further options: `undrain` or `remove`.
pub(crate) async fn order_node(
    remote: &Remote,
    output: &Output,
    arguments: NodeOrder,
    what: &str,
) -> Result<(), Failure> {
    match give_node_order(remote, output, &arguments, what, &json!({})).await? {
        Some(done) => output.done(&done, "done"),
        None => Ok(()),
    }
}

/// Runs a node operation after confirmation, and returns the server's reply. For a dry run, prints the plan and returns
/// `None`.
pub(crate) async fn give_node_order(
    remote: &Remote,
    output: &Output,
    arguments: &NodeOrder,
    what: &str,
    body: &Value,
) -> Result<Option<Value>, Failure> {
    let path = format!("/v1/nodes/{}/{what}", encoded(arguments.node.as_bytes()));
    let plan = ask(remote, remote.order(&format!("{path}?dry_run=true"), body), "node").await?;
    let count = list(&plan, "groups").len() + list(&plan, "changes").len();
    if arguments.dry_run {
        if output.is_json() {
            return output.json(&plan).map(|()| None);
        }
        output.line(&format!("{count} groups have a replica on this node"))?;
        for group in list(&plan, "groups") {
            output.line(&cell(group))?;
        }
        for change in list(&plan, "changes") {
            let heir = match &change["replaced_by"] {
                Value::Null => "no node; the group shrinks".to_owned(),
                node => cell(node),
            };
            output.line(&format!("{}: replaced by {heir}", cell(&change["group"])))?;
        }
        return Ok(None);
    }
    if !arguments.yes && what != "undrain" {
        confirm(&format!("The members of {count} groups would change ({what} {}).", cell(&plan["node"])))?;
    }
    order(remote, remote.order(&path, body), "node").await.map(Some)
}

/// Runs an unsafe recovery, after showing the possible data loss and asking for confirmation.
pub(crate) async fn recover(remote: &Remote, output: &Output, arguments: Recover) -> Result<(), Failure> {
    if !arguments.is_unsafe && !arguments.dry_run {
        let text = "a recovery may lose acknowledged writes: pass --unsafe, or --dry-run to see what may be lost";
        return Err(Failure::new(Exit::Usage, text));
    }
    let survivors = (!arguments.survivor.is_empty()).then_some(&arguments.survivor);
    let mut body = json!({ "group": arguments.group });
    if let Some(survivors) = survivors {
        body["survivors"] = json!(survivors);
    }
    let plan = ask(remote, remote.order("/v1/recover?dry_run=true", &body), "group").await?;
    let names = |name| list(&plan, name).iter().map(cell).collect::<Vec<_>>().join(" ");
    let (survivors, condemned) = (names("survivors"), names("condemned"));
    let lost = cell(&plan["may_be_lost"]);
    if arguments.dry_run {
        if output.is_json() {
            return output.json(&plan);
        }
        output.line(&format!("survivors: {survivors}\nfenced: {condemned}\nmay be lost: {lost}"))?;
        for owned in list(&plan, "owned_since") {
            let (range, group) = (&owned["range"], cell(&owned["group"]));
            let (start, end) = (cell(&range["start"]), cell(&range["end"]));
            output.line(&format!("newer owner: group {group} has [{start} {end})"))?;
        }
        return Ok(());
    }
    if !arguments.yes {
        confirm(&format!(
            "The group would continue with {survivors} and permanently fence {condemned}. May be lost: {lost}."
        ))?;
    }
    body["unsafe"] = json!(true);
    let done = order(remote, remote.order("/v1/recover", &body), "group").await?;
    output.done(&done, &format!("the recovered group is {}", cell(&done["child"])))
}

pub(crate) async fn transfer_leader(
    remote: &Remote,
    output: &Output,
    arguments: TransferLeader,
) -> Result<(), Failure> {
    let path = format!("/v1/groups/{}/transfer-leader", encoded(arguments.group.as_bytes()));
    let body = json!({ "to": arguments.to });
    if arguments.dry_run {
        let plan = ask(remote, remote.order(&format!("{path}?dry_run=true"), &body), "group").await?;
        if output.is_json() {
            return output.json(&plan);
        }
        return output.line(&format!("node {} would lead", cell(&plan["to"])));
    }
    let done = order(remote, remote.order(&path, &body), "group").await?;
    output.done(&done, "done")
}

/// Sends a read-only request to the admin server. The JSON reply must contain the field `member`.
pub(crate) async fn ask(remote: &Remote, request: RequestBuilder, member: &str) -> Result<Value, Failure> {
    document(remote, request, Effect::Reads, member).await
}

/// Sends an admin operation to the admin server. The JSON reply must contain the field `member`.
pub(crate) async fn order(remote: &Remote, request: RequestBuilder, member: &str) -> Result<Value, Failure> {
    document(remote, request, Effect::Writes, member).await
}

async fn document(remote: &Remote, request: RequestBuilder, effect: Effect, member: &str) -> Result<Value, Failure> {
    let answer = remote.send(request, effect).await?;
    let document: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    // An unrelated server may also reply with JSON.
    if document.get(member).is_none() {
        return Err(remote.foreign(answer.status, &answer.headers, effect));
    }
    Ok(document)
}

pub(crate) fn list<'v>(value: &'v Value, name: &str) -> &'v [Value] {
    value[name].as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn range(range: &Value) -> String {
    if range["start"] == range["end"] {
        return "the whole ring".into();
    }
    format!("{}..{}", cell(&range["start"]), cell(&range["end"]))
}

const GROUP_HEAD: [&str; 9] = ["group", "range", "versions", "leader", "members", "keys", "bytes", "ops/s", "pending"];

fn group_rows(groups: &[Value]) -> Vec<Vec<String>> {
    let row = |group: &Value| {
        let members = list(group, "members").iter().map(|member| {
            let silent = if member["reachable"] == json!(false) { " (unreachable)" } else { "" };
            let learner = if member["role"] == json!("learner") { " (learner)" } else { "" };
            format!("{}{learner}{silent}", cell(&member["node"]))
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
