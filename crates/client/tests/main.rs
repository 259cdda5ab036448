//! The crate's integration tests, in one program.

mod against_fakes;
mod coordination;
mod fake;
mod manual;
mod member_reads;
mod usage;
