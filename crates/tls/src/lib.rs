//! TLS for both ports of Scatter's programs. `docs/how-to/secure.md` is the manual.
//!
//! A [`Tls`] holds what the PEM files of [`TlsSettings`] said when they last fitted together. It turns sockets into [`Stream`]s, plain or
//! not as its [`Mode`]s allow, and tells who is at the other end ([`Peer`]). When [`Tls::reload`] takes new files it cuts off whoever they no longer
//! trust. [`issue`] makes certificates, and [`client`] the settings of an HTTPS client.

mod certificate;
pub mod client;
mod explain;
mod files;
mod handshakes;
pub mod issue;
mod material;
mod peer;
mod replace;
mod revocation;
mod settings;
mod standing;
mod stream;
mod tls;
mod warning;

pub use certificate::{Summary, Validity};
pub use files::{FileError, is_open_to_all};
pub use peer::{Peer, Program};
pub use replace::follow_links;
pub use settings::{Mode, Port, TlsSettings};
pub use stream::{Detached, Stream};
pub use tls::Tls;

use rustls::crypto::CryptoProvider;
use std::sync::Arc;

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
