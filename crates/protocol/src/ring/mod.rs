//! The ring: key positions, key ranges, and routing to the group that owns a position.

pub mod key_range;
pub mod position;
pub mod routing;

pub use key_range::KeyRange;
pub use position::{HASH_BYTES, Key, KeyError, MAX_KEY_BYTES, MAX_POSITION_BYTES, Position};
