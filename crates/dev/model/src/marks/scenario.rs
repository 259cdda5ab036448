//! The budgets within which the model of history marks is explored.

/// A budget of elections, writes and rolled-back disks.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name in reports.
    pub name: &'static str,
    /// The maximum numbers of elections before and after the rollback.
    pub(super) elections: [u8; 2],
    /// The maximum numbers of writes before and after the rollback.
    pub(super) writes: [u8; 2],
    /// The number of disks that are rolled back together, each to an earlier state of its own.
    pub(super) disks: usize,
}

pub(super) const INTACT: Scenario = Scenario { name: "marks-intact", elections: [3, 0], writes: [1, 0], disks: 0 };
pub(super) const LOST_WRITE: Scenario = Scenario { name: "lost-write", elections: [0, 2], writes: [1, 1], disks: 1 };
pub(super) const LOST_WRITES: Scenario = Scenario { name: "lost-writes", writes: [2, 0], ..LOST_WRITE };
pub(super) const LOST_LEADERS: Scenario =
    Scenario { name: "lost-leaders", elections: [2, 1], writes: [0, 1], disks: 1 };

/// The scenarios that the crate's tests explore.
pub const SMALL: &[Scenario] = &[
    INTACT,
    LOST_WRITE,
    LOST_WRITES,
    LOST_LEADERS,
    Scenario { name: "lost-majority", elections: [0, 1], writes: [1, 1], disks: 2 },
];

/// The scenarios that need an optimised build.
pub const LARGE: &[Scenario] = &[
    Scenario { name: "stale-writes", elections: [1, 1], writes: [3, 0], disks: 1 },
    Scenario { name: "lost-writes-and-write", elections: [0, 2], writes: [2, 1], disks: 1 },
    Scenario { name: "lost-leader-and-write", elections: [1, 2], writes: [1, 1], disks: 1 },
    Scenario { name: "lost-majority-and-leader", elections: [1, 1], writes: [1, 1], disks: 2 },
];
