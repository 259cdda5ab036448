//! The history of recent operations and their outcomes, for `GET /v1/operations`.
//!
//! Entries have three sources: admin operations sent through this server, policy decisions reported by nodes, and
//! pending group operations observed while polling. The history is only informational and is kept in memory.

use crate::cluster_view::ClusterView;
use scatter_protocol::types::{GroupId, NodeId};
use scatter_status::Decision;
use scatter_status::admin::{DecisionDetail, HistoryEntry};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{SystemTime, UNIX_EPOCH};

/// The maximum number of history entries for operations that were requested through this server or observed while
/// polling. Policy decisions have their own limit.
pub(crate) const MAX_OPERATIONS: usize = 256;

/// The maximum number of policy decisions. The limit is separate so that busy policies cannot evict admin operations.
const MAX_DECISIONS: usize = 256;

/// The maximum number of nodes that are remembered as polled. The set is cleared at this size.
const MAX_POLLED_NODES: usize = 1 << 14;

/// A policy decision and an observed operation count as the same operation only if their start times differ by less
/// than this many milliseconds.
const MATCH_WINDOW_MS: u64 = 60_000;

/// The group that gave up a range can be expected to report the transfer as pending for up to this many milliseconds
/// after the transfer has finished.
const SOURCE_LAG_MS: u64 = 10_000;

/// One operation in the history.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Entry {
    /// A sequence number that starts at 1 when the server starts.
    pub(crate) id: u64,
    /// `split`, `merge`, `repartition`, `members`, `transfer-leader`, `drain`, `undrain`, `remove`, `recover` or
    /// `nothing`.
    pub(crate) kind: &'static str,
    /// The affected group. For a range transfer, this is the group that gains the range. Empty for operations on a
    /// node.
    pub(crate) group: String,
    /// `ordered` (requested through this server), `decided` (by a node's policy) or `seen` (observed while polling).
    pub(crate) origin: &'static str,
    /// The initiator, if known: `operator` or `policy`.
    pub(crate) by: Option<&'static str>,
    /// `running`, `done`, `refused`, `aborted`, `unknown`, or `waiting` if a policy's action is blocked.
    pub(crate) state: &'static str,
    /// The ID of the merge or repartition, once it has begun. Splits and membership changes have no such ID.
    pub(crate) operation: Option<String>,
    /// The reason why the operation failed. For a policy decision, the text says why the policy made the decision,
    /// followed by the failure reason if there is one.
    pub(crate) reason: Option<String>,
    /// The operation's parameters and the leader's result.
    pub(crate) detail: Value,
    /// The Unix time in milliseconds at which the operation started or was first observed.
    pub(crate) began_ms: u64,
    /// The Unix time in milliseconds at which the server learned that the operation had finished.
    pub(crate) ended_ms: Option<u64>,
    /// The group that reported the operation as pending, and that group's range version at the time. Set only for
    /// operations that were observed while polling.
    pending: Option<(String, u64)>,
    /// True for decisions from the first poll of a node. These decisions may be old, so they generate no events.
    pub(crate) is_old: bool,
}

impl Entry {
    pub(crate) fn describe(&self) -> HistoryEntry {
        HistoryEntry {
            id: self.id,
            kind: self.kind.to_owned(),
            group: self.group.clone(),
            origin: self.origin.to_owned(),
            by: self.by.map(str::to_owned),
            state: self.state.to_owned(),
            operation: self.operation.clone(),
            reason: self.reason.clone(),
            detail: self.detail.clone(),
            began_ms: self.began_ms,
            ended_ms: self.ended_ms,
        }
    }
}

/// Identifies a policy decision by time, node, group and action. A decision whose action is blocked is an exception,
/// because the node reports it repeatedly with new timestamps. Its key has time 0 and holds the decision's reason
/// instead of the action, so that all the reports share one history entry.
type DecisionKey = (u64, NodeId, String, String);

/// The recent operations and policy decisions.
#[derive(Debug, Default)]
pub(crate) struct History {
    entries: VecDeque<Entry>,
    decisions: BTreeMap<DecisionKey, Entry>,
    /// The nodes that have been polled for decisions at least once.
    polled_nodes: BTreeSet<NodeId>,
    count: u64,
}

impl History {
    /// Records the start of an admin operation on a group. Returns the entry's ID.
    pub(crate) fn record_group_operation(&mut self, kind: &'static str, group: GroupId, detail: Value) -> u64 {
        self.push(kind, group.to_string(), ("ordered", Some("operator")), detail)
    }

    /// Records the start of an admin operation on the node named in `detail`. Returns the entry's ID.
    pub(crate) fn record_node_operation(&mut self, kind: &'static str, detail: Value) -> u64 {
        self.push(kind, String::new(), ("ordered", Some("operator")), detail)
    }

    /// Records the outcome of an admin operation.
    pub(crate) fn record_outcome(
        &mut self,
        id: u64,
        state: &'static str,
        reason: Option<String>,
        result: Option<Value>,
    ) {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.id == id) else { return };
        entry.state = state;
        entry.reason = reason;
        entry.ended_ms = Some(now_ms());
        if let (Some(result), Some(detail)) = (result, entry.detail.as_object_mut()) {
            detail.insert("result".to_owned(), result);
        }
    }

    /// Records newly pending group operations, and infers the outcome of observed operations that are no longer
    /// pending.
    pub(crate) fn observe(&mut self, view: &ClusterView) {
        let groups = &view.ring().groups;
        let pending: BTreeMap<&str, _> = groups
            .iter()
            .filter_map(|group| Some((group, group.operation.as_ref()?)))
            .map(|(group, operation)| (operation.id.as_str(), (group, operation)))
            .collect();
        for (id, (group, operation)) in &pending {
            if self.all().any(|entry| entry.operation.as_deref() == Some(id)) {
                continue;
            }
            let target = if operation.gains { group.id.clone() } else { operation.other.clone() };
            // Look for an existing history entry for this range transfer. Include recently finished entries, because
            // the transfer's source group can still report it as pending after the requester has learned the outcome.
            let existing = self.entries.iter_mut().rev().chain(self.decisions.values_mut()).find(|entry| {
                let fresh = entry.ended_ms.is_none_or(|ended| now_ms() < ended + SOURCE_LAG_MS);
                fresh && entry.operation.is_none() && entry.kind == operation.kind && entry.group == target
            });
            if let Some(entry) = existing {
                entry.operation = Some((*id).to_owned());
                continue;
            }
            let kind = if operation.kind == "merge" { "merge" } else { "repartition" };
            let number = self.push(kind, target, ("seen", None), serde_json::json!({ "moving": operation.moving }));
            if let Some(entry) = self.entries.iter_mut().find(|entry| entry.id == number) {
                entry.operation = Some((*id).to_owned());
                entry.pending = Some((group.id.clone(), group.epoch.range));
            }
        }
        for entry in self.entries.iter_mut().filter(|entry| entry.state == "running") {
            let Some((group_id, before)) = &entry.pending else { continue };
            if entry.operation.as_deref().is_some_and(|id| pending.contains_key(id)) {
                continue;
            }
            entry.state = match groups.iter().find(|group| group.id == *group_id) {
                Some(group) if group.epoch.range > *before => "done",
                Some(_) => "aborted",
                None if entry.kind == "merge" => "done",
                None => "unknown",
            };
            entry.ended_ms = Some(now_ms());
        }
    }

    /// Records the policy decisions that a node reported.
    pub(crate) fn record_decisions(&mut self, node: NodeId, decisions: Vec<Decision>) {
        if self.polled_nodes.len() >= MAX_POLLED_NODES {
            self.polled_nodes.clear();
        }
        let is_old = self.polled_nodes.insert(node);
        for decision in decisions {
            self.record_decision(node, decision, is_old);
        }
    }

    fn record_decision(&mut self, node: NodeId, decision: Decision, is_old: bool) {
        let kind = match decision.action.as_str() {
            "change_members" | "demote" => "members",
            "transfer_leader" => "transfer-leader",
            "split" => "split",
            "merge" => "merge",
            "repartition" => "repartition",
            _ => "nothing",
        };
        let (state, failed) = match decision.outcome.as_deref() {
            _ if kind == "nothing" => ("waiting", None),
            None => ("running", None),
            Some("done") => ("done", None),
            Some(why) => ("refused", Some(why)),
        };
        // The history mixes the decisions of all nodes.
        let text = decision.text.replace("this node", &format!("node {node}"));
        let reason = match failed {
            None => text,
            Some(why) => format!("{text}; failed: {why}"),
        };
        let at = if kind == "nothing" { 0 } else { decision.at_ms };
        let what = if kind == "nothing" { decision.reason.clone() } else { decision.action.clone() };
        let key = (at, node, decision.group.clone(), what);
        let ended_ms = (!matches!(state, "running" | "waiting")).then(now_ms);
        if let Some(known) = self.decisions.get_mut(&key) {
            known.ended_ms = known.ended_ms.or(ended_ms);
            (known.state, known.reason) = (state, Some(reason));
            return;
        }
        let is_full = self.decisions.len() >= MAX_DECISIONS;
        let is_older = |oldest: (&DecisionKey, &Entry)| decision.at_ms < oldest.1.began_ms;
        if is_full && self.decisions.iter().min_by_key(|(_, entry)| entry.began_ms).is_some_and(is_older) {
            return;
        }
        // A poll may have observed the operation before the node reported the decision. Merge the two entries.
        let is_match = |entry: &Entry| {
            let near = entry.began_ms.abs_diff(decision.at_ms) < MATCH_WINDOW_MS;
            near && entry.origin == "seen" && entry.kind == kind && entry.group == decision.group
        };
        let seen = self.entries.iter().position(is_match).and_then(|index| self.entries.remove(index));
        self.count += u64::from(seen.is_none());
        let detail = DecisionDetail { node: node.to_string(), reason: decision.reason, action: decision.detail };
        let entry = Entry {
            id: seen.as_ref().map_or(self.count, |seen| seen.id),
            kind,
            group: decision.group,
            origin: "decided",
            by: Some("policy"),
            state,
            operation: seen.and_then(|seen| seen.operation),
            reason: Some(reason),
            detail: serde_json::json!(detail),
            began_ms: decision.at_ms,
            ended_ms,
            pending: None,
            is_old,
        };
        self.decisions.insert(key, entry);
        while self.decisions.len() > MAX_DECISIONS {
            let oldest = self.decisions.iter().min_by_key(|(_, entry)| entry.began_ms).map(|(key, _)| key.clone());
            let Some(oldest) = oldest else { break };
            self.decisions.remove(&oldest);
        }
    }

    /// Returns all entries, unsorted.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().chain(self.decisions.values())
    }

    /// Returns all entries, newest first.
    #[must_use]
    pub(crate) fn entries(&self) -> Vec<&Entry> {
        let mut entries: Vec<_> = self.all().collect();
        entries.sort_by_key(|entry| std::cmp::Reverse((entry.began_ms, entry.id)));
        entries
    }

    fn push(
        &mut self,
        kind: &'static str,
        group: String,
        (origin, by): (&'static str, Option<&'static str>),
        detail: Value,
    ) -> u64 {
        self.count += 1;
        if self.entries.len() == MAX_OPERATIONS {
            self.entries.pop_front();
        }
        self.entries.push_back(Entry {
            id: self.count,
            kind,
            group,
            origin,
            by,
            state: "running",
            operation: None,
            reason: None,
            detail,
            began_ms: now_ms(),
            ended_ms: None,
            pending: None,
            is_old: false,
        });
        self.count
    }
}

pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_recent_operations_newest_first() {
        let mut history = History::default();
        for group in 0..MAX_OPERATIONS as u64 + 10 {
            history.record_group_operation("split", GroupId(group), serde_json::json!({}));
        }
        history.record_outcome(11, "refused", Some("why".to_owned()), None);
        history.record_outcome(12, "done", None, Some(serde_json::json!({ "child": "7" })));
        history.record_outcome(1, "done", None, None);
        let entries = history.entries();
        assert_eq!(entries.len(), MAX_OPERATIONS);
        assert_eq!(entries[0].group, GroupId(MAX_OPERATIONS as u64 + 9).to_string());
        let last = entries[MAX_OPERATIONS - 1];
        assert_eq!((last.id, last.state, last.reason.as_deref()), (11, "refused", Some("why")));
        assert_eq!(entries[MAX_OPERATIONS - 2].detail["result"]["child"], "7");
    }

    fn decision(group: u64, at_ms: u64, action: &str, outcome: Option<&str>) -> Decision {
        let decision = serde_json::json!({
            "group": GroupId(group).to_string(), "at_ms": at_ms, "action": action, "reason": "draining",
            "text": "a member is draining", "outcome": outcome, "detail": { "remove": ["7"] },
        });
        serde_json::from_value(decision).expect("a decision")
    }

    #[test]
    fn a_reason_names_the_node_that_has_decided() {
        let (mut history, text) = (History::default(), "this node is 184 % busy".to_owned());
        history.record_decisions(NodeId(3), vec![Decision { text, ..decision(1, 10, "transfer_leader", None) }]);
        assert_eq!(history.entries()[0].reason.as_deref(), Some("node 0000000000000003 is 184 % busy"));
    }

    #[test]
    fn policy_decisions_are_deduplicated_and_evict_no_admin_operation() {
        let mut history = History::default();
        history.record_group_operation("split", GroupId(1), serde_json::json!({}));
        let node = NodeId(3);
        history.record_decisions(node, vec![decision(1, 10, "change_members", None), decision(1, 11, "nothing", None)]);
        history.record_decisions(
            node,
            vec![decision(1, 10, "change_members", Some("done")), decision(1, 12, "nothing", None)],
        );
        let shown: Vec<_> = history.entries().iter().map(|entry| (entry.kind, entry.by, entry.state)).collect();
        let policy = Some("policy");
        assert_eq!(
            shown,
            [("split", Some("operator"), "running"), ("nothing", policy, "waiting"), ("members", policy, "done")]
        );
        assert_eq!(history.entries()[2].reason.as_deref(), Some("a member is draining"));
        history.record_decisions(node, vec![decision(2, 13, "transfer_leader", Some("timed out"))]);
        let reason = history.entries()[1].reason.clone();
        assert_eq!(reason.as_deref(), Some("a member is draining; failed: timed out"));

        let many: Vec<_> = (0..2 * MAX_DECISIONS as u64).map(|at| decision(at, 20 + at, "split", None)).collect();
        for _ in 0..2 {
            history.record_decisions(node, many.clone());
            assert_eq!(history.entries().len(), MAX_DECISIONS + 1);
            assert!(history.entries().iter().any(|entry| entry.by == Some("operator")));
        }
        let ids: std::collections::BTreeSet<_> = history.entries().iter().map(|entry| entry.id).collect();
        assert_eq!(ids.len(), MAX_DECISIONS + 1);
    }

    #[test]
    fn observed_operation_is_merged_with_its_decision() {
        let mut history = History::default();
        let seen = history.push("merge", GroupId(1).to_string(), ("seen", None), serde_json::json!({}));
        history.record_decisions(NodeId(3), vec![decision(1, now_ms(), "merge", None)]);
        let entries = history.entries();
        assert_eq!((entries.len(), entries[0].id, entries[0].by), (1, seen, Some("policy")));
    }

    #[test]
    fn polled_nodes_are_bounded() {
        let mut history = History::default();
        (0..=MAX_POLLED_NODES as u64).for_each(|node| history.record_decisions(NodeId(node), Vec::new()));
        assert!(history.polled_nodes.len() <= MAX_POLLED_NODES);
    }
}
