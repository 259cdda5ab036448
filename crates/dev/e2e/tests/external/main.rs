//! Tests against other projects' servers, which must be on `PATH`. `make external-test` provides them.

mod migration;
mod s3;
