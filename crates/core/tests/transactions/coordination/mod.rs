//! Tests of watches and sessions.

mod chains;
mod encodings;
mod ranges;
mod reader;
mod sessions;
mod watches;
