//! Users, with the roles and limits from their entries in the auth file.

use crate::limits::Limits;
use crate::permission::{Keys, Permission};
use crate::rejection::{Rejection, RejectionKind};
use crate::role::{Pattern, Role};
use crate::token;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The name of the entry for anonymous clients. Authenticated users also get its roles.
pub const ANYONE: &str = "anyone";

/// The longest owner that a session can store.
const MAX_OWNER_BYTES: usize = 256;

/// A longer tenant is replaced by its hash, because it must fit into the note of a session.
const MAX_TENANT_BYTES: usize = 128;

/// Returns the owner that the sessions of the user `name` store. A long name is replaced by its hash.
#[must_use]
pub fn session_owner(name: &str) -> Vec<u8> {
    let name = name.as_bytes();
    // No name equals a hashed one, because UTF-8 never contains the byte 0xff.
    if name.len() > MAX_OWNER_BYTES { [&[0xff], &token::hash(name)[..]].concat() } else { name.to_vec() }
}

/// A user entry, `[who.NAME]` in the auth file.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) roles: Vec<Arc<Role>>,
    pub(crate) limits: Limits,
}

/// Names the entries that make up a tenant. Only those that grant writes count, if there are any, so that a user keeps
/// its sessions when it gains or loses another permission.
fn tenant_entries(entries: &[&Entry]) -> BTreeSet<String> {
    let writes = |entry: &Entry| entry.roles.iter().any(|role| !role.write.is_empty());
    let has_writer = entries.iter().any(|entry| writes(entry));
    entries.iter().filter(|entry| !has_writer || writes(entry)).map(|entry| format!("who.{}", entry.name)).collect()
}

/// A user with the roles and limits that the auth file assigns.
#[derive(Default)]
pub(crate) struct User {
    pub(crate) name: String,
    /// True if the user presented a valid credential.
    pub(crate) is_authenticated: bool,
    /// True if the user presented a node's certificate on the peer port.
    pub(crate) is_node: bool,
    pub(crate) roles: Vec<Arc<Role>>,
    pub(crate) limits: Limits,
    /// The first prefix that the user's claims have given. All users with this prefix share their limits.
    pub(crate) derived_prefix: Option<String>,
    /// Tells apart the tenants for which an issuer uses one subject. `None` without a JWT, and empty for a JWT that
    /// matches no entry.
    pub(crate) tenant: Option<String>,
    /// The name under which resources are divided fairly, if it differs from [`Self::account_name`].
    pub(crate) fair_name: Option<String>,
    /// The name of the first matching entry. Many subjects of JWTs can share one entry.
    pub(crate) entry: Option<String>,
    /// The Unix time in seconds at which the credential expires.
    pub(crate) expires_at: Option<u64>,
    /// The error if the credential is invalid. Such a user does not even get the roles of anonymous clients (`anyone`),
    /// so that requests fail and the client notices the invalid credential.
    pub(crate) error: Option<Rejection>,
}

impl User {
    pub(crate) fn from_entries(name: &str, entries: &[&Entry], anyone: Option<&Arc<Entry>>) -> Self {
        let mut roles: Vec<Arc<Role>> = Vec::new();
        for role in entries.iter().copied().chain(anyone.map(|entry| &**entry)).flat_map(|entry| &entry.roles) {
            if !roles.iter().any(|known| Arc::ptr_eq(known, role)) {
                roles.push(role.clone());
            }
        }
        let limits = entries.iter().map(|entry| entry.limits).reduce(Limits::wider);
        let limits = limits.or(anyone.map(|entry| entry.limits)).unwrap_or_default();
        let entry = entries.first().map(|entry| entry.name.clone());
        Self { name: name.to_owned(), is_authenticated: name != ANYONE, roles, limits, entry, ..Self::default() }
    }

    /// Adds the prefixes that the roles derive from the claims of the user's JWT, and the tenant.
    ///
    /// The tenant consists of the claims that fill placeholders, so that a further prefix with the same claim does not
    /// change it. Without such claims, it is the first owned prefix, or else the names of the matching `entries`.
    pub(crate) fn with_claims(mut self, claims: &Map<String, Value>, entries: &[&Entry]) -> Self {
        let templates = self.roles.iter().flat_map(|role| &role.templates);
        let assignments = BTreeSet::from_iter(templates.filter_map(|it| Some(it.assignment(&it.fill(claims)?))));
        let owned = self.roles.iter().find_map(|role| role.team.clone()).filter(|_| assignments.is_empty());
        self.fair_name = owned.as_ref().map(|prefix| format!("{} in {prefix}", self.name));
        // The value of a claim has no `*`, so the list is unambiguous.
        let parts = if assignments.is_empty() { tenant_entries(entries) } else { assignments };
        let tenant = owned.unwrap_or_else(|| Vec::from_iter(parts).join("*"));
        let is_short = tenant.len() <= MAX_TENANT_BYTES;
        self.tenant = Some(if is_short { tenant } else { token::hexadecimal(&token::hash(tenant.as_bytes())) });
        for role in self.roles.iter_mut().filter(|role| !role.templates.is_empty()) {
            let prefix = Arc::make_mut(role).fill(claims);
            self.derived_prefix = self.derived_prefix.take().or(prefix);
        }
        self
    }

    /// Returns the name under which limits apply.
    pub(crate) fn account_name(&self) -> &str {
        self.derived_prefix.as_ref().unwrap_or(&self.name)
    }

    /// Returns the label of the user's team in metrics.
    pub(crate) fn team(&self) -> &str {
        let owned = || self.roles.iter().find_map(|role| role.team.as_ref());
        self.derived_prefix.as_ref().or_else(owned).or(self.entry.as_ref()).unwrap_or(&self.name)
    }

    /// Lists the user's patterns for `GET /v1/auth`. The pattern `*` is the empty prefix.
    pub(crate) fn describe_patterns(&self) -> Value {
        let patterns = self.roles.iter().flat_map(|role| role.read.iter().chain(&role.write));
        let patterns = patterns.map(|it| ((it.text().trim_end_matches('*'), it.prefix().is_none()), it));
        let describe = |((prefix, is_key), pattern): ((&str, bool), &Pattern)| {
            let (from, to) = pattern.range();
            let keys = if prefix.is_empty() { Keys::All } else { Keys::Between(&from, &to) };
            let (read, write) = (self.may(Permission::List(keys)), self.may(Permission::WriteRange(keys)));
            let mut row = json!({ "prefix": prefix, "read": read, "write": write });
            if is_key {
                row["single_key"] = true.into();
            }
            row
        };
        BTreeMap::from_iter(patterns).into_iter().map(describe).collect()
    }

    pub(crate) fn with_role(name: &str, role: Role) -> Self {
        Self { name: name.to_owned(), is_authenticated: true, roles: vec![Arc::new(role)], ..Self::default() }
    }

    pub(crate) fn unknown(error: Rejection) -> Self {
        Self { name: "(unknown)".to_owned(), error: Some(error), ..Self::default() }
    }

    pub(crate) fn may(&self, permission: Permission<'_>) -> bool {
        match permission {
            Permission::Public => true,
            Permission::Authenticated => self.is_authenticated,
            Permission::Node => self.is_node,
            permission => self.roles.iter().any(|role| role.allows(permission)),
        }
    }

    /// Builds the error for a missing permission. The message reveals only the request and the user's own rules.
    pub(crate) fn rejection(&self, permission: Permission<'_>) -> Rejection {
        if let Some(error) = &self.error {
            return error.clone();
        }
        if !self.is_authenticated {
            return Rejection::unauthenticated(format!(
                "an anonymous client may not {permission}; send `Authorization: Bearer TOKEN`"
            ));
        }
        let mut rules: Vec<String> = self.roles.iter().filter_map(|role| role.describe_rule(permission)).collect();
        rules.extend(self.roles.iter().filter_map(|role| {
            let template = role.templates.first()?;
            Some(format!("{} owns {template} only if that claim is a string without `/` or `*`", role.name))
        }));
        let rules = if rules.is_empty() {
            "the user's roles grant no permission of this kind".to_owned()
        } else {
            rules.join("; ")
        };
        Rejection {
            kind: RejectionKind::Forbidden,
            text: format!("{} may not {permission}; {rules}", self.name),
            retry_after: None,
            limiter: None,
        }
    }
}
