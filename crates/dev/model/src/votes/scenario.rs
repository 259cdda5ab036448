//! The budgets within which the model of the vote ledger is explored.

/// A cluster, and a budget of elections and faults.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name in reports.
    pub name: &'static str,
    pub(super) voters: usize,
    pub(super) bystanders: usize,
    /// The choices of the first leader, if any, which needs no election.
    pub(super) leaders: &'static [usize],
    /// The choices of the candidate in each election.
    pub(super) candidates: &'static [&'static [usize]],
    /// The number of voters that have records, and may be rolled back.
    pub(super) disks: usize,
    pub(super) rollbacks: u8,
    /// Whether the second rollback of a node undoes its first, instead of restoring the same snapshot.
    pub(super) swaps: bool,
    pub(super) other_votes: u8,
    /// The choices of the node that crashes, if any.
    pub(super) crashes: &'static [usize],
    /// Whether messages can be delayed, one at a time.
    pub(super) delays: bool,
    pub(super) gossips: bool,
    /// The nodes that can receive gossip and consequences.
    pub(super) audience: &'static [usize],
}

const ANY: &[usize] = &[0, 1, 2];

const LOST_VOTE: Scenario = Scenario {
    name: "lost-vote",
    voters: 3,
    bystanders: 0,
    leaders: &[0, 1],
    candidates: &[ANY],
    disks: 1,
    rollbacks: 1,
    swaps: false,
    other_votes: 0,
    crashes: &[],
    delays: false,
    gossips: false,
    audience: &[0, 1, 2, 3],
};
pub(super) const ONE_PAIR: Scenario = Scenario { leaders: &[1], candidates: &[&[2]], ..LOST_VOTE };
const LOST_LEADER: Scenario = Scenario { leaders: &[0], ..ONE_PAIR };
pub(super) const INTACT: Scenario =
    Scenario { name: "votes-intact", rollbacks: 0, crashes: &[0], gossips: true, ..LOST_LEADER };
pub(super) const CRASH: Scenario = Scenario { name: "votes-crash", crashes: &[1], ..ONE_PAIR };
pub(super) const SLOW_SYNC: Scenario =
    Scenario { name: "votes-slow-sync", candidates: &[&[0]], crashes: &[0], ..ONE_PAIR };
pub(super) const RIVALS: Scenario =
    Scenario { name: "votes-rivals", leaders: &[], candidates: &[&[2], &[1]], ..LOST_VOTE };
pub(super) const TWICE: Scenario = Scenario { name: "rollback-repeated", rollbacks: 2, bystanders: 1, ..LOST_LEADER };
pub(super) const UNDONE: Scenario =
    Scenario { name: "rollback-undone", rollbacks: 2, swaps: true, other_votes: 1, ..LOST_LEADER };

/// The scenarios that the crate's tests explore.
pub const SMALL: &[Scenario] = &[INTACT, LOST_VOTE, CRASH, RIVALS];

/// The scenarios that need an optimised build.
pub const LARGE: &[Scenario] = &[
    SLOW_SYNC,
    TWICE,
    UNDONE,
    Scenario { name: "votes-bystander", bystanders: 1, gossips: true, ..LOST_VOTE },
    Scenario { name: "votes-delayed", delays: true, audience: &[2], ..ONE_PAIR },
    Scenario { name: "votes-crashes", crashes: ANY, ..LOST_VOTE },
    Scenario { name: "votes-two-elections", candidates: &[ANY, ANY], leaders: &[], ..LOST_VOTE },
    Scenario { name: "votes-two-disks", disks: 2, rollbacks: 2, audience: &[2], ..ONE_PAIR },
    Scenario { name: "votes-five-voters", voters: 5, audience: &[2], ..ONE_PAIR },
];
