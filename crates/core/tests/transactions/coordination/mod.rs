//! Tests of watches and sessions.

mod chains;
mod encodings;
mod ranges;
mod reader;
pub(super) mod sessions;
mod watches;
