//! Generates an initial auth file and tokens for a new cluster.

use crate::token;
use scatter_tls::FileError;
use scatter_tls::issue::write;
use std::path::Path;

/// The name of the auth file.
pub const FILE: &str = "auth.toml";

/// The users in the generated file, with their roles.
pub const USERS: [(&str, &str); 3] =
    [("operator", r#""operator", "data", "scrape""#), ("app", r#""data""#), ("prometheus", r#""scrape""#)];

const ROLES: &str = r#"# Users and permissions. This file contains no secrets. Changes apply within ten seconds.
# `scatterctl auth token` generates a token and its entry for this file. `scatterctl auth check` validates the file.

[role.data]
read = ["*"]
write = ["*"]

[role.operator]
status = true
orders = ["*", "recover"]
backup = true
restore = true
sessions = true

[role.scrape]
metrics = true
"#;

/// Writes `auth.toml`, plus `NAME.token` and `NAME.header` (for `curl -H @FILE`) for each user. Fails if `auth.toml`
/// already exists.
pub fn create(directory: &Path, days: u64) -> Result<(), FileError> {
    let path = directory.join(FILE);
    if path.exists() {
        return Err(FileError::new(None, &path, "it already exists and was not overwritten"));
    }
    std::fs::create_dir_all(directory).map_err(|error| FileError::new(None, directory, error))?;
    let mut text = ROLES.to_owned();
    for (name, roles) in USERS {
        let (token, line) = token::generate(days);
        write_token(directory, name, &token)?;
        text.push_str(&format!("\n[who.{name}]\nroles = [{roles}]\ntokens = [\"{line}\"]\n"));
    }
    write(&path, &text, false)
}

/// Writes `NAME.token` and `NAME.header`.
pub(crate) fn write_token(directory: &Path, name: &str, token: &str) -> Result<(), FileError> {
    write(&directory.join(format!("{name}.token")), &format!("{token}\n"), true)?;
    write(&directory.join(format!("{name}.header")), &format!("Authorization: Bearer {token}\n"), true)
}
