//! Users, with the roles and limits from their entries in the auth file.

use crate::limits::Limits;
use crate::permission::Permission;
use crate::rejection::{Rejection, RejectionKind};
use crate::role::Role;
use std::sync::Arc;

/// The name of the entry for anonymous clients. Authenticated users also get its roles.
pub const ANYONE: &str = "anyone";

/// A user entry, `[who.NAME]` in the auth file.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) roles: Vec<Arc<Role>>,
    pub(crate) limits: Limits,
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
        Self { name: name.to_owned(), is_authenticated: name != ANYONE, roles, limits, ..Self::default() }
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
        let rules: Vec<String> = self.roles.iter().filter_map(|role| role.describe_rule(permission)).collect();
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
