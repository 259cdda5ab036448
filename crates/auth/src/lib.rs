//! Callers and their rights. `docs/how-to/secure.md` is the manual.
//!
//! ```text
//!   header, certificate ──► Visit::caller ───► Caller ──► Caller::allow(request) ──► Allowed<request> ──► backend
//!                               │                              │
//!                          the auth file,                 Needs: the request itself
//!                          issuers' keys                  says which rights it takes
//! ```
//!
//! Nothing central is asked while a request waits. With [`Mode::Off`] requests take the same way, and every caller has the role *everything*.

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
pub use auth::{Auth, Credentials, Visit};
pub use caller::{Allowed, Caller};
pub use escape::escape_controls;
pub use limits::{Meter, Turn};
pub use need::{Keys, Need, Needs, Order};
pub use policy::Policy;
pub use refusal::{Refusal, RefusalKind};
pub use settings::{AuthSettings, Mode};

/// Seconds since 1970.
fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Such seconds as a date and time.
fn moment(seconds: u64) -> String {
    /// The last second that the format has room for.
    const LAST: u64 = 253_402_300_799;
    let moment = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.min(LAST));
    humantime::format_rfc3339_seconds(moment).to_string()
}
