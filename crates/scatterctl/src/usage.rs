//! `scatterctl usage`: keys, bytes and quotas by team. Unlike `du`, it lists no keys.

use crate::admin_api::{list, query};
use crate::connections::Connections;
use crate::error::Failure;
use crate::output::{Output, cell, print_stderr};
use crate::remote::{Remote, USAGE_PATH, encoded};
use crate::server::Server;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::HumanBytes;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;

/// The first request for a prefix waits until the nodes have counted it.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of a user's own prefixes that are measured at once.
const MAX_CONCURRENT: usize = 4;

#[derive(clap::Args, Debug)]
pub(crate) struct Usage {
    /// Shows only this prefix; a missing final slash is added [default: your own prefixes, or else --all]
    prefix: Option<OsString>,
    /// Shows every quota, and the largest and fastest-growing partitions; needs the permission `status`
    #[arg(long, conflicts_with = "prefix")]
    all: bool,
    /// The number of largest partitions, and of fastest-growing ones
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=2000))]
    limit: u16,
}

pub(crate) async fn usage(connections: &Connections, output: &Output, options: Usage) -> Result<(), Failure> {
    let remote = connections.gateway()?.with_default_timeout(DEFAULT_TIMEOUT);
    if let Some(prefix) = options.prefix {
        let usage = measure(&remote, prefix.into_encoded_bytes()).await?;
        return if output.is_json() { output.json(&usage) } else { print_quotas(output, &[usage]) };
    }
    let own = if options.all { Vec::new() } else { own_prefixes(&remote.current_user().await?) };
    let report = if own.is_empty() {
        let request = remote.data_request(Method::GET, USAGE_PATH).query(&[("limit", options.limit)]);
        with_counts(connections, query(&remote, request, "quotas").await?).await
    } else {
        let quotas = stream::iter(own).map(|prefix| measure(&remote, prefix.into())).buffered(MAX_CONCURRENT);
        json!({ "quotas": quotas.try_collect::<Vec<_>>().await? })
    };
    if !list(&report, "unmeasured").is_empty() {
        let names = Vec::from_iter(list(&report, "unmeasured").iter().map(cell));
        print_stderr(&format!("warning: these prefixes could not be measured in time: {}", names.join(", ")));
    }
    if report["complete"] == false {
        print_stderr("warning: the list of quotas is incomplete; name a prefix to see its quota");
    }
    if output.is_json() { output.json(&report) } else { print_report(output, &report) }
}

async fn measure(remote: &Remote, mut prefix: Vec<u8>) -> Result<Value, Failure> {
    prefix.extend((!prefix.ends_with(b"/")).then_some(b'/'));
    let request = remote.data_request(Method::GET, &format!("{USAGE_PATH}?prefix={}", encoded(&prefix)));
    query(remote, request, "exceeded").await
}

/// Returns the prefixes that the user may write, or none for a user who may use all keys.
fn own_prefixes(user: &Value) -> Vec<String> {
    let patterns = list(user, "prefixes");
    if patterns.iter().any(|pattern| pattern["prefix"] == "") {
        return Vec::new();
    }
    let written = patterns.iter().filter(|pattern| pattern["write"] == true && pattern["single_key"] != true);
    written.filter_map(|it| it["prefix"].as_str()).filter(|prefix| prefix.ends_with('/')).map(str::to_owned).collect()
}

/// Adds each team's requests and refusals, if the user's admin server knows them. A gateway knows only its own.
async fn with_counts(connections: &Connections, mut report: Value) -> Value {
    if !list(&report, "quotas").is_empty()
        && connections.named_servers().contains(&Server::Admin)
        && let Ok(admin) = connections.admin()
        && let Ok(teams) = query(&admin, admin.get("/v1/teams"), "teams").await
    {
        let teams = BTreeMap::from_iter(list(&teams, "teams").iter().map(|team| (team["team"].as_str(), team)));
        for quota in report["quotas"].as_array_mut().into_iter().flatten().filter(|quota| quota.is_object()) {
            let Some(team) = teams.get(&quota["prefix"].as_str()).copied() else { continue };
            (quota["requests"], quota["refusals"]) = (team["requests"].clone(), team["refusals"].clone());
        }
    }
    report
}

fn print_report(output: &Output, report: &Value) -> Result<(), Failure> {
    let (quotas, partitions) = (list(report, "quotas"), list(report, "partitions"));
    if !quotas.is_empty() {
        print_quotas(output, quotas)?;
    }
    if partitions.is_empty() {
        return if quotas.is_empty() { output.line("there are no keys and no quotas") } else { Ok(()) };
    }
    if !quotas.is_empty() {
        output.line("")?;
    }
    let row = |it: &Value| vec![prefix_of(it), size(&it["bytes"]), cell(&it["keys"]), growth(&it["bytes_per_second"])];
    output.table(&["partition", "size", "keys", "growth"], &Vec::from_iter(partitions.iter().map(row)))
}

fn print_quotas(output: &Output, quotas: &[Value]) -> Result<(), Failure> {
    let head = ["prefix", "size", "size quota", "keys", "key quota", "used", "requests", "refused"];
    let columns = if quotas.iter().any(|quota| quota["requests"].is_u64()) { head.len() } else { head.len() - 2 };
    let row = |it: &Value| {
        let share = |name: &str| it[name].as_u64()?.saturating_mul(100).checked_div(it["limit"][name].as_u64()?);
        let full = if it["exceeded"] == true { " (full)" } else { "" };
        let used = share("bytes").max(share("keys")).map_or_else(|| "-".to_owned(), |used| format!("{used} %{full}"));
        let refusals = it["refusals"].as_object().map(|all| all.values().filter_map(Value::as_u64).sum::<u64>());
        let sizes = [prefix_of(it), size(&it["bytes"]), size(&it["limit"]["bytes"])];
        let counts =
            [cell(&it["keys"]), cell(&it["limit"]["keys"]), used, cell(&it["requests"]), cell(&refusals.into())];
        Vec::from_iter(sizes.into_iter().chain(counts).take(columns))
    };
    output.table(&head[..columns], &Vec::from_iter(quotas.iter().map(row)))
}

fn prefix_of(row: &Value) -> String {
    row.get("prefix").map_or_else(|| format!("(base64) {}", cell(&row["prefix_base64"])), cell)
}

/// Formats a number of bytes, or a dash for null.
pub(crate) fn size(bytes: &Value) -> String {
    bytes.as_u64().map_or_else(|| "-".to_owned(), |bytes| HumanBytes(bytes).to_string())
}

/// Formats a signed number of bytes per second.
pub(crate) fn growth(rate: &Value) -> String {
    match rate.as_i64() {
        None | Some(0) => "-".to_owned(),
        Some(rate) => format!("{}{}/s", if rate < 0 { '-' } else { '+' }, HumanBytes(rate.unsigned_abs())),
    }
}
