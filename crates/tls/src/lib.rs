//! TLS for the peer and HTTP ports. See `docs/how-to/secure.md` for setup.
//!
//! [`Tls`] holds the last valid set of the PEM files named in [`TlsSettings`]. It turns sockets into plaintext or
//! encrypted [`Stream`]s, depending on the port's [`Mode`], and identifies the remote [`Peer`]. [`Tls::reload`] loads
//! changed files and closes connections that are no longer trusted. [`issue`] creates certificates, and [`client`]
//! configures HTTPS clients.

mod certificate;
pub mod client;
mod crypto;
mod explain;
mod files;
mod handshakes;
pub mod issue;
mod material;
mod peer;
mod registry;
mod replace;
mod revocation;
mod settings;
mod stream;
mod tls;
mod warning;

pub use certificate::{Summary, Validity};
pub use files::{FileError, is_world_readable};
pub use peer::{Peer, Program};
pub use replace::follow_links;
pub use settings::{Mode, Port, TlsSettings};
pub use stream::{Detached, Stream};
pub use tls::Tls;
