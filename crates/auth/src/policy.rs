//! Validates the auth file and indexes its users by token, certificate name and JWT claims.

use crate::file::{self, AuthFile};
use crate::issuer;
use crate::limits::Limits;
use crate::ownership::{self, Fillers};
use crate::permission::{AdminOperation, Permission};
use crate::prefixes::Prefixes;
use crate::role::{Pattern, Role};
use crate::template::Template;
use crate::time;
use crate::token::{self, Hash};
use crate::user::{ANYONE, Entry, User};
use scatter_tls::FileError;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use toml::Spanned;

/// The issuer and claims that a JWT must have to match a user entry.
#[derive(Debug)]
struct Claims {
    issuer: String,
    wanted: BTreeMap<String, Value>,
    entry: Arc<Entry>,
}

/// The contents of an auth file.
#[derive(Debug, Default)]
pub struct Policy {
    pub(crate) hash: Hash,
    entries: BTreeMap<String, Arc<Entry>>,
    /// Maps a token hash to its user and its expiry in Unix seconds.
    pub(crate) tokens: HashMap<Hash, (Arc<Entry>, u64)>,
    certificates: HashMap<String, Arc<Entry>>,
    claims: Vec<Claims>,
    pub(crate) issuers: BTreeMap<String, file::Issuer>,
    fillers: Fillers,
    pub(crate) prefixes: Arc<Prefixes>,
}

/// A byte offset in the auth file and an error message.
pub(crate) type ParseError = (usize, String);

pub(crate) fn error_at<T>(place: &Spanned<T>, error: impl Into<String>) -> ParseError {
    (place.span().start, error.into())
}

impl Policy {
    /// Reads and validates an auth file. A file with `[prefix]` entries needs no users.
    pub fn read(setting: Option<&'static str>, path: &Path) -> Result<Self, FileError> {
        let bytes = FileError::read(setting, path)?;
        let located = |(offset, error): ParseError| {
            let line = bytes.iter().take(offset).filter(|byte| **byte == b'\n').count() + 1;
            FileError { line: Some(line), ..FileError::new(setting, path, error) }
        };
        let text =
            std::str::from_utf8(&bytes).map_err(|error| located((error.valid_up_to(), "it is not UTF-8".into())))?;
        let policy = Self::parse(text).map_err(located)?;
        if policy.prefixes.is_empty() {
            // An editor that saves in place briefly leaves the file empty. Loading it at that moment would lock out all
            // users, and lift all quotas.
            policy.require_users(setting, path)?;
        }
        Ok(policy)
    }

    /// Rejects a file without users.
    pub(crate) fn require_users(&self, setting: Option<&'static str>, path: &Path) -> Result<(), FileError> {
        let problem = "it has no `[who.NAME]` entry, so all requests would be rejected";
        if self.entries.is_empty() { Err(FileError::new(setting, path, problem)) } else { Ok(()) }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, ParseError> {
        let raw: AuthFile = toml::from_str(text)
            .map_err(|error| (error.span().map_or(0, |span| span.start), redact_quoted(error.message())))?;
        let prefixes = Arc::new(Prefixes::parse(&raw.prefix)?);
        let mut policy = Self { hash: token::hash(text.as_bytes()), prefixes, ..Self::default() };
        ownership::check_roles(&raw.role)?;
        for (name, issuer) in raw.issuer {
            issuer::check(&issuer).map_err(|error| error_at(&name, error))?;
            policy.issuers.insert(name.into_inner(), issuer);
        }
        let roles = raw.role.into_iter().map(|(name, raw)| Ok((name.clone(), Arc::new(role(name, raw)?))));
        let roles: BTreeMap<_, _> = roles.collect::<Result<_, ParseError>>()?;
        raw.who.into_iter().try_for_each(|(name, user)| policy.add(name, user, &roles))?;
        Ok(policy)
    }

    fn add(
        &mut self,
        name: Spanned<String>,
        user: file::User,
        roles: &BTreeMap<String, Arc<Role>>,
    ) -> Result<(), ParseError> {
        let file::User { roles: named, tokens, certificate, jwt, requests_per_second, bytes_per_second, connections } =
            user;
        if name.get_ref().is_empty() || name.get_ref().contains(':') {
            return Err(error_at(
                &name,
                "a user name must not be empty or contain a colon, which is reserved for JWT users",
            ));
        }
        if name.get_ref() == ANYONE && !(tokens.is_empty() && certificate.is_none() && jwt.is_none()) {
            return Err(error_at(&name, "`anyone` is reserved for clients without a token, certificate or JWT"));
        }
        let known = |role: &Spanned<String>| {
            roles
                .get(role.get_ref())
                .cloned()
                .ok_or_else(|| error_at(role, format!("there is no `[role.{}]`", role.get_ref())))
        };
        let roles = named.iter().map(known).collect::<Result<_, _>>()?;
        let limits = Limits { requests_per_second, bytes_per_second, connections };
        let entry = Arc::new(Entry { name: name.into_inner(), roles, limits });
        for line in &tokens {
            let shape = "a token entry must be `YYYY-MM-DD sha256:HASH`, as printed by `scatterctl auth token`";
            let (hash, expires_at) = token::parse_line(line.get_ref()).ok_or_else(|| error_at(line, shape))?;
            if let Some((other, _)) = self.tokens.insert(hash, (entry.clone(), expires_at)) {
                return Err(error_at(line, format!("this hash appears twice, also under `{}`", other.name)));
            }
        }
        if let Some(name) = &certificate {
            let text = name.get_ref();
            let text = if text.contains("://") { text.clone() } else { text.to_ascii_lowercase() };
            if text.is_empty() || self.certificates.insert(text, entry.clone()).is_some() {
                return Err(error_at(name, "this certificate name is empty or appears twice"));
            }
        }
        let mut filler = None;
        if let Some(jwt) = &jwt {
            let mut wanted = jwt.get_ref().clone();
            let issuer = wanted.remove("issuer").and_then(|name| name.as_str().map(str::to_owned));
            let issuer = issuer.filter(|name| self.issuers.contains_key(name));
            let issuer = issuer.ok_or_else(|| error_at(jwt, "`jwt.issuer` must name an `[issuer.NAME]` section"))?;
            filler = Some(issuer.clone());
            self.claims.push(Claims { issuer, wanted, entry: entry.clone() });
        }
        for (role, name) in entry.roles.iter().zip(&named) {
            for template in &role.templates {
                self.fillers.add(template, filler.as_deref()).map_err(|error| error_at(name, error))?;
            }
        }
        self.entries.insert(entry.name.clone(), entry);
        Ok(())
    }

    pub(crate) fn anyone(&self) -> Option<&Arc<Entry>> {
        self.entries.get(ANYONE)
    }

    /// Returns the user entry for the first certificate name that matches an entry.
    pub(crate) fn by_names(&self, names: &[String]) -> Option<&Arc<Entry>> {
        names.iter().find_map(|name| self.certificates.get(name))
    }

    pub(crate) fn by_claims(&self, issuer: &str, claims: &Map<String, Value>) -> Vec<&Entry> {
        let fits = |rule: &&Claims| {
            rule.issuer == issuer && rule.wanted.iter().all(|(name, wanted)| has_claim(claims, name, wanted))
        };
        self.claims.iter().filter(fits).map(|rule| &*rule.entry).collect()
    }

    /// Returns the `[prefix]` entries.
    #[must_use]
    pub fn prefixes(&self) -> &Prefixes {
        &self.prefixes
    }

    /// Returns the SHA-256 hash of the file in hexadecimal.
    #[must_use]
    pub fn hash(&self) -> String {
        token::hexadecimal(&self.hash)
    }

    /// Returns each user's name, roles, and the last valid day of each token.
    #[must_use]
    pub fn users(&self) -> Vec<(String, Vec<String>, Vec<String>)> {
        let describe = |entry: &Arc<Entry>| {
            let own = self.tokens.values().filter(|(holder, _)| Arc::ptr_eq(holder, entry));
            let mut days: Vec<_> =
                own.map(|(_, expires_at)| time::format_rfc3339(expires_at - 1)[..10].to_owned()).collect();
            days.sort();
            (entry.name.clone(), entry.roles.iter().map(|role| role.name.clone()).collect(), days)
        };
        self.entries.values().map(describe).collect()
    }

    /// Returns the earliest Unix time at which all the tokens of some user will have expired. Users without tokens are
    /// ignored. Returns `None` if there are no tokens at all.
    #[must_use]
    pub fn earliest_token_expiry(&self) -> Option<u64> {
        let mut ends = HashMap::<&str, u64>::new();
        for (holder, expires_at) in self.tokens.values() {
            let end = ends.entry(&holder.name).or_default();
            *end = (*end).max(*expires_at);
        }
        ends.into_values().min()
    }

    /// Checks a permission for the named user, and explains which rules allow or deny it. Returns `None` for an unknown
    /// user.
    #[must_use]
    pub fn explain(&self, caller: &str, permission: Permission<'_>) -> Option<Result<String, String>> {
        let entry = self.entries.get(caller)?;
        let user = User::from_entries(&entry.name, &[entry], self.anyone());
        Some(match user.roles.iter().find(|role| role.allows(permission)) {
            Some(role) => {
                Ok(format!("{caller} may {permission}; {}", role.describe_rule(permission).unwrap_or_default()))
            }
            None => Err(user.rejection(permission).text),
        })
    }
}

/// Returns true if the JWT's top-level claim `name` matches `wanted`. The claims `scope` and `scp` are compared both as
/// a whole string and as a space-separated list of values (RFC 8693, 4.2).
fn has_claim(claims: &Map<String, Value>, name: &str, wanted: &Value) -> bool {
    let claim = claims.get(name);
    let scopes = claim.and_then(Value::as_str).filter(|_| matches!(name, "scope" | "scp"));
    let scopes = scopes.map(|text| text.split(' ').filter(|scope| !scope.is_empty()).collect::<Value>());
    claim_matches(claim, wanted) || claim_matches(scopes.as_ref(), wanted)
}

/// Returns true if `claim` matches `wanted`. An array claim must contain the wanted value. If `wanted` is an array or a
/// table, all its members must match.
fn claim_matches(claim: Option<&Value>, wanted: &Value) -> bool {
    match (claim, wanted) {
        (None, _) => false,
        (Some(claim), Value::Array(all)) => {
            !all.is_empty() && all.iter().all(|wanted| claim_matches(Some(claim), wanted))
        }
        (Some(Value::Array(values)), _) => values.contains(wanted),
        (Some(claim), Value::Object(all)) => {
            !all.is_empty() && all.iter().all(|(name, wanted)| claim_matches(claim.get(name), wanted))
        }
        (Some(claim), _) => claim == wanted,
    }
}

/// Removes quoted strings from a parser message, because they could contain a token pasted into the wrong field.
fn redact_quoted(message: &str) -> String {
    message.split('"').step_by(2).collect::<Vec<_>>().join("…")
}

fn role(name: String, raw: file::Role) -> Result<Role, ParseError> {
    let file::Role { read, write, own, guest: _, sessions, status, metrics, backup, restore, orders: named } = raw;
    let patterns = |texts: Vec<Spanned<String>>| {
        texts
            .iter()
            .map(|text| Pattern::new(text.get_ref()).map_err(|error| error_at(text, error)))
            .collect::<Result<Vec<_>, _>>()
    };
    let mut orders = Vec::new();
    for operation in &named {
        match operation.get_ref().as_str() {
            // `*` excludes `recover`, which can lose data and must be granted explicitly.
            "*" => {
                orders.extend(AdminOperation::ALL.into_iter().filter(|operation| *operation != AdminOperation::Recover))
            }
            name => orders.push(AdminOperation::from_name(name).map_err(|error| error_at(operation, error))?),
        }
    }
    let (read, write) = (patterns(read)?, patterns(write)?);
    let mut role = Role { name, read, write, sessions, status, metrics, backup, restore, orders, ..Role::default() };
    for text in &own {
        match Template::parse(text.get_ref()).map_err(|error| error_at(text, error))? {
            Some(template) => role.templates.push(template),
            None => {
                role.own(text.get_ref());
                role.team.get_or_insert_with(|| text.get_ref().clone());
            }
        }
    }
    Ok(role)
}
