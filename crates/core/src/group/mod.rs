//! A group's replicated state machine, which owns one key range of the ring.

mod apply;
pub mod count;
mod expiry;
mod idempotency;
pub mod kv;
mod lanes;
mod layout;
pub mod machine;
mod middle;
mod page;
pub mod read_gate;
mod release;
mod reshape;
pub mod snapshot;

pub mod state;
pub mod tablets;

pub use count::{Correction, Counting};
pub use kv::{read, read_served};
pub(crate) use lanes::newest_lanes;
pub use machine::{Applied, Limits, Machine};
pub(crate) use machine::{forget_merged, merged_replicas, was_merged};
pub use middle::middle;
pub use page::read_page;
pub use release::{StoreSpan, unused_spans};
pub use reshape::Beside;
pub use snapshot::{
    Chunk, Holding, SnapshotError, SnapshotHeader, SnapshotId, SnapshotSink, SnapshotSource, highest_tablet,
};
pub use state::{Configuration, Descriptor, Expiry, GroupState, Link, Links, MAX_MEMBERS, Member, Role};
pub use tablets::{Piece, TabletMap};
