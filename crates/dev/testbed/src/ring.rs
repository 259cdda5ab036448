//! The admin server's view of the ring, and checks of whether a node can be killed safely.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Number of distinct 8-byte position prefixes.
pub const RING_SIZE: u128 = 1 << 64;

/// A set of node IDs, in the admin API's format.
pub type Nodes = BTreeSet<String>;

/// A parsed response of `/v1/ring`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Ring {
    /// The groups, in ring order.
    pub groups: Vec<Group>,
    /// The kinds of reported problems.
    pub problems: Vec<String>,
}

/// A group as listed by `/v1/ring`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Group {
    /// The group's ID.
    pub id: String,
    /// Start of the key range, in hexadecimal.
    pub start: String,
    /// End of the key range. Equals `start` if the group owns the whole ring.
    pub end: String,
    /// Start and end of the key range, each as the first 8 bytes of its ring position. If the range wraps around, 2^64
    /// is added to the end.
    pub span: (u128, u128),
    /// Version of the key range.
    pub range_version: u64,
    /// The leader's node ID. Empty if the group has no leader.
    pub leader: String,
    /// Node IDs of the voters and the learners.
    pub members: Vec<String>,
    /// Node IDs of the voters.
    pub voters: Vec<String>,
    /// Node IDs of the learners.
    pub learners: Vec<String>,
    /// True if the group has a pending operation, such as an unfinished merge.
    pub pending: bool,
}

impl Ring {
    /// Parses the response of `/v1/ring`.
    pub fn parse(document: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let group = |group: &Value| {
            let members = list(&group["members"]);
            let (learners, voters) = members.iter().partition::<Vec<_>, _>(|member| member["role"] == "learner");
            let ids = |members: Vec<&Value>| members.into_iter().map(|member| text(&member["node"])).collect();
            let (start, end) = (text(&group["range"]["start"]), text(&group["range"]["end"]));
            Group {
                id: text(&group["id"]),
                span: span(&start, &end),
                start,
                end,
                range_version: group["epoch"]["range"].as_u64().unwrap_or(0),
                leader: text(&group["leader"]),
                members: ids(members.iter().collect()),
                voters: ids(voters),
                learners: ids(learners),
                pending: !group["pending"].is_null(),
            }
        };
        let problems = list(&document["problems"]).iter().map(|problem| text(&problem["kind"])).collect();
        Self { groups: list(&document["groups"]).iter().map(group).collect(), problems }
    }

    /// Returns true if every position has exactly one owner, so that no group is missing from the view.
    pub fn is_complete(&self) -> bool {
        let holes = ["gap", "overlap", "no_ring", "incomplete"];
        !self.groups.is_empty() && !self.problems.iter().any(|kind| holes.contains(&kind.as_str()))
    }

    /// Returns true if every group keeps a majority of live voters without `node`.
    pub fn survives_loss_of(&self, node: &str, alive: &Nodes) -> bool {
        self.is_complete()
            && self.groups.iter().all(|group| {
                let left = group.voters.iter().filter(|voter| *voter != node && alive.contains(*voter)).count();
                !group.has(node) || left > group.voters.len() / 2
            })
    }

    /// Returns the IDs of the groups without a majority of live voters.
    pub fn without_majority(&self, alive: &Nodes) -> Vec<String> {
        let is_broken = |group: &&Group| {
            let living = group.voters.iter().filter(|voter| alive.contains(*voter)).count();
            living <= group.voters.len() / 2
        };
        self.groups.iter().filter(is_broken).map(|group| group.id.clone()).collect()
    }

    /// Returns a reason why the ring is not stable yet, if any.
    pub fn instability(&self, alive: &Nodes, size: usize) -> Option<String> {
        // The admin server keeps reporting killed nodes as unreachable for a long time.
        if !self.is_complete() || self.problems.iter().any(|kind| kind != "unreachable") {
            return Some(format!("problems: {:?}", self.problems));
        }
        self.groups.iter().find_map(|group| {
            let dead = group.members.iter().find(|member| !alive.contains(*member));
            dead.map(|dead| format!("group {} has the dead member {dead}", group.id))
                .or_else(|| group.pending.then(|| format!("group {} has a pending operation", group.id)))
                .or_else(|| group.leader.is_empty().then(|| format!("group {} has no leader", group.id)))
                .or_else(|| (!group.learners.is_empty()).then(|| format!("group {} has learners", group.id)))
                .or_else(|| {
                    let voters = group.voters.len();
                    (voters != size.min(alive.len())).then(|| format!("group {} has {voters} voters", group.id))
                })
        })
    }

    /// Returns the live nodes that are not members of `group`, starting with the node that hosts the fewest replicas.
    pub fn candidates(&self, group: &Group, alive: &Nodes) -> Vec<String> {
        let mut replicas: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.groups.iter().flat_map(|group| &group.members) {
            *replicas.entry(member).or_default() += 1;
        }
        let mut found: Vec<String> = alive.iter().filter(|node| !group.has(node)).cloned().collect();
        found.sort_by_key(|node| replicas.get(node.as_str()).copied().unwrap_or(0));
        found
    }
}

impl Group {
    /// Returns true if `node` is a member.
    pub fn has(&self, node: &str) -> bool {
        self.members.iter().any(|member| member == node)
    }
}

fn span(start: &str, end: &str) -> (u128, u128) {
    let (start, end) = (number(start), number(end));
    (start, if end > start { end } else { end + RING_SIZE })
}

/// Parses the first eight bytes of a hexadecimal position.
fn number(position: &str) -> u128 {
    let digits = format!("{position:0<16}");
    u128::from_str_radix(&digits[..16], 16).unwrap_or(0)
}

/// Formats `number`, modulo 2^64, as a hexadecimal ring position. Trailing zero bytes are removed, because a range
/// boundary must not end in a zero byte.
pub fn position(number: u128) -> String {
    let digits = format!("{:016x}", number % RING_SIZE);
    let mut digits = digits.as_str();
    while let Some(shorter) = digits.strip_suffix("00") {
        digits = shorter;
    }
    digits.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn group(id: &str, voters: &[&str]) -> Value {
        let members: Vec<Value> = voters.iter().map(|node| json!({ "node": node, "role": "follower" })).collect();
        let range = json!({ "start": "", "end": "" });
        json!({ "id": id, "range": range, "leader": voters[0], "members": members, "pending": null })
    }

    fn ring(groups: Vec<Value>, problems: &[&str]) -> Ring {
        let problems: Vec<Value> = problems.iter().map(|kind| json!({ "kind": kind })).collect();
        Ring::parse(&json!({ "groups": groups, "problems": problems }))
    }

    fn nodes(ids: &[&str]) -> Nodes {
        ids.iter().map(|id| (*id).to_owned()).collect()
    }

    #[test]
    fn kill_is_unsafe_if_a_group_would_lose_its_majority() {
        let ring = ring(vec![group("1", &["a", "b", "c"]), group("2", &["c", "d", "e"])], &["unreachable"]);
        let all = nodes(&["a", "b", "c", "d", "e", "f"]);
        assert!(all.iter().all(|node| ring.survives_loss_of(node, &all)));
        let without_a = nodes(&["b", "c", "d", "e", "f"]);
        for (node, survives) in [("b", false), ("c", false), ("d", true), ("e", true), ("f", true)] {
            assert_eq!(ring.survives_loss_of(node, &without_a), survives, "{node}");
        }
        assert_eq!(ring.instability(&all, 3), None);
        assert!(ring.instability(&all, 5).is_some_and(|what| what.contains("3 voters")));
        assert!(ring.instability(&without_a, 3).is_some_and(|what| what.contains("dead member a")));
        assert_eq!(ring.candidates(&ring.groups[0], &all), ["f", "d", "e"]);
        assert_eq!(ring.without_majority(&without_a), [""; 0]);
        assert_eq!(ring.without_majority(&nodes(&["b", "d", "e", "f"])), ["1"]);
    }

    #[test]
    fn kill_is_unsafe_with_an_incomplete_view() {
        let all = nodes(&["a", "b", "c"]);
        assert!(!ring(vec![group("1", &["a", "b", "c"])], &["incomplete"]).survives_loss_of("a", &all));
        assert!(!Ring::default().survives_loss_of("a", &all));
        assert!(ring(vec![group("1", &["a", "b", "c"])], &["lagging"]).survives_loss_of("a", &all));
    }

    #[test]
    fn learners_do_not_count_towards_a_majority() {
        let mut document = group("1", &["a", "b", "c"]);
        document["members"][2]["role"] = json!("learner");
        let ring = ring(vec![document], &[]);
        assert_eq!(ring.groups[0].voters, ["a", "b"]);
        assert_eq!((ring.groups[0].leader.as_str(), ring.groups[0].members.len()), ("a", 3));
        assert!(!ring.survives_loss_of("a", &nodes(&["a", "b", "c"])), "the learner does not count");
        assert!(!ring.survives_loss_of("c", &nodes(&["a", "c"])), "one of two voters is not a majority");
        assert!(ring.survives_loss_of("c", &nodes(&["a", "b", "c"])));
    }

    #[test]
    fn positions_round_trip() {
        for (text, value) in [("80", 1_u128 << 63), ("", 0), ("0123456789abcdef", 0x0123_4567_89ab_cdef)] {
            assert_eq!(number(text), value);
            assert_eq!(position(value), text);
        }
        assert_eq!(number("0123456789abcdef6162"), 0x0123_4567_89ab_cdef);
        assert_eq!(span("c0", ""), (3 << 62, RING_SIZE));
        assert_eq!(span("c0", "40"), (3 << 62, RING_SIZE + (1 << 62)));
        assert_eq!(span("", ""), (0, RING_SIZE));
        assert_eq!(position(RING_SIZE + (1 << 62)), "40");
    }
}
