//! Tests of the transaction, cut, watch and session protocols on real state machines, without consensus or a network.

mod anchors;
mod checks;
mod commands;
mod contention;
mod coordination;
mod coordinator;
mod cuts;
mod encodings;
mod expiry;
mod fixtures;
mod idempotency;
mod lock_queues;
mod pages;
mod records;
mod resolver;
mod ring;
mod sizes;
mod spans;
mod specification;
mod usage;
