//! The tests that run `scatter-bench` as a process.

mod floor;
mod publication;
mod recorder;
mod threads;
