//! The commands that change the members or leaders of groups, including node removal and unsafe recovery.

use crate::admin_api::{execute, group_path, list, pin_from_plan, print_warnings, query};
use crate::arguments::{Members, Migrate, NodeOperation, Recover, TransferLeader};
use crate::error::{Exit, Failure};
use crate::output::{Output, cell, confirm, counted};
use crate::remote::{Remote, encoded};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use std::time::Duration;

/// The interval between polls of a migration's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn members(remote: &Remote, output: &Output, arguments: Members) -> Result<(), Failure> {
    let Some((_, body)) = plan_change(remote, output, &arguments).await? else { return Ok(()) };
    let done = execute(remote, remote.post(&group_path(&arguments.group, "members"), &body), "group").await?;
    output.done(&done, "done")
}

/// Plans a membership change and asks for confirmation. Returns the plan and the request body that executes it. For a
/// dry run, prints the plan and returns `None`.
async fn plan_change(remote: &Remote, output: &Output, arguments: &Members) -> Result<Option<(Value, Value)>, Failure> {
    let mut body = json!({ "add": arguments.add, "remove": arguments.remove });
    if let Some(version) = arguments.configuration_version {
        body["configuration_version"] = version.into();
    }
    let path = group_path(&arguments.group, "members?dry_run=true");
    let plan = query(remote, remote.post(&path, &body), "group").await?;
    print_warnings(&plan);
    let after = list(&plan, "members").iter().map(cell).collect::<Vec<_>>().join(" ");
    if arguments.dry_run {
        return output.show(&plan, &format!("the members would be {after}")).map(|()| None);
    }
    if !arguments.yes {
        confirm(&format!("Group {} would then have the members {after}.", cell(&plan["group"])))?;
    }
    let body = pin_from_plan(body, &plan, "configuration_version");
    Ok(Some((plan, body)))
}

/// Moves a group's replicas to other nodes, and shows how far the new learners have caught up.
pub(crate) async fn migrate(remote: &Remote, output: &Output, arguments: Migrate) -> Result<(), Failure> {
    let Migrate { group, add, remove, configuration_version, dry_run, yes } = arguments;
    let arguments = Members { group, add, remove, configuration_version, dry_run, yes };
    let Some((plan, body)) = plan_change(remote, output, &arguments).await? else { return Ok(()) };
    let added: Vec<String> = list(&plan, "add").iter().map(cell).collect();
    let bar = progress_bar();
    let change = execute(remote, remote.post(&group_path(&arguments.group, "members"), &body), "group");
    let watched = show_progress(remote, &arguments.group, &added, &bar);
    let done = tokio::select! {
        done = change => done,
        never = watched => match never {},
    };
    bar.finish_and_clear();
    output.done(&done?, "done")
}

fn progress_bar() -> ProgressBar {
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template("{elapsed_precise} [{bar:30}] {pos}/{len} entries {msg}") {
        bar.set_style(style);
    }
    bar
}

/// Updates the progress bar with the applied slot of the slowest new learner, until the future is dropped.
async fn show_progress(remote: &Remote, group: &str, added: &[String], bar: &ProgressBar) -> ! {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let request = remote.get(&format!("/v1/groups/{}", encoded(group.as_bytes())));
        // Ignore errors, because they only affect the progress bar.
        let Ok(found) = query(remote, request, "replicas").await else { continue };
        let replicas = list(&found, "replicas");
        let decided = replicas.iter().filter_map(|replica| replica["decided"].as_u64()).max().unwrap_or(0);
        let of = |node: &String| {
            let replica = replicas.iter().find(|replica| replica["node"].as_str() == Some(node));
            replica.and_then(|replica| replica["applied"].as_u64()).unwrap_or(0)
        };
        bar.set_length(decided);
        bar.set_position(added.iter().map(of).min().unwrap_or(decided));
        bar.set_message(match list(&found, "members").iter().filter(|member| member["role"] == "learner").count() {
            0 => "",
            1 => "(1 learner is catching up)",
            _ => "(several learners are catching up)",
        });
    }
}

pub(crate) async fn transfer_leader(
    remote: &Remote,
    output: &Output,
    arguments: TransferLeader,
) -> Result<(), Failure> {
    let path = format!("/v1/groups/{}/transfer-leader", encoded(arguments.group.as_bytes()));
    let body = json!({ "to": arguments.to });
    if arguments.dry_run {
        let plan = query(remote, remote.post(&format!("{path}?dry_run=true"), &body), "group").await?;
        if output.is_json() {
            return output.json(&plan);
        }
        return output.line(&format!("node {} would lead", cell(&plan["to"])));
    }
    let done = execute(remote, remote.post(&path, &body), "group").await?;
    output.done(&done, "done")
}

/// Runs a node operation that has no further options: `undrain` or `remove`.
pub(crate) async fn node_operation(
    remote: &Remote,
    output: &Output,
    arguments: NodeOperation,
    what: &str,
) -> Result<(), Failure> {
    match run_node_operation(remote, output, &arguments, what, &json!({})).await? {
        Some(done) => output.done(&done, "done"),
        None => Ok(()),
    }
}

/// Runs a node operation after confirmation, and returns the server's reply. For a dry run, prints the plan and returns
/// `None`.
pub(crate) async fn run_node_operation(
    remote: &Remote,
    output: &Output,
    arguments: &NodeOperation,
    what: &str,
    body: &Value,
) -> Result<Option<Value>, Failure> {
    let path = format!("/v1/nodes/{}/{what}", encoded(arguments.node.as_bytes()));
    let plan = query(remote, remote.post(&format!("{path}?dry_run=true"), body), "node").await?;
    print_warnings(&plan);
    let count = list(&plan, "groups").len() + list(&plan, "changes").len();
    let groups = counted(count, "group");
    if arguments.dry_run {
        if output.is_json() {
            return output.json(&plan).map(|()| None);
        }
        output.line(&format!("{groups} {} a replica on this node", if count == 1 { "has" } else { "have" }))?;
        for group in list(&plan, "groups") {
            output.line(&cell(group))?;
        }
        for change in list(&plan, "changes") {
            let replacement = match &change["replaced_by"] {
                Value::Null => "no node; the group shrinks".to_owned(),
                node => cell(node),
            };
            output.line(&format!("{}: replaced by {replacement}", cell(&change["group"])))?;
        }
        return Ok(None);
    }
    if !arguments.yes && what != "undrain" {
        confirm(&format!("The members of {groups} would change ({what} {}).", cell(&plan["node"])))?;
    }
    execute(remote, remote.post(&path, body), "node").await.map(Some)
}

/// Runs an unsafe recovery, after showing the possible data loss and asking for confirmation.
pub(crate) async fn recover(remote: &Remote, output: &Output, arguments: Recover) -> Result<(), Failure> {
    if !arguments.is_unsafe && !arguments.dry_run {
        let text = "a recovery may lose acknowledged writes, and leave transactions with keys in the lost group \
                    partly applied: pass --unsafe, or --dry-run to see what may be lost";
        return Err(Failure::new(Exit::Usage, text));
    }
    let survivors = (!arguments.survivor.is_empty()).then_some(&arguments.survivor);
    let mut body = json!({ "group": arguments.group });
    if let Some(survivors) = survivors {
        body["survivors"] = json!(survivors);
    }
    let plan = query(remote, remote.post("/v1/recover?dry_run=true", &body), "group").await?;
    let names = |name| list(&plan, name).iter().map(cell).collect::<Vec<_>>().join(" ");
    let (survivors, fenced) = (names("survivors"), names("condemned"));
    let lost = cell(&plan["may_be_lost"]);
    if arguments.dry_run {
        if output.is_json() {
            return output.json(&plan);
        }
        output.line(&format!("survivors: {survivors}\nfenced: {fenced}\nmay be lost: {lost}"))?;
        for owned in list(&plan, "owned_since") {
            let (range, group) = (&owned["range"], cell(&owned["group"]));
            let (start, end) = (cell(&range["start"]), cell(&range["end"]));
            output.line(&format!("newer owner: group {group} has [{start} {end})"))?;
        }
        return Ok(());
    }
    if !arguments.yes {
        confirm(&format!(
            "The group would continue with {survivors} and permanently fence {fenced}. May be lost: {lost}."
        ))?;
    }
    body["unsafe"] = json!(true);
    let done = execute(remote, remote.post("/v1/recover", &body), "group").await?;
    output.done(&done, &format!("the recovered group is {}", cell(&done["child"])))
}
