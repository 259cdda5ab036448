//! A group's replicated state machine, which owns one key range of the ring.

mod apply;
mod batch_values;
pub mod count;
mod expiry;
mod idempotency;
pub mod kv;
mod lanes;
mod layout;
mod limits;
mod page;
pub mod read_gate;
mod records;
mod release;
mod reshape;
pub mod snapshot;
mod split_point;
pub mod state;
pub mod state_machine;
mod tablet_ids;
pub mod tablets;
pub mod txn;

pub use count::{Correction, Recount};
pub(crate) use expiry::EXPIRY_GRACE_MICROS;
pub use kv::{read, read_served};
pub(crate) use lanes::newest_lanes;
pub use limits::{BufferLimits, Limits};
pub use page::read_page;
pub(crate) use records::{delete_merge_marker, has_merge_marker, merged_replicas};
pub use release::{StoreSpan, unused_spans};
pub use reshape::Colocated;
pub use snapshot::{Chunk, SnapshotError, SnapshotHeader, SnapshotId, SnapshotSink, SnapshotSource};
pub use split_point::find_split_point;
pub use state::{Configuration, Descriptor, Expiry, GroupState, Link, Links, MAX_MEMBERS, Member, Role};
pub use state_machine::{ApplyResult, StateMachine};
pub use tablet_ids::highest_tablet;
pub use tablets::{Piece, TabletMap};
