//! The crate's integration tests, in one program.

mod links;
mod server;
mod settings_reference;
