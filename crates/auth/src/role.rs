//! Roles: named sets of permissions. There are no deny rules, so the order of rules does not matter.

use crate::permission::{AdminOperation, Keys, Permission};
use crate::template::Template;
use scatter_tls::Program;
use serde_json::{Map, Value};

/// The maximum number of a role's patterns listed in an error message.
const MAX_LISTED_PATTERNS: usize = 8;

/// A key pattern from the auth file. A pattern that ends in `/` or `*` matches a prefix. Any other pattern matches one
/// key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pattern(String);

impl Pattern {
    pub(crate) fn new(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("a pattern is empty; use `*` for all keys".to_owned());
        }
        if text.strip_suffix('*').unwrap_or(text).contains('*') {
            return Err(format!("the pattern `{text}` has a `*` before its end"));
        }
        Ok(Self(text.to_owned()))
    }

    /// Wraps a prefix that ends in `/` and has no `*`.
    pub(crate) const fn of_prefix(prefix: String) -> Self {
        Self(prefix)
    }

    pub(crate) fn text(&self) -> &str {
        &self.0
    }

    pub(crate) fn prefix(&self) -> Option<&[u8]> {
        self.0.strip_suffix('*').or(self.0.ends_with('/').then_some(&self.0)).map(str::as_bytes)
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        self.prefix().map_or(self.0.as_bytes() == key, |prefix| key.starts_with(prefix))
    }

    /// Returns the inclusive start and the exclusive end of the keys. The result is meaningless for `*`.
    pub(crate) fn range(&self) -> (Vec<u8>, Vec<u8>) {
        match self.prefix() {
            // `last + 1` cannot overflow, because UTF-8 never contains the byte 0xff.
            Some(prefix @ [head @ .., last]) => (prefix.to_vec(), [head, &[last + 1]].concat()),
            _ => (self.0.clone().into(), [self.0.as_bytes(), &[0]].concat()),
        }
    }

    fn matches_all(&self, keys: Keys<'_>) -> bool {
        match (self.prefix(), keys) {
            (Some([]), _) => true,
            (_, Keys::All) => false,
            (None, Keys::Between(from, to)) => self.matches(from) && to.strip_suffix(&[0]) == Some(from),
            (Some(prefix), Keys::Between(from, to)) => prefix <= from && to <= &self.range().1[..],
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Role {
    pub(crate) name: String,
    pub(crate) read: Vec<Pattern>,
    pub(crate) write: Vec<Pattern>,
    /// The first prefix in `own` without a placeholder.
    pub(crate) team: Option<String>,
    /// The prefixes in `own` whose placeholder no claim has filled. They grant nothing.
    pub(crate) templates: Vec<Template>,
    pub(crate) sessions: bool,
    pub(crate) status: bool,
    pub(crate) metrics: bool,
    pub(crate) backup: bool,
    pub(crate) restore: bool,
    pub(crate) orders: Vec<AdminOperation>,
}

impl Role {
    pub(crate) fn everything() -> Self {
        let all = vec![Pattern("*".to_owned())];
        let name = "everything".to_owned();
        Self {
            name,
            read: all.clone(),
            write: all,
            team: None,
            templates: Vec::new(),
            sessions: true,
            status: true,
            metrics: true,
            backup: true,
            restore: true,
            orders: AdminOperation::ALL.to_vec(),
        }
    }

    /// Returns the built-in role of a node, gateway or admin server that authenticates with its certificate on the peer
    /// port.
    pub(crate) fn for_program(program: Program) -> Self {
        let all = Self { name: format!("the certificate of {}s", program.label()), ..Self::everything() };
        match program {
            Program::Node => all,
            Program::Gateway => Self { status: false, metrics: false, orders: Vec::new(), ..all },
            Program::Admin => Self { read: Vec::new(), write: Vec::new(), backup: false, restore: false, ..all },
        }
    }

    /// Grants reads and writes below `prefix`.
    pub(crate) fn own(&mut self, prefix: &str) {
        self.read.push(Pattern::of_prefix(prefix.to_owned()));
        self.write.push(Pattern::of_prefix(prefix.to_owned()));
    }

    /// Fills the templates from the claims of a JWT. Returns the first resulting prefix.
    pub(crate) fn fill(&mut self, claims: &Map<String, Value>) -> Option<String> {
        let mut first = None;
        for template in std::mem::take(&mut self.templates) {
            match template.fill(claims) {
                Some(prefix) => {
                    self.own(&prefix);
                    first.get_or_insert(prefix);
                }
                None => self.templates.push(template),
            }
        }
        first
    }

    pub(crate) fn allows(&self, permission: Permission<'_>) -> bool {
        match permission {
            Permission::Public | Permission::Authenticated | Permission::Node => false,
            Permission::SomeKey => !self.read.is_empty() || !self.write.is_empty(),
            Permission::AnyWrite => !self.write.is_empty(),
            Permission::Read(key) => self.read.iter().any(|pattern| pattern.matches(key)),
            Permission::Write(key) => self.write.iter().any(|pattern| pattern.matches(key)),
            Permission::ReadOrWrite(key) => self.read.iter().chain(&self.write).any(|pattern| pattern.matches(key)),
            Permission::List(keys) => self.read.iter().any(|pattern| pattern.matches_all(keys)),
            Permission::WriteRange(keys) => self.write.iter().any(|pattern| pattern.matches_all(keys)),
            Permission::Status => self.status,
            Permission::Metrics => self.metrics,
            Permission::Backup => self.backup,
            Permission::Restore => self.restore,
            Permission::Sessions => self.sessions,
            Permission::AdminOperation(operation) => self.orders.contains(&operation),
        }
    }

    /// Describes what the role grants for this kind of permission. Returns `None` if it grants nothing of that kind.
    pub(crate) fn describe_rule(&self, permission: Permission<'_>) -> Option<String> {
        let (verb, names): (_, Vec<&str>) = match permission {
            Permission::Read(_) | Permission::List(_) => {
                ("reads", self.read.iter().map(|pattern| &*pattern.0).collect())
            }
            Permission::AnyWrite | Permission::Write(_) | Permission::WriteRange(_) => {
                ("writes", self.write.iter().map(|pattern| &*pattern.0).collect())
            }
            Permission::SomeKey | Permission::ReadOrWrite(_) => {
                let write_only = self.write.iter().filter(|pattern| !self.read.contains(pattern));
                ("reads or writes", self.read.iter().chain(write_only).map(|pattern| &*pattern.0).collect())
            }
            Permission::AdminOperation(_) => {
                ("may run", self.orders.iter().map(|operation| operation.name()).collect())
            }
            Permission::Status => ("sees", Vec::from_iter(self.status.then_some("the status"))),
            Permission::Metrics => ("sees", Vec::from_iter(self.metrics.then_some("the metrics"))),
            Permission::Backup => ("takes", Vec::from_iter(self.backup.then_some("backups"))),
            Permission::Restore => ("restores", Vec::from_iter(self.restore.then_some("backups"))),
            Permission::Sessions => ("manages", Vec::from_iter(self.sessions.then_some("all sessions"))),
            Permission::Public | Permission::Authenticated | Permission::Node => return None,
        };
        let more = if names.len() > MAX_LISTED_PATTERNS { " and more" } else { "" };
        let listed = names[..names.len().min(MAX_LISTED_PATTERNS)].join(", ");
        (!names.is_empty()).then(|| format!("{} {verb} {listed}{more}", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_a_slash_or_a_star_makes_a_prefix() {
        for (pattern, key, has) in [
            ("foo", "foo", true),
            ("foo", "foobar", false),
            ("foo", "foo/1", false),
            ("foo/", "foo/1", true),
            ("foo/", "foo", false),
            ("foo/", "foo/../bar", true),
            ("bar", "foo/../bar", false),
            ("foo*", "foobar", true),
            ("*", "x", true),
        ] {
            assert_eq!(Pattern::new(pattern).expect(pattern).matches(key.as_bytes()), has, "{pattern} {key}");
        }
        assert!(Pattern::new("").is_err() && Pattern::new("a/*/b").is_err());
    }

    #[test]
    fn only_nodes_and_gateways_back_up_and_restore() {
        for permission in [Permission::Backup, Permission::Restore] {
            let programs = [Program::Node, Program::Gateway, Program::Admin];
            assert_eq!(programs.map(|program| Role::for_program(program).allows(permission)), [true, true, false]);
        }
    }

    #[test]
    fn pattern_allows_scans_of_its_own_keys() {
        let has = |pattern, from: &str, to: &str| {
            Pattern::new(pattern).expect(pattern).matches_all(Keys::Between(from.as_bytes(), to.as_bytes()))
        };
        assert!(has("a/", "a/", "a0") && has("a/b*", "a/bc", "a/c") && has("a/b", "a/b", "a/b\0"));
        assert!(!has("a/b*", "a/", "a0") && !has("a/b", "a/b", "a/c"));
        assert!(!Pattern::new("a*").expect("a pattern").matches_all(Keys::All));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]
        #[test]
        fn range_is_allowed_only_if_all_its_keys_are(
            pattern in "[a/0]{1,2}\\*?",
            from in "[a/0\\x00]{0,3}",
            to in "[ab/01\\x00]{0,3}",
            key in "[ab/01\\x00]{1,3}",
        ) {
            let pattern = Pattern::new(&pattern).expect("a pattern");
            if pattern.matches_all(Keys::Between(from.as_bytes(), to.as_bytes())) && from <= key && key < to {
                prop_assert!(pattern.matches(key.as_bytes()));
            }
        }
    }
}
