//! Multi-Paxos within one group. Ballot, slot and decided correspond to Raft's term, index and committed.

pub(crate) mod acceptor;
pub(crate) mod catch_up;
pub(crate) mod counting;
pub(crate) mod disk_space;
pub(crate) mod divergence;
pub(crate) mod election;
pub(crate) mod freshness;
pub(crate) mod leader;
pub(crate) mod leader_transfer;
pub(crate) mod lease;
pub mod log;
pub(crate) mod member_reads;
pub(crate) mod membership;
pub(crate) mod progress;
pub mod quorum;
pub(crate) mod rebuild;
pub(crate) mod retirement;
pub(crate) mod round;
