//! The definitions of a node's `/v1/status` ([`Status`]), of the admin server's `/v1/health` ([`Health`]) and its other
//! responses ([`admin`]), and of some responses of the HTTP API ([`api`]).
//!
//! The servers write these types, and the admin server and `scatterctl` read them. [`schema`] derives the OpenAPI
//! schemas, so the comment of a field is also its description for users.
//!
//! A reader may run an earlier or a later release than the writer. Therefore:
//!
//! - A field that release 0.5.0 always sends is required, so that its absence cannot count as zero or as health.
//!   `deserialize_with = "Option::deserialize"` requires a field that may be null.
//! - A field that a later release has added needs a default, which must not claim health.
//! - A malformed object that only adds detail reads as not reported (`or_unknown`). A malformed report of a fault makes
//!   the document unreadable, so that it cannot count as health.
//! - Kinds, roles and reasons are strings, because a later release may add values.
//! - An object that a reader passes on keeps the fields of later releases in [`Unknown`].
//! - A released field keeps its name and type. It also stays null, or stays absent, when it has no value.

pub mod admin;
pub mod api;
mod check;
mod findings;
mod health;
mod load;
mod node;
mod policy;
mod replica;
mod schema;

pub use check::Check;
pub use findings::{BrokenLink, Campaigns, DiskFinding, Leaderless, Lifetimes, SecurityProblem, Stall};
pub use health::{AuditLoss, AuthFile, Clock, Health, NodeHealth, Waiting};
pub use load::{Balancing, Blocked, ContendedKey, CopyProgress, Degraded, Hot, HotName, HotSpot, Load, ReplicaLoad};
pub use node::{Cluster, Disk, LastBackup, Node, RestorePoint, Status};
pub use policy::{ActionDetail, Decision};
pub use replica::{Configuration, Link, Links, Member, Pending, Range, Recovery, Replica};
pub use schema::schema;

use serde::de::{Deserialize as _, DeserializeOwned, Deserializer};
use serde_json::Value;
use std::collections::BTreeMap;

/// The fields of an object that this release does not know.
pub type Unknown = BTreeMap<String, Value>;

/// The values of settings, by keys such as `policy.min_size`.
pub type Settings = BTreeMap<String, Value>;

/// The maximum length of the lists `elections`, `leaderless` and `broken_forwarding`.
pub const MAX_LISTED: u32 = 32;

/// The maximum number of hot partitions, of hot keys, and of contended keys, for one group.
pub const MAX_HOT: u32 = 5;

/// Deserializes a malformed detail as not reported, so that the rest of the document stays usable.
fn or_unknown<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(field: D) -> Result<T, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(field)?).unwrap_or_default())
}
