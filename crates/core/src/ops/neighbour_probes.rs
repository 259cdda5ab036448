//! Neighbour probes: a leader learns the load of its ring neighbours, and maintains its far links (routing shortcuts to
//! distant groups on the ring).
//!
//! ```text
//! sender                                       the group at level i of the far links (level 0 is the successor)
//!   | Probe(i, load) --------------------------> |  records the load if the sender is a neighbour
//!   | <--- ProbeReply(i, self, link at i, load) - |  the link becomes the sender's link at level i + 1
//! ```
//!
//! In every [`crate::Config::probe_interval`], a leader probes its successor. If far links are enabled, it
//! also probes one further level, round-robin ([`FarLinks`]). A probe goes to the last known leader, and is retried
//! once to all members. After that the link is dropped, unless it is the successor, which is part of the replicated
//! state.
//!
//! The results are hints, and exist only in the leader's memory. A stale link costs an extra hop, and a stale load at
//! worst an unnecessary operation.

use super::messages::GroupMessage;
use crate::group::{Descriptor, GroupState, Link};
use crate::paxos::leader::{Activity, Leading};
use crate::policy::GroupLoad;
use crate::replica::{Context, Replica};
use crate::ring::routing::{FarLinks, LinkQuery};
use crate::time::{Instant, nanos};
use crate::types::{GroupId, NodeId, RangeVersion};
use std::sync::Arc;
use std::time::Duration;

/// The number of probe intervals for which a load report stays valid.
const LOAD_VALID_INTERVALS: u32 = 4;

/// The number of time slices into which a node divides the probe interval, to spread out its probes. The probes of
/// groups in the same slice are sent in one batch.
const PHASES: u64 = 16;

/// The number of far-link levels that stay up to date if only the successor is probed. These levels point to the
/// successor and to the group after it.
const NEAR_LEVELS: usize = 2;

/// A node's settings and counters for neighbour probes.
#[derive(Debug, Default)]
pub(crate) struct Probing {
    /// True if leaders also probe beyond their successor.
    pub(crate) far: bool,
    pub(crate) counts: ProbeCounts,
}

/// The counters of neighbour probes since the process started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ProbeCounts {
    /// The number of probes sent.
    pub sent: u64,
    /// The number of probes without a reply within one interval.
    pub unanswered: u64,
}

/// A neighbour's load report.
#[derive(Clone, Copy, Debug)]
struct LoadReport {
    load: GroupLoad,
    group: GroupId,
    range_version: RangeVersion,
    at: Instant,
}

impl LoadReport {
    /// Returns the reported load if the report is recent and has the same group and range version as `link`.
    fn current(&self, link: &Link, now: Instant, turn: Duration) -> Option<GroupLoad> {
        let same = self.group == link.group && self.range_version == link.range_version;
        (same && now.since(self.at) <= turn * LOAD_VALID_INTERVALS).then_some(self.load)
    }
}

/// An unanswered probe of a far link.
#[derive(Clone, Copy, Debug)]
struct OpenProbe {
    group: GroupId,
    level: usize,
    /// True if the probe was sent to all members.
    to_all: bool,
}

/// The probe state of one leader.
#[derive(Debug, Default)]
pub(crate) struct NeighbourProbes {
    links: FarLinks,
    /// The successor that has not answered yet.
    near: Option<GroupId>,
    further: Option<OpenProbe>,
    load: Option<GroupLoad>,
    /// The load reports of the predecessor and the successor.
    loads: [Option<LoadReport>; 2],
    /// True if the ring has other groups.
    has_neighbours: bool,
    /// The time of the next probe. It is `None` until the leader has applied its barrier entry after the election.
    probe_at: Option<Instant>,
}

impl NeighbourProbes {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.probe_at.filter(|_| self.has_neighbours)
    }

    pub(crate) fn note_load(&mut self, load: GroupLoad) {
        self.load = Some(load);
    }

    pub(crate) fn far_links(&self) -> &FarLinks {
        &self.links
    }

    /// Points the far link at level 0 to the successor that the replicated state names.
    fn set_successor(&mut self, state: &GroupState) {
        self.links.set_successor(&state.range, Arc::new(state.links.successor.descriptor()));
    }

    /// Returns this interval's probes, each with a flag that is true if it goes to all members.
    fn next_probes(&mut self, probing: &mut Probing) -> Vec<(LinkQuery, bool)> {
        let mut questions = Vec::new();
        if let Some(successor) = self.links.level(0).cloned() {
            let silent = self.near.replace(successor.group) == Some(successor.group);
            probing.counts.unanswered += u64::from(silent);
            questions.push((LinkQuery { target: successor, level: 0 }, silent));
        }
        if probing.far {
            questions.extend(self.next_far_probe(probing));
        } else {
            self.further = None;
            // Drop the more distant links, which would become stale without probes.
            self.links.truncate(NEAR_LEVELS);
        }
        probing.counts.sent += questions.len() as u64;
        questions
    }

    /// Returns the next probe of a group beyond the successor. Retries the previous such probe once if it got no reply,
    /// and otherwise probes the far link at the next level.
    fn next_far_probe(&mut self, probing: &mut Probing) -> Option<(LinkQuery, bool)> {
        if let Some(open) = self.further.take() {
            probing.counts.unanswered += 1;
            let target = self.links.level(open.level).filter(|link| link.group == open.group && !open.to_all).cloned();
            if let Some(target) = target {
                self.further = Some(OpenProbe { to_all: true, ..open });
                return Some((LinkQuery { target, level: open.level }, true));
            }
            if open.to_all {
                self.links.forget(open.group);
            }
        }
        // Skip level 0, because the successor is probed in every interval anyway.
        let question = self.links.next_query().filter(|question| question.level > 0)?;
        self.further = Some(OpenProbe { group: question.target.group, level: question.level, to_all: false });
        Some((question, false))
    }

    /// Records a group's load if the group is a neighbour.
    fn record_load(&mut self, state: &GroupState, from: (GroupId, RangeVersion), load: Option<GroupLoad>, at: Instant) {
        let Some(load) = load else { return };
        let (group, range_version) = from;
        for (link, reported) in [&state.links.predecessor, &state.links.successor].into_iter().zip(&mut self.loads) {
            if link.group == group {
                *reported = Some(LoadReport { load, group, range_version, at });
            }
        }
    }

    /// Marks the pending probe of group `by` at `level` as answered. Returns false if no such probe is pending.
    fn is_answered(&mut self, by: GroupId, level: usize) -> bool {
        let near = level == 0 && self.near.take_if(|group| *group == by).is_some();
        near || self.further.take_if(|open| open.group == by && open.level == level).is_some()
    }
}

/// Returns the time of a group's next probe. The offset within the probe interval depends on the group id, so that a
/// node's groups do not all probe at once.
fn next_probe_time(now: Instant, group: GroupId, every: Duration) -> Instant {
    let part = (nanos(every) / PHASES).max(1);
    let (here, own) = (now.0 / part, group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 60);
    let ahead = (own + PHASES - here % PHASES - 1) % PHASES + 1;
    Instant(here.saturating_add(ahead).saturating_mul(part))
}

impl Replica {
    /// Returns the neighbours' load reports that are still valid.
    pub(crate) fn neighbour_loads(&self, now: Instant, turn: Duration) -> [Option<GroupLoad>; 2] {
        let (Some(report), Some(leader)) = (&self.state.report, self.as_leader()) else { return [None; 2] };
        let links = [&report.state.links.predecessor, &report.state.links.successor];
        let mut reported = leader.operations.probes.loads.into_iter();
        links.map(|link| reported.next().flatten()?.current(link, now, turn))
    }
}

impl Leading<'_> {
    /// Sends the probes that are due.
    pub(crate) fn probe_neighbours(&mut self, cx: &mut Context<'_>) {
        let (now, group) = (cx.now.instant, self.state.name.group);
        let probes = &self.leader.operations.probes;
        if probes.probe_at.is_some_and(|at| now < at) || self.is_busy_with(Activity::PAUSING) {
            return;
        }
        let Some(report) = &self.state.report else { return };
        let state = &report.state;
        let probes = &mut self.leader.operations.probes;
        let first = probes.probe_at.replace(next_probe_time(now, group, cx.config.probe_interval)).is_none();
        probes.set_successor(state);
        probes.has_neighbours = state.links.successor.group != group;
        if first || !probes.has_neighbours {
            return;
        }
        let (range_version, load) = (state.range_version, probes.load);
        for (question, to_all) in probes.next_probes(cx.probing) {
            let level = u8::try_from(question.level).unwrap_or(u8::MAX);
            self.send_probe(&question.target, to_all, GroupMessage::Probe { level, range_version, load }, cx);
        }
    }

    /// Sends a probe to the leader of another group. If that leader is unknown or `to_all` is true, sends the probe to
    /// all members of the group.
    fn send_probe(&self, group: &Descriptor, to_all: bool, message: GroupMessage, cx: &mut Context<'_>) {
        let leader = group.leader.filter(|_| !to_all).and_then(|node| group.configuration.member(node));
        match leader {
            Some(to) => self.state.send_to_node(to.node, Some(to.address.clone()), group.group, message, cx),
            None => self.send_to_group(&group.link(), &message, cx),
        }
    }

    /// Answers another group's probe.
    pub(crate) fn on_probe(
        &mut self,
        node: NodeId,
        from: GroupId,
        level: usize,
        (range_version, load): (RangeVersion, Option<GroupLoad>),
        cx: &mut Context<'_>,
    ) {
        let Some(report) = &self.state.report else { return };
        let state = &report.state;
        let probes = &mut self.leader.operations.probes;
        probes.record_load(state, (from, range_version), load, cx.now.instant);
        probes.set_successor(state);
        let seen = GroupMessage::ProbeReply {
            level: u8::try_from(level).unwrap_or(u8::MAX),
            own: state.descriptor(Some(self.state.name.node), self.leader.ballot),
            link: probes.links.level(level).map(|link| Descriptor::clone(link)),
            load: probes.load,
        };
        self.state.send_to_node(node, None, from, seen, cx);
    }

    /// Updates the loads and far links from a probe reply.
    pub(crate) fn on_probe_reply(
        &mut self,
        level: usize,
        own: &Descriptor,
        link: Option<Descriptor>,
        load: Option<GroupLoad>,
        cx: &Context<'_>,
    ) {
        let Some(report) = &self.state.report else { return };
        let probes = &mut self.leader.operations.probes;
        // Ignore an unsolicited or late reply, which may be stale.
        if probes.is_answered(own.group, level) {
            probes.record_load(&report.state, (own.group, own.range_version), load, cx.now.instant);
            probes.links.update(level, own);
            probes.links.on_reply(report.state.group, &report.state.range, level, link.map(Arc::new));
        }
    }
}

#[cfg(test)]
mod tests;
