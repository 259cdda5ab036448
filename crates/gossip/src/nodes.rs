//! The node table: the liveness, profile and load of each known node.

use crate::exchange::{Element, Span};
use crate::hint::{
    Announced, Flags, HostReport, Load, LoadReport, NodeUpdate, Profile, SettingsReport, UsageReport, VersionedProfile,
};
use crate::identity::Identity;
use scatter_core::policy::{HostId, Usage};
use scatter_core::rng::Rng;
use scatter_core::time::Instant;
use scatter_core::types::NodeId;
use std::time::Duration;

/// A node's liveness according to the failure detector.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum State {
    /// The node responds to probes, or a peer reports it as alive.
    Alive,
    /// The node failed a probe and has a limited time to refute the suspicion.
    Suspect,
    /// The node did not refute a suspicion in time, or left the cluster.
    Down,
}

/// An entry of the node table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    identity: Identity,
    incarnation: u16,
    state: State,
    since: Instant,
    published: Option<VersionedProfile>,
    load: Option<(LoadReport, Instant)>,
    usage: Option<UsageReport>,
    host: Option<HostReport>,
    settings: Option<SettingsReport>,
}

impl Node {
    /// Returns the node's latest known generation.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the node's liveness.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns when the node entered its current state, on the local clock. For a failure learned from a peer, the time
    /// is backdated by the reported downtime.
    #[must_use]
    pub fn since(&self) -> Instant {
        self.since
    }

    /// Returns how long the node has been down, or `None` if it is not down.
    #[must_use]
    pub fn down_for(&self, now: Instant) -> Option<Duration> {
        (self.state == State::Down).then(|| now.since(self.since))
    }

    /// Returns the node's latest known profile, which may date from before the node last restarted or rejoined.
    #[must_use]
    pub fn profile(&self) -> Option<&Profile> {
        self.published.as_ref().map(|published| &published.profile)
    }

    /// Returns the node's latest load and the time when that report was received.
    #[must_use]
    pub fn load(&self) -> Option<(Load, Instant)> {
        self.load.map(|(report, received)| (report.load, received))
    }

    /// Returns the latest resource usage that the node reported in its current boot.
    #[must_use]
    pub fn usage(&self) -> Option<Usage> {
        self.usage_report().map(|report| report.usage)
    }

    pub(crate) fn usage_report(&self) -> Option<UsageReport> {
        self.usage.filter(|report| report.boot == self.identity.boot)
    }

    /// Returns the node's host. Each load report comes with the host, so a load report from a later boot shows that the
    /// node no longer names one.
    pub(crate) fn host_report(&self) -> Option<HostReport> {
        self.host.filter(|host| self.load.is_none_or(|(load, _)| load.boot <= host.boot))
    }

    /// Returns the settings of the node's current boot.
    pub(crate) fn settings_report(&self) -> Option<SettingsReport> {
        self.settings.filter(|report| report.boot == self.identity.boot)
    }

    /// Returns the IDs of the host's name as typed and in canonical form, if one boot has reported both.
    pub(crate) fn host_alias(&self) -> Option<(HostId, HostId)> {
        let (host, report) = self.host.zip(self.settings).filter(|(host, report)| host.boot == report.boot)?;
        Some((host.host(), HostId(report.settings.canonical_host?)))
    }

    /// True if the node has announced `flags` in its current boot.
    pub(crate) fn announces(&self, flags: Flags) -> bool {
        self.published
            .as_ref()
            .is_some_and(|published| published.boot == self.identity.boot && published.profile.flags.has(flags))
    }

    /// Returns the SWIM incarnation number, which counts the suspicions refuted in this generation.
    pub(crate) fn incarnation(&self) -> u16 {
        self.incarnation
    }

    /// Returns the update that describes this entry to peers.
    pub(crate) fn update(&self, now: Instant) -> NodeUpdate {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        NodeUpdate {
            identity: self.identity.clone(),
            incarnation: self.incarnation,
            down_ms: self.down_for(now).map(millis),
            published: self.published.clone(),
        }
    }

    /// Returns this entry's version, which peers compare during anti-entropy. The version increases when the node
    /// starts a new generation, goes down or changes its profile.
    fn version(&self) -> u128 {
        let published = self.published.as_ref().filter(|published| published.boot == self.identity.boot);
        let bump = u128::from(self.identity.bump & (u32::MAX >> 1));
        let down = u128::from(self.state == State::Down);
        let revision = u128::from(published.map_or(0, |published| published.revision));
        u128::from(self.identity.boot) << 64 | bump << 33 | down << 32 | revision
    }
}

/// A change in the node table.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The node joined, rejoined, restarted, changed its address or refuted a suspicion.
    Up {
        /// The node.
        node: NodeId,
        /// The node's boot counter.
        boot: u64,
    },
    /// The node is suspected to have failed.
    Suspect {
        /// The node.
        node: NodeId,
    },
    /// The node was declared down.
    Down {
        /// The node.
        node: NodeId,
    },
    /// A down node was removed from the table.
    Forgotten {
        /// The node.
        node: NodeId,
    },
    /// The node's profile changed.
    Profile {
        /// The node.
        node: NodeId,
    },
}

/// All known nodes, including the local node, sorted by ID.
pub(crate) struct NodeTable {
    nodes: Vec<Node>,
    own: NodeId,
}

impl NodeTable {
    pub(crate) fn new(own: Identity, now: Instant) -> Self {
        let node = own.node;
        let own = Node {
            identity: own,
            incarnation: 0,
            state: State::Alive,
            since: now,
            published: None,
            load: None,
            usage: None,
            host: None,
            settings: None,
        };
        Self { nodes: vec![own], own: node }
    }

    fn index(&self, node: NodeId) -> Result<usize, usize> {
        self.nodes.binary_search_by_key(&node, |known| known.identity.node)
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Node> {
        self.index(node).ok().map(|index| &self.nodes[index])
    }

    fn get_mut(&mut self, node: NodeId) -> Option<&mut Node> {
        self.index(node).ok().map(|index| &mut self.nodes[index])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the local node's entry.
    pub(crate) fn own(&self) -> &Node {
        self.get(self.own).expect("the table contains the local node")
    }

    fn own_mut(&mut self) -> &mut Node {
        self.get_mut(self.own).expect("the table contains the local node")
    }

    pub(crate) fn set_own_identity(&mut self, identity: Identity) {
        self.own_mut().identity = identity;
    }

    /// Sets the local node's profile. Returns true if the profile changed.
    pub(crate) fn set_own_profile(&mut self, profile: Profile) -> bool {
        let own = self.own_mut();
        if own.profile() == Some(&profile) {
            return false;
        }
        let revision = own.published.as_ref().map_or(0, |published| published.revision).saturating_add(1);
        own.published = Some(VersionedProfile { boot: own.identity.boot, revision, profile });
        true
    }

    pub(crate) fn set_own_load(&mut self, load: Load, now: Instant) {
        let own = self.own_mut();
        let revision = own.load.map_or(0, |(report, _)| report.revision).saturating_add(1);
        let Identity { node, boot, .. } = own.identity;
        own.load = Some((LoadReport { node, boot, revision, load }, now));
    }

    pub(crate) fn set_own_usage(&mut self, usage: Usage) {
        let own = self.own_mut();
        let revision = own.usage.map_or(0, |report| report.revision).saturating_add(1);
        own.usage = Some(UsageReport { node: own.identity.node, boot: own.identity.boot, revision, usage });
    }

    /// Stores a peer's usage report if it is newer than the stored report.
    pub(crate) fn learn_usage(&mut self, report: UsageReport) {
        let own = self.own;
        let Some(known) = self.get_mut(report.node).filter(|_| report.node != own) else { return };
        if known.usage.is_none_or(|known| (report.boot, report.revision) > (known.boot, known.revision)) {
            known.usage = Some(report);
        }
    }

    pub(crate) fn set_own_host(&mut self, host: Option<HostId>) {
        let own = self.own_mut();
        own.host = host.map(|HostId(host)| HostReport { node: own.identity.node, boot: own.identity.boot, host });
    }

    pub(crate) fn set_own_settings(&mut self, settings: Option<Announced>) {
        let own = self.own_mut();
        let Identity { node, boot, .. } = own.identity;
        own.settings = settings.map(|settings| SettingsReport { node, boot, settings });
    }

    /// Stores a peer's settings report if it is from a later boot than the stored report.
    pub(crate) fn learn_settings(&mut self, report: SettingsReport) {
        let own = self.own;
        let Some(known) = self.get_mut(report.node).filter(|_| report.node != own) else { return };
        if known.settings.is_none_or(|known| report.boot > known.boot) {
            known.settings = Some(report);
        }
    }

    /// Stores a peer's host report if it is from a later boot than the stored report.
    pub(crate) fn learn_host(&mut self, report: HostReport) {
        let own = self.own;
        let Some(known) = self.get_mut(report.node).filter(|_| report.node != own) else { return };
        if known.host.is_none_or(|known| report.boot > known.boot) {
            known.host = Some(report);
        }
    }

    /// Records that a member entered `state` at `now - age`. Returns an event if the state or the generation changed.
    pub(crate) fn observe(
        &mut self,
        identity: &Identity,
        incarnation: u16,
        state: State,
        now: Instant,
        age: Duration,
    ) -> Option<Event> {
        let node = identity.node;
        let since = Instant(now.0.saturating_sub(scatter_core::time::nanos(age)));
        let index = match self.index(node) {
            Ok(index) => index,
            Err(index) => {
                let identity = identity.clone();
                self.nodes.insert(
                    index,
                    Node {
                        identity,
                        incarnation,
                        state,
                        since,
                        published: None,
                        load: None,
                        usage: None,
                        host: None,
                        settings: None,
                    },
                );
                return Some(event(node, self.nodes[index].identity.boot, state));
            }
        };
        let known = &mut self.nodes[index];
        known.incarnation = incarnation;
        let new_generation = known.identity != *identity;
        if known.state != state || known.identity.boot != identity.boot {
            known.since = since;
        } else if !new_generation {
            return None;
        }
        known.state = state;
        known.identity = identity.clone();
        Some(event(node, identity.boot, state))
    }

    /// Stores a peer's profile if it is newer than the stored profile. Returns true if the profile was stored.
    pub(crate) fn learn_profile(&mut self, node: NodeId, published: &VersionedProfile) -> bool {
        if node == self.own {
            return false;
        }
        let Some(known) = self.get_mut(node) else { return false };
        let newer = published.is_newer(known.published.as_ref());
        if newer {
            known.published = Some(published.clone());
        }
        newer
    }

    /// Stores a peer's load report if it is newer than the stored report.
    pub(crate) fn learn_load(&mut self, report: LoadReport, now: Instant) {
        if report.node == self.own {
            return;
        }
        let Some(known) = self.get_mut(report.node) else { return };
        let newer = |(known, _): &(LoadReport, Instant)| (report.boot, report.revision) > (known.boot, known.revision);
        if known.load.as_ref().is_none_or(newer) {
            known.load = Some((report, now));
        }
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        if let Ok(index) = self.index(node)
            && node != self.own
        {
            self.nodes.remove(index);
        }
    }

    /// Returns the node that has been down longest.
    pub(crate) fn longest_down(&self) -> Option<&Node> {
        self.nodes.iter().filter(|node| node.state == State::Down).min_by_key(|node| node.since)
    }

    /// Returns the nodes whose downtime exceeds the given duration.
    pub(crate) fn down_for_longer(&self, than: Duration, now: Instant) -> Vec<Identity> {
        let long = |node: &&Node| node.down_for(now).is_some_and(|span| span > than);
        self.nodes.iter().filter(long).map(|node| node.identity.clone()).collect()
    }

    /// Returns a random peer that is not down.
    pub(crate) fn random_peer(&self, rng: &mut Rng) -> Option<&Node> {
        let start = random_index(rng, self.nodes.len());
        let fits = |node: &&Node| node.state != State::Down && node.identity.node != self.own;
        // This search slightly favours a node whose predecessors in ID order are down. The bias is harmless.
        self.nodes[start..].iter().chain(&self.nodes[..start]).find(fits)
    }

    /// Selects up to `count` load reports to piggyback on a datagram. This node's report comes first, followed by the
    /// freshest reports from a random sample of nodes.
    pub(crate) fn sample_loads(&self, count: usize, rng: &mut Rng) -> Vec<LoadReport> {
        let own = self.own().load.iter().map(|(report, _)| *report);
        let mut drawn: Vec<(Instant, LoadReport)> = Vec::new();
        for _ in 0..count.saturating_sub(1) * 2 {
            let node = &self.nodes[random_index(rng, self.nodes.len())];
            if let Some((report, received)) = node.load
                && node.state != State::Down
                && node.identity.node != self.own
                && drawn.iter().all(|(_, known)| known.node != report.node)
            {
                drawn.push((received, report));
            }
        }
        drawn.sort_by_key(|(received, report)| (std::cmp::Reverse(*received), report.node));
        own.chain(drawn.into_iter().map(|(_, report)| report)).take(count).collect()
    }

    /// Returns the key and version of each entry in `span`, for an anti-entropy exchange. Omits nodes that have been
    /// down for longer than `down_gossip_window`. If those were included, peers would keep re-adding expired nodes to
    /// each other's tables.
    pub(crate) fn elements(&self, span: Span, down_gossip_window: Duration, now: Instant) -> Vec<Element> {
        let from = self.nodes.partition_point(|node| node.identity.node.0 < span.from);
        let inside = self.nodes[from..].iter().take_while(|node| node.identity.node.0 <= span.to);
        let included = inside.filter(|node| node.down_for(now).is_none_or(|span| span <= down_gossip_window));
        included.map(|node| Element { key: node.identity.node.0, version: node.version() }).collect()
    }
}

fn event(node: NodeId, boot: u64, state: State) -> Event {
    match state {
        State::Alive => Event::Up { node, boot },
        State::Suspect => Event::Suspect { node },
        State::Down => Event::Down { node },
    }
}

/// Returns a random index below `length`, or 0 if `length` is 0.
pub(crate) fn random_index(rng: &mut Rng, length: usize) -> usize {
    // The cast is lossless, because the remainder is less than a `usize` value.
    (rng.next() % (length.max(1) as u64)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::Kind;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Instant {
        Instant(0).after(SECOND * u32::try_from(seconds).unwrap())
    }

    fn table() -> NodeTable {
        NodeTable::new(Identity::new(NodeId(5), 1, "n5"), at(0))
    }

    fn other(boot: u64) -> Identity {
        Identity::new(NodeId(2), boot, "n2")
    }

    #[test]
    fn state_changes_record_time_and_emit_events() {
        let mut table = table();
        let up = Some(Event::Up { node: NodeId(2), boot: 1 });
        assert_eq!(table.observe(&other(1), 0, State::Alive, at(1), Duration::ZERO), up);
        assert_eq!(table.observe(&other(1), 1, State::Alive, at(2), Duration::ZERO), None);
        assert_eq!(table.get(NodeId(2)).map(Node::since), Some(at(1)));
        let suspect = Some(Event::Suspect { node: NodeId(2) });
        assert_eq!(table.observe(&other(1), 1, State::Suspect, at(3), Duration::ZERO), suspect);
        let down = Some(Event::Down { node: NodeId(2) });
        assert_eq!(table.observe(&other(1), 1, State::Down, at(9), SECOND * 4), down);
        assert_eq!(table.get(NodeId(2)).and_then(|node| node.down_for(at(10))), Some(SECOND * 5));
        assert_eq!(table.down_for_longer(SECOND * 5, at(10)).len(), 0);
        assert_eq!(table.down_for_longer(SECOND * 5, at(11)).len(), 1);
        let back = Some(Event::Up { node: NodeId(2), boot: 2 });
        assert_eq!(table.observe(&other(2), 0, State::Alive, at(12), Duration::ZERO), back);
        assert_eq!(table.get(NodeId(2)).and_then(|node| node.down_for(at(20))), None);
    }

    #[test]
    fn version_increases_with_generation_failure_and_profile() {
        let mut table = table();
        let version = |table: &NodeTable| table.get(NodeId(2)).map(Node::version);
        let published = |boot, revision| VersionedProfile { boot, revision, profile: Profile::default() };
        table.observe(&other(1), 0, State::Alive, at(1), Duration::ZERO);
        let mut versions = vec![version(&table)];
        assert!(table.learn_profile(NodeId(2), &published(1, 7)));
        assert!(!table.learn_profile(NodeId(2), &published(1, 6)));
        versions.push(version(&table));
        table.observe(&other(1), 3, State::Down, at(1), Duration::ZERO);
        versions.push(version(&table));
        let renewed = Identity { bump: 1, ..other(1) };
        table.observe(&renewed, 0, State::Alive, at(1), Duration::ZERO);
        versions.push(version(&table));
        table.observe(&other(2), 0, State::Alive, at(1), Duration::ZERO);
        versions.push(version(&table));
        assert!(table.learn_profile(NodeId(2), &published(2, 1)));
        versions.push(version(&table));
        assert!(versions.windows(2).all(|pair| pair[0] < pair[1]), "{versions:?}");
    }

    #[test]
    fn exchanges_omit_long_down_nodes() {
        let mut table = table();
        table.observe(&other(1), 0, State::Down, at(10), Duration::ZERO);
        let keys = |now| {
            let elements = table.elements(Span::whole(Kind::Node), SECOND * 5, now);
            elements.into_iter().map(|element| element.key).collect::<Vec<_>>()
        };
        assert_eq!(keys(at(15)), [2, 5]);
        assert_eq!(keys(at(16)), [5]);
    }

    #[test]
    fn a_host_holds_until_a_later_boot_reports() {
        let (mut table, node) = (table(), NodeId(2));
        let host = |table: &NodeTable| table.get(node).and_then(Node::host_report).map(HostReport::host);
        let load = |boot| LoadReport { node, boot, revision: 1, load: Load::default() };
        table.observe(&other(1), 0, State::Alive, at(1), Duration::ZERO);
        table.learn_host(HostReport { node, boot: 1, host: 7 });
        table.learn_load(load(1), at(1));
        table.observe(&other(2), 0, State::Alive, at(2), Duration::ZERO);
        assert_eq!(host(&table), Some(HostId(7)), "the new boot has not reported yet");
        table.learn_host(HostReport { node, boot: 2, host: 8 });
        table.learn_host(HostReport { node, boot: 1, host: 7 });
        assert_eq!(host(&table), Some(HostId(8)));
        table.learn_load(load(3), at(3));
        assert_eq!(host(&table), None);
    }

    #[test]
    fn ignores_reports_about_local_node() {
        let mut table = table();
        let load = Load { replicas: 3, ..Load::default() };
        table.set_own_load(load, at(1));
        let report = LoadReport { node: NodeId(5), boot: 9, revision: 9, load: Load::default() };
        table.learn_load(report, at(2));
        assert_eq!(table.own().load(), Some((load, at(1))));
        assert!(table.set_own_profile(Profile::default()));
        assert!(!table.set_own_profile(Profile::default()));
        assert!(
            !table.learn_profile(NodeId(5), &VersionedProfile { boot: 9, revision: 9, profile: Profile::default() })
        );
    }
}
