//! Authentication, authorization, per-user limits and the audit log. See `docs/reference/auth.md` for the auth file.
//!
//! ```text
//! token or certificate ──► authenticate ──► authorize ──► backend
//!                               │               │
//!                          auth file,      permissions that
//!                          issuer keys     the request needs
//! ```
//!
//! [`ConnectionAuth::caller`] resolves credentials to a [`Caller`]. [`Caller::authorize`] checks a request and wraps it
//! in [`Authorized`], the only form that backends accept.
//!
//! All checks are local: a request never waits for another service. With [`Mode::Off`], requests follow the same code
//! path and every client has all permissions.

mod audit;
mod auth;
mod caller;
mod counters;
mod escape;
mod file;
mod issuer;
mod jwk;
mod jws;
mod jwt;
mod limits;
mod ownership;
mod permission;
mod policy;
mod prefixes;
mod rejection;
mod role;
mod settings;
mod size;
pub mod starter;
mod team;
mod template;
mod time;
pub mod token;
mod user;

pub use audit::{Audit, AuditLosses};
pub use auth::{Auth, ConnectionAuth, Credentials};
pub use caller::{Authorized, Caller};
pub use escape::{escape_controls, is_control};
pub use limits::{BandwidthMeter, RequestPermit};
pub use permission::{AdminOperation, Keys, Permission, RequiresPermissions};
pub use policy::Policy;
pub use prefixes::{PrefixRule, Prefixes, Quota};
pub use rejection::{Rejection, RejectionKind};
pub use settings::{AuthSettings, Mode};
pub use size::parse_size;
pub use team::Team;
pub use template::Template;
pub use user::{ANYONE, session_owner};
