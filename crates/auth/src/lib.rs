//! Authentication, authorization, per-user limits and the audit log. See `docs/reference/auth.md` for the auth file.
//!
//! ```text
//! token or certificate ──► authenticate ──► authorize ──► backend
//!                               │               │
//!                          auth file,      permissions that
//!                          issuer keys     the request needs
//! ```
//!
//! [`ConnectionAuth::caller`] resolves credentials to a [`Caller`]. [`Caller::allow`] checks a request and wraps it in
//! [`Allowed`], the only form that backends accept.
//!
//! All checks are local: a request never waits for another service. With [`Mode::Off`], requests follow the same code
//! path and every client has all permissions.

mod audit;
mod auth;
mod caller;
mod escape;
mod file;
mod issuer;
mod jwk;
mod jws;
mod jwt;
mod limits;
mod need;
mod policy;
mod refusal;
mod role;
mod settings;
pub mod starter;
pub mod token;

pub use audit::Audit;
pub use auth::{Auth, ConnectionAuth, Credentials};
pub use caller::{Allowed, Caller};
pub use escape::escape_controls;
pub use limits::{BandwidthMeter, RequestPermit};
pub use need::{Keys, Need, Needs, Order};
pub use policy::Policy;
pub use refusal::{Rejection, RejectionKind};
pub use settings::{AuthSettings, Mode};

/// Returns the current Unix time in seconds.
fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Formats a Unix time in seconds as RFC 3339.
fn moment(seconds: u64) -> String {
    /// The latest time that RFC 3339 can represent: the end of the year 9999.
    const LAST: u64 = 253_402_300_799;
    let moment = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.min(LAST));
    humantime::format_rfc3339_seconds(moment).to_string()
}
