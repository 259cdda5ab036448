//! Appends a team to an auth file: a role that owns a prefix, a user with a token, and the prefix's limits.

use crate::file::AuthFile;
use crate::policy::Policy;
use crate::role::Pattern;
use crate::starter::write_token;
use crate::template::{CONSUL_KEYS, CONSUL_SESSIONS, Template};
use crate::token;
use crate::user::ANYONE;
use scatter_tls::FileError;
use scatter_tls::issue::write;
use serde_json::Value;
use std::fs::File;
use std::path::Path;

const MAX_NAME_BYTES: usize = 64;

/// A new team.
#[derive(Clone, Debug, Default)]
pub struct Team {
    /// The name of the role and of the user.
    pub name: String,
    /// The prefix that the team owns.
    pub prefix: String,
    /// The quota of bytes, in a form that [`crate::parse_size`] accepts.
    pub bytes: Option<String>,
    /// The quota of keys.
    pub keys: Option<u64>,
    /// True if each write is audited.
    pub audit: bool,
    /// The user's limit on requests.
    pub requests_per_second: Option<u64>,
    /// The user's limit on traffic.
    pub bytes_per_second: Option<u64>,
}

impl Team {
    /// Adds the team to the auth file at `path`, and writes `NAME.token` and `NAME.header` into `directory`. The token
    /// is valid for `days` days. The rest of the file stays as it is.
    pub fn add(&self, path: &Path, directory: &Path, days: u64) -> Result<(), FileError> {
        let failed = |problem: String| FileError::new(None, path, problem);
        // The file itself is replaced, so concurrent commands lock its directory.
        let real = path.canonicalize().map_err(|error| failed(error.to_string()))?;
        let lock = File::open(real.parent().unwrap_or(&real)).and_then(|lock| lock.lock().map(|()| lock));
        let _lock = lock.map_err(|error| failed(format!("cannot lock its directory: {error}")))?;
        Policy::read(None, path)?;
        let before = String::from_utf8_lossy(&FileError::read(None, path)?).into_owned();
        let (token, line) = token::generate(days);
        let after =
            self.appended_to(&before, &line).map_err(|problem| failed(format!("{problem}; nothing changed")))?;
        let secrets = ["token", "header"].map(|kind| directory.join(format!("{}.{kind}", self.name)));
        if let Some(existing) = secrets.iter().find(|secret| secret.exists()) {
            return Err(FileError::new(None, existing, "it already exists and was not overwritten"));
        }
        write_token(directory, &self.name, &token).and_then(|()| write(path, &after, false)).inspect_err(|_| {
            secrets.iter().for_each(|secret| drop(std::fs::remove_file(secret)));
        })
    }

    fn appended_to(&self, text: &str, token_line: &str) -> Result<String, String> {
        // A JSON string is also a valid TOML string and key.
        let (name, prefix) = (&self.name, Value::from(self.prefix.as_str()));
        let field = |key: &str, value: Option<String>| value.map(|it| format!("{key} = {it}\n")).unwrap_or_default();
        let number = |key: &str, value: Option<u64>| field(key, value.map(|it| it.to_string()));
        let rule = field("bytes", self.bytes.as_deref().map(|size| Value::from(size.trim()).to_string()))
            + &number("keys", self.keys)
            + &field("audit", self.audit.then(|| "true".to_owned()));
        self.check(&toml::from_str(text).map_err(|_| "the file has just changed")?, !rule.is_empty())?;
        let mut after = format!("{text}{}", if text.ends_with('\n') { "" } else { "\n" });
        after += &format!("\n[role.{name}]\nown = [{prefix}]\n");
        after += &format!("\n[who.{name}]\nroles = [\"{name}\"]\ntokens = [\"{token_line}\"]\n");
        after += &number("requests_per_second", self.requests_per_second);
        after += &number("bytes_per_second", self.bytes_per_second);
        if !rule.is_empty() {
            after += &format!("\n[prefix.{prefix}]\n{rule}");
        }
        Policy::parse(&after).map(|_| after.clone()).map_err(|(_, problem)| problem)
    }

    fn check(&self, file: &AuthFile, has_rule: bool) -> Result<(), String> {
        let Self { name, prefix, .. } = self;
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_word || !(1..=MAX_NAME_BYTES).contains(&name.len()) || name == ANYONE {
            return Err(format!(
                "a team's name has 1 to {MAX_NAME_BYTES} letters, digits, `-` and `_`, and is not `{ANYONE}`"
            ));
        }
        if Template::parse(prefix)?.is_some() {
            return Err("a team with a token has no claims, so its prefix cannot have a placeholder".to_owned());
        }
        if file.role.contains_key(name) || file.who.keys().any(|user| user.get_ref() == name) {
            return Err(format!("there already is a role or a user `{name}`"));
        }
        if [CONSUL_KEYS, CONSUL_SESSIONS].iter().any(|consul| prefix.starts_with(consul)) {
            return Err(format!("the keys under `{prefix}` belong to Consul's clients"));
        }
        // A role that may write all keys is no team.
        let overlaps = |pattern: &Pattern| {
            pattern.text().starts_with(prefix) || (pattern.text() != "*" && pattern.matches(prefix.as_bytes()))
        };
        for (other, role) in &file.role {
            let used = role.own.iter().chain(role.write.iter().filter(|_| !role.guest));
            if let Some(pattern) = used.filter_map(|text| Pattern::new(text.get_ref()).ok()).find(overlaps) {
                return Err(format!("`{prefix}` overlaps with `{}`, which the role `{other}` writes", pattern.text()));
            }
        }
        if has_rule && file.prefix.keys().any(|known| known.get_ref() == prefix) {
            return Err(format!(
                "`{prefix}` already has a `[prefix]` entry; edit that, and add the team without quotas"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permission::Permission;
    use crate::prefixes::Quota;

    const FILE: &str = "# A comment.
role.all.write = ['*']
role.shop = { write = ['shop/orders/', 'log*', 'flags/one'], read = ['public/'] }
role.pods.own = ['ns-{namespace}/']
who.app.roles = ['all']
prefix.'limited/'.keys = 1";

    fn add(name: &str, prefix: &str) -> Result<String, String> {
        let limits = Team { bytes: Some(" 2 kB".into()), keys: Some(7), audit: true, ..Team::default() };
        let team = Team { name: name.into(), prefix: prefix.into(), requests_per_second: Some(5), ..limits };
        team.appended_to(FILE, &token::generate(1).1)
    }

    #[test]
    fn the_team_owns_its_prefix_and_the_rest_is_unchanged() {
        for prefix in ["search/", "public/", "shop/search/", "a\"b\\c'/", "consular/"] {
            let text = add("search", prefix).expect(prefix);
            assert!(text.starts_with(FILE) && text.contains("requests_per_second = 5"), "{text}");
            let policy = Policy::parse(&text).unwrap();
            let may_write = |key: &str| policy.explain("search", Permission::Write(key.as_bytes())).unwrap().is_ok();
            assert!(may_write(&format!("{prefix}a")) && !may_write("other/a"));
            let rule = policy.prefixes().rule(prefix).unwrap();
            assert_eq!((rule.quota, rule.audit), (Quota { keys: Some(7), bytes: Some(2000) }, true));
        }
    }

    #[test]
    fn names_and_keys_of_others_are_refused() {
        for (name, prefix, part) in [
            ("app", "a/", "already is a role or a user"),
            ("shop", "a/", "already is a role or a user"),
            ("anyone", "a/", "a team's name"),
            ("../a", "a/", "a team's name"),
            ("a", "a", "must end in `/`"),
            ("a", "a-{b}/", "placeholder"),
            ("a", "consul/a/", "Consul's clients"),
            ("a", "shop/", "overlaps with `shop/orders/`"),
            ("a", "shop/orders/new/", "overlaps with `shop/orders/`"),
            ("a", "logs/", "overlaps with `log*`"),
            ("a", "flags/", "overlaps with `flags/one`"),
            ("a", "ns-billing/", "a claim could fill"),
            ("a", "limited/", "already has a `[prefix]` entry"),
        ] {
            let problem = add(name, prefix).expect_err(prefix);
            assert!(problem.contains(part), "{name} {prefix}: {problem}");
        }
    }
}
