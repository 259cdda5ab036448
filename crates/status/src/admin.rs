//! The responses of the admin server, other than [`Health`](crate::Health).

#![allow(missing_docs, reason = "the fields are documented as part of the admin API")]

mod history;
mod plans;
mod ring;
mod teams;
mod traffic;

pub use history::{DecisionDetail, History, HistoryEntry};
pub use plans::{
    CheckProgress, CheckStart, LeaderTransfer, MemberChange, Merge, NewerOwner, NodeChange, NodePlan, Plan,
    Repartition, Replacement, Reshaping, Split, UnsafeRecovery,
};
pub use ring::{Epoch, Group, GroupDetail, Lookup, Member, Node, Nodes, Operation, Problem, Replica, Ring};
pub use teams::{Partition, Partitions, Team, Teams};
pub use traffic::{Traffic, TrafficSample};
