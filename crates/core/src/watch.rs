//! Watches: the items of [`scatter_protocol::watch`], and each replica's feed of recent changes.

mod feed;
pub(crate) mod ttl;

pub(crate) use feed::{Feed, Fill, Record};
pub use scatter_protocol::watch::*;
