//! Multi-Paxos in one group, by role.

pub(crate) mod acceptor;
pub(crate) mod catch_up;
pub(crate) mod counting;
pub(crate) mod election;
pub(crate) mod freshness;
pub(crate) mod hand_over;
pub(crate) mod leader;
pub(crate) mod lease;
pub mod log;
pub(crate) mod member_reads;
pub(crate) mod membership;
mod present_set;
pub(crate) mod progress;
pub(crate) mod retirement;
pub(crate) mod room;
pub(crate) mod round;
