//! Consul's key-value, session and transaction routes, on a second port of a gateway or node.
//!
//! The adapter keeps no state. `layout` maps Consul's data to native keys. Every write is a list of operations, which
//! `plan` interprets and `commit` applies. See `docs/internals/consul.md`.

mod agent;
mod blocking;
mod commit;
mod input;
mod layout;
mod listing;
mod memory;
mod paths;
mod plan;
mod reads;
mod reply;
mod routes;
mod sessions;
mod settings;
mod writes;

pub use routes::Consul;
pub use settings::ConsulSettings;
