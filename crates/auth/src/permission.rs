//! The permissions that requests can require.

use std::fmt;

/// An admin operation, as listed under `orders` in the auth file. A dry run requires the same permission as the real
/// operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "documented in docs/reference/admin-api.md")]
pub enum AdminOperation {
    Split,
    Merge,
    Repartition,
    Members,
    TransferLeader,
    Drain,
    Undrain,
    Remove,
    Recover,
    Check,
}

impl AdminOperation {
    /// All admin operations.
    pub const ALL: [Self; 10] = [
        Self::Split,
        Self::Merge,
        Self::Repartition,
        Self::Members,
        Self::TransferLeader,
        Self::Drain,
        Self::Undrain,
        Self::Remove,
        Self::Recover,
        Self::Check,
    ];

    /// Returns the operation's name in the auth file, which is also the last segment of its URL path.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::Merge => "merge",
            Self::Repartition => "repartition",
            Self::Members => "members",
            Self::TransferLeader => "transfer-leader",
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Remove => "remove",
            Self::Recover => "recover",
            Self::Check => "check",
        }
    }

    /// Parses the name of an operation. The error message lists the valid names.
    pub fn from_name(name: &str) -> Result<Self, String> {
        let known =
            || format!("unknown admin operation `{name}`; expected one of: {}", Self::ALL.map(Self::name).join(", "));
        Self::ALL.into_iter().find(|operation| operation.name() == name).ok_or_else(known)
    }
}

/// The range of keys that a scan examines. The user needs read permission for the whole range, because the cursor that
/// a scan returns can reveal any key in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys<'a> {
    /// All keys.
    All,
    /// The half-open range `[start, end)`.
    Between(&'a [u8], &'a [u8]),
}

impl<'a> From<Option<(&'a [u8], &'a [u8])>> for Keys<'a> {
    fn from(bounds: Option<(&'a [u8], &'a [u8])>) -> Self {
        bounds.map_or(Self::All, |(from, to)| Self::Between(from, to))
    }
}

/// A permission that a request requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission<'a> {
    /// Requires no permission. Used for health checks and the static admin page.
    Public,
    /// Granted to every authenticated user.
    Authenticated,
    /// Permission to read or write at least one key. Checked before a request's keys are known.
    SomeKey,
    /// Permission to write at least one key. Sessions require it.
    AnyWrite,
    /// Permission to read a key.
    Read(&'a [u8]),
    /// Permission to write a key. The reply to a write also reveals the key's version to the user.
    Write(&'a [u8]),
    /// Permission to read or to write a key. Either reveals the key's existence and version.
    ReadOrWrite(&'a [u8]),
    /// Permission to read every key in a range.
    List(Keys<'a>),
    /// Permission to write every key in a range.
    WriteRange(Keys<'a>),
    /// Permission to view the ring, nodes and events.
    Status,
    /// Permission to view metrics.
    Metrics,
    /// Permission to run an admin operation.
    AdminOperation(AdminOperation),
    /// Permission to take and free cuts, and to record a backup. Cuts also require permission to read all keys.
    Backup,
    /// Permission to raise the version floor.
    Restore,
    /// Permission to list, inspect and end the sessions of all users.
    Sessions,
    /// Granted only to the certificates of nodes. No role in the auth file includes it.
    Node,
}

/// A request that can list the permissions it requires.
///
/// Implementations must destructure every field of the request. Adding a field then causes a compile error, which
/// forces a decision about its permissions.
pub trait RequiresPermissions {
    /// Calls `check` for each required permission, and stops at the first error.
    fn check_permissions<E>(&self, check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E>;
}

impl RequiresPermissions for Permission<'_> {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        check(*self)
    }
}

/// The maximum length of a key quoted in an error message.
const MAX_DISPLAYED_KEY_BYTES: usize = 200;

fn display_key(key: &[u8]) -> String {
    let more = if key.len() > MAX_DISPLAYED_KEY_BYTES { "…" } else { "" };
    let key = &key[..key.len().min(MAX_DISPLAYED_KEY_BYTES)];
    match std::str::from_utf8(key) {
        Ok(text) => format!("{}{more}", text.escape_debug()),
        Err(_) => format!("{}{more}", key.escape_ascii()),
    }
}

/// Formats the permission as a verb phrase that completes "the user may …".
impl fmt::Display for Permission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Public | Self::Authenticated => f.write_str("make this request"),
            Self::SomeKey => f.write_str("read or write any key"),
            Self::AnyWrite => f.write_str("write any key (required for sessions)"),
            Self::Read(key) => write!(f, "read {}", display_key(key)),
            Self::Write(key) => write!(f, "write {}", display_key(key)),
            Self::ReadOrWrite(key) => write!(f, "read or write {}", display_key(key)),
            Self::List(Keys::All) => f.write_str("scan all keys (required for cuts and for a prefix without a slash)"),
            Self::List(Keys::Between(from, to)) => {
                write!(f, "list the keys from {} up to {}", display_key(from), display_key(to))
            }
            Self::WriteRange(Keys::All) => f.write_str("write all keys"),
            Self::WriteRange(Keys::Between(from, to)) => {
                write!(f, "write the keys from {} up to {}", display_key(from), display_key(to))
            }
            Self::Node => f.write_str("send a request that is reserved for nodes"),
            Self::Status => f.write_str("see the status"),
            Self::Metrics => f.write_str("see the metrics"),
            Self::Backup => f.write_str("take backups (requires a role with `backup = true`)"),
            Self::Restore => f.write_str("restore backups (requires a role with `restore = true`)"),
            Self::Sessions => f.write_str("see the sessions of others (requires a role with `sessions = true`)"),
            Self::AdminOperation(operation) => write!(f, "run the admin operation {}", operation.name()),
        }
    }
}
