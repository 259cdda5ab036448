//! `scatterctl auth add-team`.

use crate::error::Failure;
use crate::output::Output;
use clap::{Args, value_parser};
use scatter_auth::{Team, parse_size, token};
use serde_json::json;
use std::num::NonZeroU64;
use std::path::PathBuf;

/// The highest integer that TOML can hold.
const MAX_NUMBER: u64 = i64::MAX as u64;

#[derive(Args, Debug)]
pub(crate) struct AddTeam {
    /// The name of the team's role and user
    name: String,
    /// The auth file
    #[arg(long, default_value = "security/auth.toml")]
    file: PathBuf,
    /// The prefix that the team reads and writes [default: NAME/]
    #[arg(long)]
    prefix: Option<String>,
    /// Quota of bytes, such as 500MB or 10GiB
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text).map(|_| text.to_owned()))]
    bytes: Option<String>,
    /// Quota of keys
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=MAX_NUMBER))]
    keys: Option<u64>,
    /// Limit on the team's requests at each gateway
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    requests_per_second: Option<u32>,
    /// Limit on the team's traffic at each gateway, such as 5MB
    #[arg(long, value_name = "SIZE", value_parser = size)]
    bytes_per_second: Option<NonZeroU64>,
    /// Records each of the team's writes in the audit log
    #[arg(long)]
    audit: bool,
    /// Validity of the token in days
    #[arg(long, default_value_t = token::DEFAULT_LIFETIME_DAYS, value_parser = value_parser!(u64).range(1..=3650))]
    days: u64,
    /// The directory for NAME.token and NAME.header [default: that of the auth file]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

fn size(text: &str) -> Result<NonZeroU64, String> {
    parse_size(text).map_err(|problem| format!("it {problem}"))
}

pub(super) fn add_team(output: &Output, options: AddTeam) -> Result<(), Failure> {
    let AddTeam { name, file, bytes, keys, audit, days, .. } = options;
    let team = Team {
        prefix: options.prefix.unwrap_or_else(|| format!("{name}/")),
        requests_per_second: options.requests_per_second.map(u64::from),
        bytes_per_second: options.bytes_per_second.map(NonZeroU64::get),
        name,
        bytes,
        keys,
        audit,
    };
    let dir = options.dir.unwrap_or_else(|| file.with_file_name(""));
    team.add(&file, &dir, days)?;
    let (Team { name, prefix, .. }, file) = (&team, file.display());
    let token = dir.join(format!("{name}.token")).display().to_string();
    let message = format!(
        "added {name} with the prefix {prefix} to {file}; its token is in {token}\n\
         give that auth file to every node, gateway and admin server; they load it within ten seconds"
    );
    output.done(&json!({ "name": name, "prefix": prefix, "token_file": token }), &message)
}
