//! A first auth file with its tokens, for a cluster that has none.

use crate::token;
use scatter_tls::FileError;
use scatter_tls::issue::write;
use std::path::Path;

/// The name of the auth file.
pub const FILE: &str = "auth.toml";

/// Its callers, with their roles.
pub const CALLERS: [(&str, &str); 3] =
    [("operator", r#""operator", "data", "scrape""#), ("app", r#""data""#), ("prometheus", r#""scrape""#)];

const ROLES: &str = r#"# Callers and their rights. This file holds no secret, and all programs read it anew within ten seconds.
# `scatterctl auth token` makes a token and its line; `scatterctl auth check` reads the file as they do.

[role.data]
read = ["*"]
write = ["*"]

[role.operator]
status = true
orders = ["*", "recover"]

[role.scrape]
metrics = true
"#;

/// Writes `auth.toml` into a folder that has none, and for each caller `NAME.token` and `NAME.header`, which is for `curl -H @FILE`.
pub fn create(folder: &Path, days: u64) -> Result<(), FileError> {
    let path = folder.join(FILE);
    if path.exists() {
        return Err(FileError::new(None, &path, "it is there already, and is not overwritten"));
    }
    std::fs::create_dir_all(folder).map_err(|error| FileError::new(None, folder, error))?;
    let mut text = ROLES.to_owned();
    for (name, roles) in CALLERS {
        let (token, line) = token::generate(days);
        write(&folder.join(format!("{name}.token")), &format!("{token}\n"), true)?;
        write(&folder.join(format!("{name}.header")), &format!("Authorization: Bearer {token}\n"), true)?;
        text.push_str(&format!("\n[who.{name}]\nroles = [{roles}]\ntokens = [\"{line}\"]\n"));
    }
    write(&path, &text, false)
}
