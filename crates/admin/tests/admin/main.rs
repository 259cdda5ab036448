//! Tests of the admin server's HTTP API against fake nodes.

#[path = "../../../client/tests/fake/mod.rs"]
mod fake;

mod documents;
mod errors;
mod events;
mod harness;
mod membership;
mod nodes;
mod reshape;
mod status;
