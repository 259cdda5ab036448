//! The reads behind usage reports and soft quotas. Any voter of a group can serve them, and none is replicated.

mod partitions;
mod prefix;
mod record;

pub use partitions::{GROWTH_PERIOD, GroupPartitions, MAX_LISTED, MAX_NAME_BYTES, PartitionQuery, PartitionUsage, top};
pub use prefix::{Estimate, GroupUsage, InvalidPrefix, MAX_SLASHES, Prefix, Purpose, Totals, UsageQuery, sum};
pub use record::RecordQuery;
