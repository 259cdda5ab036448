//! An exhaustive model checker for Scatter's merge and repartition protocol. [`txn`] is a separate model of
//! transactions and cuts, [`locking`] is one of range conditions and moved anchors, [`marks`] is one of history marks,
//! and [`votes`] is one of the vote ledger.
//!
//! The simulator runs the real code through many random executions. This crate explores *every* execution of a much
//! smaller abstraction, so it checks the protocol and not the implementation. The model has two groups on three or four
//! nodes. Paxos is abstracted away: a majority that holds all earlier entries decides an entry in one atomic step.
//!
//! A range transfer is a two-phase commit. The *target* group coordinates the transfer and gains positions. The
//! *source* group votes and seals those positions. After the commit, each target replica *imports* the data from the
//! source replica on the same node.
//!
//! | type | purpose |
//! | --- | --- |
//! | `Scenario` | the initial cluster, and a budget of operations and faults |
//! | `State` | both groups' logs and every node's replicas |
//! | `Ledger` | the state machines, commits and expected data derived from the logs |
//! | `Action` | a transition: a decided proposal, a replica step or a fault |
//! | `Violation` | an invariant violation |
//! | `Witness` | a situation that a scenario must reach |
//! | `Mistake` | a planted protocol bug |
//!
//! - **Messages** are not part of the state. A message about a decided entry may arrive at any time, repeatedly or
//!   never, so the receiver reads the sender's log instead. Only replies that depend on a replica's applied slot are
//!   read from that replica.
//! - **A replica** consists of a durable log, a store, and the flushed copy of the store that survives a crash.
//! - **Nodes are symmetric**, so states that differ only in node names are explored once.
//!
//! `docs/internals/model.md` explains what the model omits and why.

pub mod action;
pub mod bug_cases;
pub mod canonical;
pub mod check;
pub mod invariants;
pub mod ledger;
pub mod locking;
pub mod marks;
pub mod mistake;
pub mod proposals;
pub mod recovery;
pub mod replicas;
pub mod scenario;
pub mod sets;
pub mod state;
mod trace;
pub mod txn;
pub mod votes;
pub mod witness;
