//! `scatterctl split`, `merge` and `repartition`.

use crate::arguments::{Merge, Migrate, Order, Place, Repartition, Side, Split};
use crate::output::{Output, cell};
use crate::remote::{Remote, encoded};
use crate::ring::{ask, confirm, list, order, range};
use crate::{Exit, Failure};
use indicatif::{ProgressBar, ProgressStyle};
use scatter_client::Key;
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

/// The interval between polls of a migration's progress.
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(crate) async fn split(remote: &Remote, output: &Output, arguments: Split) -> Result<(), Failure> {
    let at = arguments.place.position()?;
    let body = body(&arguments.order, [("at", at.map(Value::String))]);
    let path = path(&arguments.group, "split");
    // A split needs no confirmation, because it loses nothing and a merge undoes it.
    if arguments.order.dry_run {
        let plan = ask(remote, remote.order(&format!("{path}?dry_run=true"), &body), "group").await?;
        return show(output, &plan, &in_words(&plan));
    }
    let done = order(remote, remote.order(&path, &body), "group").await?;
    output.done(&done, &format!("done: the new group is {}", cell(&done["child"])))
}

pub(crate) async fn merge(remote: &Remote, output: &Output, arguments: Merge) -> Result<(), Failure> {
    let body = body(&arguments.order, [("side", arguments.side.map(side))]);
    reshape(remote, output, &path(&arguments.group, "merge"), body, &arguments.order).await
}

pub(crate) async fn repartition(remote: &Remote, output: &Output, arguments: Repartition) -> Result<(), Failure> {
    let boundary = arguments.place.position()?.map(Value::String);
    let body = body(&arguments.order, [("boundary", boundary), ("side", arguments.side.map(side))]);
    reshape(remote, output, &path(&arguments.group, "repartition"), body, &arguments.order).await
}

/// Runs a merge or repartition. Without `--yes`, first shows the plan and asks for confirmation.
async fn reshape(
    remote: &Remote,
    output: &Output,
    path: &str,
    mut body: Value,
    options: &Order,
) -> Result<(), Failure> {
    if options.dry_run || !options.yes {
        let plan = ask(remote, remote.order(&format!("{path}?dry_run=true"), &body), "group").await?;
        if options.dry_run {
            return show(output, &plan, &in_words(&plan));
        }
        confirm(&format!("Plan: {}.", in_words(&plan)))?;
        body = for_version(body, &plan, "range_version");
        // For a merge, also pin the source group that the user confirmed.
        if path.ends_with("/merge") {
            body = for_version(for_version(body, &plan, "loser"), &plan, "loser_version");
        }
    }
    let done = order(remote, remote.order(path, &body), "group").await?;
    output.done(&done, "done")
}

/// Copies the field `name` from a dry run's plan into the request, so that the request fails if the group has changed.
pub(crate) fn for_version(mut body: Value, plan: &Value, name: &str) -> Value {
    // An older admin server omits the field.
    if let Some(version) = plan.get(name) {
        body[name] = version.clone();
    }
    body
}

/// Returns the request body for a membership change.
pub(crate) fn members_body(add: &[String], remove: &[String], version: Option<u64>) -> Value {
    let mut body = json!({ "add": add, "remove": remove });
    if let Some(version) = version {
        body["configuration_version"] = version.into();
    }
    body
}

/// Moves a group's replicas to other nodes, and shows how far the new learners have caught up.
pub(crate) async fn migrate(remote: &Remote, output: &Output, arguments: Migrate) -> Result<(), Failure> {
    let members = path(&arguments.group, "members");
    let body = members_body(&arguments.add, &arguments.remove, arguments.configuration_version);
    let plan = ask(remote, remote.order(&format!("{members}?dry_run=true"), &body), "group").await?;
    let after: Vec<_> = list(&plan, "members").iter().map(cell).collect();
    if arguments.dry_run {
        return show(output, &plan, &format!("the members would be {}", after.join(" ")));
    }
    if !arguments.yes {
        confirm(&format!("Group {} would then have the members {}.", cell(&plan["group"]), after.join(" ")))?;
    }
    let added: Vec<String> = list(&plan, "add").iter().map(cell).collect();
    let bar = progress_bar();
    let body = for_version(body, &plan, "configuration_version");
    let ordered = order(remote, remote.order(&members, &body), "group");
    let watched = watch(remote, &arguments.group, &added, &bar);
    let done = tokio::select! {
        done = ordered => done,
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
async fn watch(remote: &Remote, group: &str, added: &[String], bar: &ProgressBar) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let asked = remote.question(&format!("/v1/groups/{}", encoded(group.as_bytes())));
        // Ignore errors, because they only affect the progress bar.
        let Ok(found) = ask(remote, asked, "replicas").await else { continue };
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

pub(crate) async fn operations(remote: &Remote, output: &Output) -> Result<(), Failure> {
    let found = ask(remote, remote.question("/v1/operations"), "operations").await?;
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
    // A policy decision nests its fields under `action`. Its `node` is the deciding node, which is not shown.
    let (ordered, own) =
        if detail["action"].is_object() { (&detail["action"], &Value::Null) } else { (detail, &detail["node"]) };
    let all = |name: &str, sign: &str| {
        list(ordered, name).iter().map(|node| format!("{sign}{}", cell(node))).collect::<Vec<_>>()
    };
    let mut nodes = all("add", "+");
    nodes.extend(all("remove", "-"));
    let heirs = list(detail, "changes").iter().map(|change| &change["replaced_by"]).filter(|heir| heir.is_string());
    nodes.extend(heirs.map(|heir| format!("+{}", cell(heir))));
    nodes.extend([&ordered["to"], own].into_iter().filter(|node| node.is_string()).map(cell));
    if nodes.is_empty() { "-".to_owned() } else { nodes.join(" ") }
}

impl Place {
    /// Returns the position in hexadecimal, if `--at` or `--key` was given.
    fn position(&self) -> Result<Option<String>, Failure> {
        let Some(key) = &self.key else { return Ok(self.at.clone()) };
        let key = Key::new(key.as_bytes().to_vec()).map_err(|error| Failure::new(Exit::Usage, error.to_string()))?;
        Ok(Some(key.position().to_string()))
    }
}

fn side(side: Side) -> Value {
    match side {
        Side::Successor => "successor".into(),
        Side::Predecessor => "predecessor".into(),
    }
}

fn path(group: &str, what: &str) -> String {
    format!("/v1/groups/{}/{what}", encoded(group.as_bytes()))
}

/// Builds a request body from the fields that are set.
fn body<const COUNT: usize>(order: &Order, members: [(&str, Option<Value>); COUNT]) -> Value {
    let version = ("range_version", order.range_version.map(Value::from));
    let given = members.into_iter().chain([version]).filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(given.collect())
}

/// Describes the effect of a dry run's plan.
fn in_words(plan: &Value) -> String {
    let result = &plan["result"];
    let group = |name: &str| cell(&result[name]);
    match result["operation"].as_str() {
        Some("split") => format!(
            "group {} would keep {}, and a new group would own {}",
            group("group"),
            range(&result["lower"]),
            range(&result["upper"])
        ),
        Some("merge") => format!(
            "group {} would take over all of group {}, which would be removed, and own {}",
            group("gainer"),
            group("loser"),
            range(&result["range"])
        ),
        Some("repartition") => format!(
            "group {} would take over {} from group {} and own {}",
            group("gainer"),
            range(&result["moving"]),
            group("loser"),
            range(&result["range"])
        ),
        Some(_) | None => result.to_string(),
    }
}

fn show(output: &Output, value: &Value, words: &str) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(value);
    }
    output.line(words)
}
