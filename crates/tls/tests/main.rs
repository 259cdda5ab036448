//! The crate's integration tests, in one program.

mod connections;
mod openssl;
