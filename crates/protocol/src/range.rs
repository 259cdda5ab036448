//! Snapshots of ranges.
