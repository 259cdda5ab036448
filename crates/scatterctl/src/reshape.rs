//! `scatterctl split`, `merge` and `repartition`.

use crate::admin_api::{execute, group_path, pin_from_plan, print_warnings, query, range};
use crate::arguments::{Merge, PositionOptions, Repartition, ReshapeOptions, Side, Split};
use crate::error::{Exit, Failure};
use crate::output::{Output, cell, confirm};
use crate::remote::Remote;
use scatter_client::Key;
use serde_json::Value;
use std::os::unix::ffi::OsStrExt as _;

pub(crate) async fn split(remote: &Remote, output: &Output, arguments: Split) -> Result<(), Failure> {
    let at = arguments.place.position()?;
    let body = body(&arguments.order, [("at", at.map(Value::String))]);
    let path = group_path(&arguments.group, "split");
    // A split needs no confirmation, because it loses nothing and a merge undoes it.
    if arguments.order.dry_run {
        let plan = query(remote, remote.post(&format!("{path}?dry_run=true"), &body), "group").await?;
        return output.show(&plan, &describe(&plan));
    }
    let done = execute(remote, remote.post(&path, &body), "group").await?;
    output.done(&done, &format!("done: the new group is {}", cell(&done["child"])))
}

pub(crate) async fn merge(remote: &Remote, output: &Output, arguments: Merge) -> Result<(), Failure> {
    let body = body(&arguments.order, [("side", arguments.side.map(side))]);
    reshape(remote, output, &group_path(&arguments.group, "merge"), body, &arguments.order).await
}

pub(crate) async fn repartition(remote: &Remote, output: &Output, arguments: Repartition) -> Result<(), Failure> {
    let boundary = arguments.place.position()?.map(Value::String);
    let body = body(&arguments.order, [("boundary", boundary), ("side", arguments.side.map(side))]);
    reshape(remote, output, &group_path(&arguments.group, "repartition"), body, &arguments.order).await
}

/// Runs a merge or repartition. Without `--yes`, first shows the plan and asks for confirmation.
async fn reshape(
    remote: &Remote,
    output: &Output,
    path: &str,
    mut body: Value,
    options: &ReshapeOptions,
) -> Result<(), Failure> {
    if options.dry_run || !options.yes {
        let plan = query(remote, remote.post(&format!("{path}?dry_run=true"), &body), "group").await?;
        print_warnings(&plan);
        if options.dry_run {
            return output.show(&plan, &describe(&plan));
        }
        confirm(&format!("Plan: {}.", describe(&plan)))?;
        body = pin_from_plan(body, &plan, "range_version");
        // For a merge, also send the ID and range version of the group that will be absorbed, taken from the plan that
        // the user confirmed. The merge then fails if either value has changed since the plan was made.
        if path.ends_with("/merge") {
            body = pin_from_plan(pin_from_plan(body, &plan, "loser"), &plan, "loser_version");
        }
    }
    let done = execute(remote, remote.post(path, &body), "group").await?;
    if options.yes {
        print_warnings(&done);
    }
    output.done(&done, "done")
}

impl PositionOptions {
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

/// Builds a request body from the fields that are set.
fn body<const COUNT: usize>(order: &ReshapeOptions, members: [(&str, Option<Value>); COUNT]) -> Value {
    let version = ("range_version", order.range_version.map(Value::from));
    let given = members.into_iter().chain([version]).filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(given.collect())
}

/// Describes the changes that `plan` would make. The plan is the result of a dry run.
fn describe(plan: &Value) -> String {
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
