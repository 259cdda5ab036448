//! Tests of watches and sessions.

mod encodings;
mod reader;
mod sessions;
mod watches;
