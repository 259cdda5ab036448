//! Tests of watches and sessions.

mod encodings;
mod ranges;
mod reader;
mod sessions;
mod watches;
