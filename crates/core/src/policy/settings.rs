//! The operator's settings for the policies.

use std::time::Duration;

/// Switches that enable individual policies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Switches {
    /// Add, replace and remove members, drain nodes, and merge groups that have too few members.
    pub resilience: bool,
    /// Move members to distinct zones and hosts.
    pub zones: bool,
    /// Split hot and large groups.
    pub split: bool,
    /// Merge cold groups.
    pub merge: bool,
    /// Move range boundaries to shift load from busy groups to idle neighbours.
    pub repartition: bool,
    /// Move replicas to nodes that have less load, less data or fewer replicas.
    pub migrate: bool,
    /// Spread leaders over the nodes.
    pub leaders: bool,
    /// Share a busy group's load among its voters in two ways: split the group so that each voter can lead one of the
    /// resulting groups, and let followers serve reads.
    pub share: bool,
    /// Move leadership to members with short round trips.
    pub latency: bool,
    /// Place replicas so that a majority of each group is close together.
    pub proximity: bool,
}

impl Switches {
    /// All policies enabled.
    pub const ON: Self = Self {
        resilience: true,
        zones: true,
        split: true,
        merge: true,
        repartition: true,
        migrate: true,
        leaders: true,
        share: true,
        latency: true,
        proximity: true,
    };
    /// All policies disabled, so that only operators start admin operations.
    pub const OFF: Self = Self {
        resilience: false,
        zones: false,
        split: false,
        merge: false,
        repartition: false,
        migrate: false,
        leaders: false,
        share: false,
        latency: false,
        proximity: false,
    };
}

/// The policy settings. They may differ between nodes, so the policies act on [`Settings::agreed`].
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    /// The enabled policies.
    pub switches: Switches,
    /// The [`canonical`](super::canonical) name of the zone that is preferred for leaders, or an empty string.
    pub leader_zone: String,
    /// The desired number of voters in a group.
    pub target_size: usize,
    /// The number of voters below which no policy shrinks a group.
    pub min_size: usize,
    /// The maximum number of voters. With one group per node, a group of this size splits to admit idle nodes.
    pub max_size: usize,
    /// The maximum number of replicas on a node. The value 1 gives the layout of the Scatter paper: idle nodes join
    /// groups beyond the target size, and groups of the maximum size split.
    pub max_replicas_per_node: u32,
    /// How long a member must be dead before it is replaced. Set this above the time that a node needs to restart, or
    /// every restart causes its replicas to be copied to other nodes.
    pub replace_dead_after: Duration,
    /// How long a voter must have been due for replacement before it is removed without one. A smaller group tolerates
    /// fewer failures once the voter is back, so this wait must outlast any restart.
    pub shrink_after: Duration,
    /// True if lost and stopping voters become learners as soon as that raises the fault tolerance.
    pub demotes: bool,
    /// The median node lifetime to assume. A node replaces it with its estimate once it has one. It is used only
    /// in the explanations shown to operators, and affects no decision.
    pub median_lifetime: Duration,
    /// The disk space that must stay free after placing a replica, in bytes.
    pub reserved_disk_bytes: u64,
    /// The maximum number of new replicas that a node receives at once. Optional moves may use only half of it.
    pub max_incoming_per_node: u32,
    /// The number of candidate nodes sampled for each new replica.
    pub candidates: usize,
    /// The size in bytes above which a group is split.
    pub split_bytes: u64,
    /// The request rate above which a group is split, if another node can take a half.
    pub split_operations_per_second: u64,
    /// The combined size below which two neighbours may merge. At most half of `split_bytes`.
    pub merge_bytes: u64,
    /// The combined request rate below which two neighbours may merge. At most half of `split_operations_per_second`.
    pub merge_operations_per_second: u64,
    /// The minimum load difference between two nodes for moving load, in thousandths.
    pub load_gap_permille: u32,
    /// How long a condition must hold before a policy acts on it.
    pub damping: Duration,
    /// How long the reason for a merge must persist before the merge starts. The reason is either that two neighbours
    /// together are below the merge thresholds, or that a group's successor has too few members.
    pub merge_damping: Duration,
    /// The pause after an operation on a group. Repairs ignore it.
    pub cool_down: Duration,
    /// The initial backoff after a failed operation. It doubles with each failure.
    pub retry: Duration,
    /// The maximum backoff after failed operations.
    pub retry_limit: Duration,
    /// The number of operations that a node may start per [`Settings::budget_window`]. Half is reserved for repairs.
    pub operations_per_node: usize,
    /// The sliding window for [`Settings::operations_per_node`].
    pub budget_window: Duration,
    /// The minimum absolute reduction in round-trip time for moving a leader.
    pub latency_gain: Duration,
    /// The minimum relative reduction in round-trip time for moving a leader or a replica, in thousandths.
    pub latency_gain_permille: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            switches: Switches { proximity: false, ..Switches::ON },
            leader_zone: String::new(),
            target_size: 3,
            min_size: 3,
            max_size: 7,
            max_replicas_per_node: 10_000,
            replace_dead_after: Duration::from_secs(300),
            shrink_after: Duration::from_secs(900),
            demotes: false,
            median_lifetime: Duration::from_secs(30 * 24 * 3600),
            reserved_disk_bytes: 1 << 30,
            max_incoming_per_node: 2,
            candidates: 16,
            split_bytes: 4 << 30,
            split_operations_per_second: 20_000,
            merge_bytes: 256 << 20,
            merge_operations_per_second: 200,
            load_gap_permille: 250,
            damping: Duration::from_secs(30),
            merge_damping: Duration::from_secs(600),
            cool_down: Duration::from_secs(60),
            retry: Duration::from_secs(5),
            retry_limit: Duration::from_secs(300),
            operations_per_node: 8,
            budget_window: Duration::from_secs(10),
            latency_gain: Duration::from_millis(1),
            latency_gain_permille: 250,
        }
    }
}

/// The reason why policy settings are invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SettingsError {
    /// The minimum, target and maximum group sizes are out of order or out of range.
    #[error("a group's sizes must be 1 <= minimum <= target <= maximum <= {}", crate::group::state::MAX_MEMBERS)]
    Sizes,
    /// The merge thresholds are so high that a merged group could split again.
    #[error("the merge thresholds must be at most half of the split thresholds")]
    Thresholds,
    /// A limit that must be positive is zero.
    #[error("{0} must be at least 1")]
    Zero(&'static str),
}

impl Settings {
    /// Validates the settings.
    pub fn check(&self) -> Result<(), SettingsError> {
        let sizes = [1, self.min_size, self.target_size, self.max_size, crate::group::state::MAX_MEMBERS];
        if !sizes.is_sorted() {
            return Err(SettingsError::Sizes);
        }
        if self.merge_bytes > self.split_bytes / 2
            || self.merge_operations_per_second > self.split_operations_per_second / 2
        {
            return Err(SettingsError::Thresholds);
        }
        let limits = [
            ("the number of operations per node", self.operations_per_node as u64),
            ("the number of new replicas per node", u64::from(self.max_incoming_per_node)),
            ("the number of replicas per node", u64::from(self.max_replicas_per_node)),
            ("the number of candidates", self.candidates as u64),
            ("the size at which groups split", self.split_bytes),
            ("the rate at which groups split", self.split_operations_per_second),
        ];
        limits.into_iter().find(|(_, limit)| *limit == 0).map_or(Ok(()), |(name, _)| Err(SettingsError::Zero(name)))
    }

    /// Returns the number of members at which a group splits if each node hosts one group. These members are enough to
    /// form two groups of the minimum size.
    #[must_use]
    pub fn full_size(&self) -> usize {
        self.max_size.max(2 * self.min_size).min(crate::group::state::MAX_MEMBERS)
    }

    /// Returns the size to which the policies may shrink a healthy group.
    #[must_use]
    pub fn intended_size(&self) -> usize {
        if self.one_group_per_node() { self.min_size } else { self.target_size }
    }

    /// Returns true if each node hosts only one group, as in the Scatter paper.
    #[must_use]
    pub fn one_group_per_node(&self) -> bool {
        self.max_replicas_per_node == 1
    }
}
