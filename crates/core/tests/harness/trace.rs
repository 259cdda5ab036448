//! Records the trace that golden tests compare.

use super::{Cluster, ReplicaSummary, render};
use scatter_core::node::ReplicaStatus;
use scatter_core::types::GroupId;

impl Cluster {
    pub(crate) fn record(&mut self, who: impl std::fmt::Display, what: impl std::fmt::Display) {
        if !self.quiet {
            self.trace.push(format!("{:>6}  {who:<9}  {what}", self.now_ms));
        }
    }

    /// Adds a trace line about one group.
    pub(crate) fn record_group(&mut self, letter: char, group: GroupId, what: impl std::fmt::Display) {
        let before = self.names.before(group);
        self.record(letter, format!("{before}{what}"));
    }

    /// Traces the loads of the neighbouring groups as a leader knows them, and that leader's finger table (far links).
    pub(crate) fn record_neighbours(&mut self, letter: char, group: GroupId) {
        let now = self.clock(letter).instant;
        let node = &self.hosts[&letter].process.as_ref().unwrap().node;
        let [before, after] = node.neighbour_loads(group, now).map(|load| match load {
            Some(load) => format!("{} bytes, {} ops/s", load.bytes, load.operations_per_second),
            None => "unknown".to_owned(),
        });
        let links = node.far_links(group).into_iter().flat_map(|links| links.links());
        let links: Vec<String> = links.map(|link| self.names.link(&link.link())).collect();
        let text = format!("predecessor {before}; successor {after}; far links {}", links.join(", "));
        self.record_group(letter, group, text);
    }

    /// Formats the key range and pending operations of a replica.
    pub(crate) fn shape(&self, letter: char, group: GroupId) -> String {
        let process = self.hosts[&letter].process.as_ref();
        let state = process.and_then(|process| process.applier.state(group));
        state.map(|state| render::shape(&self.names, state)).unwrap_or_default()
    }

    /// Traces the state changes of a node's replicas.
    pub(super) fn record_changes(&mut self, letter: char) {
        let mut gone: Vec<GroupId> = self.process(letter).summary.keys().copied().collect();
        for status in self.statuses(letter) {
            let group = status.replica.group;
            gone.retain(|known| *known != group);
            let shape = self.shape(letter, group);
            self.record_change(letter, group, summary(&status, shape));
        }
        for group in gone {
            self.record_change(letter, group, ReplicaSummary::default());
        }
    }

    fn record_change(&mut self, letter: char, group: GroupId, summary: ReplicaSummary) {
        self.names.of(group);
        let before = self.process(letter).summary.remove(&group).unwrap_or_default();
        let mut words = Vec::new();
        if summary.role != before.role {
            words.push(if summary.role.is_empty() { "has no replica".to_owned() } else { summary.role.clone() });
        }
        if summary.decided != before.decided && !summary.role.is_empty() {
            words.push(format!("decided {}", summary.decided));
        }
        if summary.configuration != before.configuration && !summary.configuration.is_empty() {
            words.push(summary.configuration.clone());
        }
        if summary.shape != before.shape && !summary.role.is_empty() {
            words.push(summary.shape.strip_prefix(", ").unwrap_or("the whole ring, nothing pending").to_owned());
        }
        if !summary.role.is_empty() {
            self.process(letter).summary.insert(group, summary);
        }
        if !words.is_empty() {
            self.record_group(letter, group, words.join(", "));
        }
    }
}

fn summary(status: &ReplicaStatus, shape: String) -> ReplicaSummary {
    let leader = status.leader.map_or("no leader".to_owned(), |leader| render::letter(leader).to_string());
    let role = match status.role {
        "leader" => format!("leads {}", render::ballot(status.ballot)),
        "follower" | "learner" => format!("{} of {leader}", status.role),
        role => role.to_owned(),
    };
    let configuration = status.configuration.as_ref().map(render::configuration).unwrap_or_default();
    ReplicaSummary { role, decided: status.decided, configuration, shape }
}
