//! The node's gossip state: liveness, group placement and load of all nodes. These are hints; safety does not depend
//! on them. The driver owns the state and sends its datagrams over the peer connections.

use crate::serving::{ReplicaTable, ServingState};
use bytes::Bytes;
use scatter_core::degradation::Degraded;
use scatter_core::policy::{NodeHint, Usage};
use scatter_core::time::{Instant, LogTime, Wall};
use scatter_core::types::{FeatureLevel, NodeId};
use scatter_gossip::{
    Counters, Flags, Gossip, Load, MAX_ZONES, Outgoing, Profile, Settings, StartError, State, ZoneRoundTrip,
};
use scatter_wire::{Identity, NodeInfo, NodeState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval at which this node publishes its load.
const LOAD_INTERVAL: Duration = Duration::from_millis(900);

/// A zone's round-trip time is republished only if the change exceeds 500 µs and also exceeds a quarter of the
/// published value.
const TRIP_CHANGE_MICROS: u32 = 500;
const TRIP_CHANGE_DIVISOR: u32 = 4;

/// The part of the node's gossiped status that only the driver knows.
#[derive(Clone, Copy, Debug)]
pub struct LocalStatus {
    /// True if the node is draining.
    pub draining: bool,
    /// True if the node is shutting down, and may be demoted.
    pub stopping: bool,
    /// True if the node has no disk space for client writes.
    pub full: bool,
    /// True if the node is degraded and should lose its work.
    pub degraded: bool,
    /// The number of local replicas that are still catching up.
    pub incoming: u32,
    /// The number of new local replicas that have not received any of their group's data yet.
    pub joining: u32,
    /// The number of groups that this node leads.
    pub leaders: u32,
    /// The highest feature level that this node supports and allows.
    pub level: FeatureLevel,
    /// The node's measured resource usage.
    pub usage: Usage,
}

/// The local replicas and the number of changes of their leaders.
type Tables = (Arc<ReplicaTable>, u64);

/// This node's gossip instance and the state that it last published.
pub struct GossipState {
    gossip: Gossip,
    max_groups: usize,
    started: Instant,
    profile: Profile,
    load_at: Instant,
    /// The state from which this node last built the group descriptors that it gossips.
    published: Option<Tables>,
    /// The revision of gossip's group table up to which descriptors have been copied into the routing table.
    revision: u64,
    /// The highest feature level that all known nodes support, and the time of its last change.
    level: (FeatureLevel, Instant),
    /// True if this node is a founder, and the cluster was new when gossip started.
    began_new: bool,
}

/// Groups use the feature level common to all known nodes only after that level has been unchanged for this long. The
/// delay is needed because a node that has just started might not yet know the peers that run an older release.
///
/// A cluster that is younger than this skips the delay, because its initial members have all just met.
const LEVEL_STABLE_TIME: Duration = Duration::from_secs(30);

/// Returns true if a cluster that was bootstrapped at `founded` is still new. The two times can be of different clocks.
#[must_use]
pub fn is_recent(founded: LogTime, now: Wall) -> bool {
    Duration::from_micros(now.0.abs_diff(founded.0)) < LEVEL_STABLE_TIME
}

impl GossipState {
    /// Starts gossip for the node with `identity`, which supports the feature levels up to `level`.
    pub fn start(
        identity: &Identity,
        level: FeatureLevel,
        began_new: bool,
        settings: Settings,
        seed: u64,
        now: Instant,
    ) -> Result<Self, StartError> {
        let profile = Profile {
            http_address: identity.http_address.clone(),
            zone: identity.zone.clone(),
            flags: Flags::CAPABILITIES.with_level(level),
            trips: Vec::new(),
        };
        let own = scatter_gossip::Identity::new(identity.node, identity.boot, &identity.peer_address);
        let max_groups = settings.max_groups;
        let gossip = Gossip::new(own, profile.clone(), settings, seed, now)?;
        Ok(Self {
            gossip,
            max_groups,
            started: now,
            profile,
            load_at: now,
            published: None,
            revision: 0,
            level: (FeatureLevel::FIRST, now),
            began_new,
        })
    }

    /// Returns the time since gossip started.
    #[must_use]
    pub fn uptime(&self, now: Instant) -> Duration {
        now.since(self.started)
    }

    /// Returns the gossip engine.
    pub fn engine(&mut self) -> &mut Gossip {
        &mut self.gossip
    }

    /// Returns the evidence if this node is degraded.
    #[must_use]
    pub fn degraded(&self) -> Option<Degraded> {
        self.gossip.detector().degraded()
    }

    /// Returns the peers that should get no work from this node, because the links to them lose large packets.
    pub fn peers_to_avoid(&self) -> impl Iterator<Item = NodeId> {
        self.gossip.detector().peers_to_avoid()
    }

    /// Returns the shortest recent round trip of the delay probes to `node`.
    #[must_use]
    pub fn distance(&self, node: NodeId) -> Option<Duration> {
        self.gossip.detector().distance(node)
    }

    /// Records a peer that has completed a handshake.
    pub fn on_handshake(&mut self, now: Instant, node: NodeId, address: &str) {
        self.gossip.meet(now, node, address);
    }

    /// Handles a datagram from a peer.
    pub fn on_datagram(&mut self, now: Instant, from: NodeId, datagram: Bytes) {
        if let Err(error) = self.gossip.handle(now, from, datagram) {
            tracing::debug!(%from, %error, "rejected a gossip datagram");
        }
    }

    /// Runs the gossip timers that are due.
    pub fn tick(&mut self, now: Instant) {
        self.gossip.tick(now);
        self.gossip.events().for_each(drop);
    }

    /// Returns the time at which [`Self::tick`] must next be called.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.gossip.next_deadline()
    }

    /// Takes the datagrams that are ready to send.
    pub fn outgoing(&mut self) -> Vec<Outgoing> {
        self.gossip.outgoing().collect()
    }

    /// Announces that this node is leaving, so that peers need not wait for failure detection.
    pub fn leave(&mut self, now: Instant) {
        self.gossip.leave(now);
    }

    /// Publishes changes to this node's status and groups, and copies newly received descriptors into the routing
    /// table. `round_trips` holds the measured round-trip time to each peer.
    pub fn exchange(
        &mut self,
        now: Instant,
        serving: &ServingState,
        own: LocalStatus,
        round_trips: &BTreeMap<NodeId, Duration>,
    ) {
        let mut flags = Flags::CAPABILITIES.with_level(own.level);
        for (flag, set) in [
            (Flags::DRAINING, own.draining),
            (Flags::STOPPING, own.stopping),
            (Flags::FULL, own.full),
            (Flags::DEGRADED, own.degraded),
        ] {
            flags = if set { flags.with(flag) } else { flags };
        }
        let mut is_changed = flags != self.profile.flags;
        self.profile.flags = flags;
        if now >= self.load_at {
            let trips = self.trips(round_trips);
            if have_changed(&self.profile.trips, &trips) {
                self.profile.trips = trips;
                is_changed = true;
            }
        }
        if is_changed && let Err(error) = self.gossip.set_profile(now, self.profile.clone()) {
            tracing::warn!(%error, "cannot publish the node's gossip profile");
        }
        let tables = (serving.groups.load_full(), serving.leadership.changes());
        let is_published = self
            .published
            .as_ref()
            .is_some_and(|(groups, leaders)| Arc::ptr_eq(groups, &tables.0) && *leaders == tables.1);
        if !is_published {
            self.gossip.learn_descriptors(now, &serving.descriptors());
            self.published = Some(tables);
        }
        if now >= self.load_at {
            self.load_at = now.after(LOAD_INTERVAL);
            self.gossip.set_load(now, load(serving, own, now.since(self.started)));
            self.gossip.set_usage(own.usage);
        }
        let revision = self.gossip.descriptors_revision();
        if revision != self.revision {
            serving.learn_routes(self.gossip.descriptors_changed_since(self.revision));
            self.revision = revision;
        }
    }

    /// Returns the mean round-trip time to each zone.
    fn trips(&self, round_trips: &BTreeMap<NodeId, Duration>) -> Vec<ZoneRoundTrip> {
        let mut zones: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
        for node in self.gossip.nodes() {
            let zone = node.profile().map(|profile| profile.zone.as_str()).filter(|zone| !zone.is_empty());
            if let (Some(zone), Some(round_trip)) = (zone, round_trips.get(&node.identity().node)) {
                zones.entry(zone).or_default().push(*round_trip);
            }
        }
        let trip = |(zone, trips): (&str, Vec<Duration>)| {
            let mean = trips.iter().sum::<Duration>() / u32::try_from(trips.len()).unwrap_or(u32::MAX).max(1);
            ZoneRoundTrip { zone: zone.to_owned(), micros: u32::try_from(mean.as_micros()).unwrap_or(u32::MAX) }
        };
        zones.into_iter().take(MAX_ZONES).map(trip).collect()
    }

    /// Returns the highest feature level that all known nodes support, including nodes that are down.
    ///
    /// An unknown member might hold the level. The search for one visits every group, so it is skipped once `lowest`,
    /// the lowest level of the local groups, cannot rise.
    pub fn common_level(&mut self, now: Instant, lowest: Option<FeatureLevel>) -> FeatureLevel {
        let published = |node: &scatter_gossip::Node| {
            node.profile().map_or(FeatureLevel::FIRST, |published| published.flags.level())
        };
        let min = self.gossip.nodes().map(published).min().unwrap_or(FeatureLevel::FIRST);
        let is_unsure = lowest.is_none_or(|lowest| lowest < min) && !self.knows_all_members();
        let min = if is_unsure { FeatureLevel::FIRST } else { min };
        if self.level.0 != min {
            self.level = (min, now);
        }
        if self.is_cluster_new(now) || now.since(self.level.1) >= LEVEL_STABLE_TIME { min } else { FeatureLevel::FIRST }
    }

    /// Returns true if the cluster is new, and no node is known to keep its groups from rising to `level`.
    #[must_use]
    pub fn expects_level(&self, now: Instant, level: FeatureLevel) -> bool {
        let mut profiles = self.gossip.nodes().filter_map(scatter_gossip::Node::profile);
        self.is_cluster_new(now) && profiles.all(|profile| profile.flags.level() >= level)
    }

    fn is_cluster_new(&self, now: Instant) -> bool {
        self.began_new && self.uptime(now) < LEVEL_STABLE_TIME
    }

    /// Returns true if gossip knows every member of every known group.
    fn knows_all_members(&self) -> bool {
        let mut members = self.gossip.descriptors().flat_map(|group| &group.configuration.members).peekable();
        members.peek().is_some() && members.all(|member| self.gossip.node(member.node).is_some())
    }

    /// Returns true if gossip's group table is at least half full. This is a sign that gossip might soon be unable to
    /// track all groups.
    #[must_use]
    pub fn is_half_full(&self) -> bool {
        self.gossip.group_count() >= self.max_groups.div_ceil(2)
    }

    /// Returns the gossip counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.gossip.counters()
    }

    /// Returns the status of all known nodes in the form that the policies use.
    #[must_use]
    pub fn node_hints(&self, capacity: u64) -> Vec<NodeHint> {
        self.gossip.node_hints(capacity)
    }

    /// Returns the members of each group known through gossip.
    #[must_use]
    pub fn member_sets(&self) -> Vec<Vec<NodeId>> {
        self.gossip.member_sets()
    }

    /// Ranks `node` as a leader. Being alive, not full and not draining matters more than not being degraded.
    #[must_use]
    pub fn leader_rank(&self, node: NodeId) -> (bool, bool) {
        self.gossip.node(node).map_or((false, true), |known| {
            let flags = known.profile().map(|profile| profile.flags).unwrap_or_default();
            let is_able = info(known).state == NodeState::Alive && !flags.has(Flags::FULL);
            (is_able && !flags.has(Flags::STOPPING), !flags.has(Flags::DEGRADED))
        })
    }

    /// Returns true if `node` has announced its shutdown.
    #[must_use]
    pub fn is_stopping(&self, node: NodeId) -> bool {
        let profile = self.gossip.node(node).and_then(scatter_gossip::Node::profile);
        profile.is_some_and(|profile| profile.flags.has(Flags::STOPPING))
    }

    /// Returns the nodes that were draining when they stopped.
    #[must_use]
    pub fn departed(&self) -> Vec<NodeId> {
        let down = self.gossip.nodes().filter(|node| node.state() == State::Down);
        let drained = down.filter(|node| node.profile().is_some_and(|profile| profile.flags.has(Flags::DRAINING)));
        drained.map(|node| node.identity().node).collect()
    }

    /// Returns the status of all known nodes, for clients and status pages.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeInfo> {
        self.gossip.nodes().map(info).collect()
    }
}

/// Returns true if the zone round-trip times have changed enough to be republished.
fn have_changed(published: &[ZoneRoundTrip], now: &[ZoneRoundTrip]) -> bool {
    let has_changed = |(published, now): (&ZoneRoundTrip, &ZoneRoundTrip)| {
        let threshold = TRIP_CHANGE_MICROS.max(published.micros / TRIP_CHANGE_DIVISOR);
        published.zone != now.zone || published.micros.abs_diff(now.micros) > threshold
    };
    published.len() != now.len() || published.iter().zip(now).any(has_changed)
}

fn info(node: &scatter_gossip::Node) -> NodeInfo {
    let profile = node.profile();
    let draining = profile.is_some_and(|profile| profile.flags.has(Flags::DRAINING));
    let empty = node.load().is_some_and(|(load, _)| load.replicas == 0);
    NodeInfo {
        node: node.identity().node,
        peer_address: node.identity().address.to_string(),
        http_address: profile.map(|profile| profile.http_address.clone()).unwrap_or_default(),
        zone: profile.map(|profile| profile.zone.clone()).unwrap_or_default(),
        state: match node.state() {
            State::Alive if draining && empty => NodeState::Drained,
            State::Alive if draining => NodeState::Draining,
            State::Alive => NodeState::Alive,
            State::Suspect => NodeState::Suspect,
            State::Down => NodeState::Dead,
        },
        replicas: Vec::new(),
    }
}

fn load(serving: &ServingState, own: LocalStatus, uptime: Duration) -> Load {
    let groups = serving.groups.load();
    let sum = |read: fn(&crate::serving::ReplicaStats) -> &std::sync::atomic::AtomicU64| {
        groups.iter().map(|replica| read(&replica.stats).load(Ordering::Relaxed)).sum::<u64>()
    };
    let replicas = groups.iter().len() + own.joining as usize;
    Load {
        replicas: u32::try_from(replicas).unwrap_or(u32::MAX),
        incoming: own.incoming,
        leaders: own.leaders,
        bytes: sum(|stats| &stats.bytes),
        operations_per_second: sum(|stats| &stats.per_second),
        // Report 1 byte if the free space is unknown. The policies then place no new replicas on this node, but still
        // let it lead groups.
        free_disk_bytes: serving.store.free_bytes().unwrap_or(1),
        uptime_seconds: uptime.as_secs(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trips(of: &[(&str, u32)]) -> Vec<ZoneRoundTrip> {
        of.iter().map(|(zone, micros)| ZoneRoundTrip { zone: (*zone).to_owned(), micros: *micros }).collect()
    }

    fn identity() -> Identity {
        Identity {
            cluster_name: String::new(),
            cluster: None,
            node: NodeId(1),
            boot: 1,
            nonce: 1,
            earlier: Vec::new(),
            peer_address: "127.0.0.1:1".to_owned(),
            http_address: String::new(),
            zone: String::new(),
        }
    }

    #[test]
    fn only_a_new_cluster_without_a_known_hold_expects_the_level() {
        let (start, latest, old) = (Instant(1), FeatureLevel::HISTORY, FeatureLevel::FLOOR);
        for (is_new, offered, expects) in [(true, latest, true), (true, old, false), (false, latest, false)] {
            let mut gossip = GossipState::start(&identity(), offered, is_new, Settings::default(), 1, start).unwrap();
            // This founder has not gossiped its level yet.
            gossip.on_handshake(start, NodeId(2), "127.0.0.1:2");
            assert_eq!(gossip.expects_level(start, latest), expects);
            assert!(!gossip.expects_level(start.after(LEVEL_STABLE_TIME), latest));
        }
    }

    #[test]
    fn a_bootstrap_is_recent_on_a_clock_that_is_slightly_ahead_or_behind() {
        let recent = [70, 71, 129, 130].map(|seconds| is_recent(LogTime(100_000_000), Wall(seconds * 1_000_000)));
        assert_eq!(recent, [false, true, true, false]);
    }

    #[test]
    fn only_a_new_cluster_raises_its_level_at_once() {
        let (start, latest) = (Instant(1), FeatureLevel::HISTORY);
        for (is_new, at_first) in [(true, latest), (false, FeatureLevel::FIRST)] {
            let mut gossip = GossipState::start(&identity(), latest, is_new, Settings::default(), 1, start).unwrap();
            let mut at = |now, lowest| gossip.common_level(now, Some(lowest));
            assert_eq!(at(start, latest), at_first);
            let later = start.after(LEVEL_STABLE_TIME);
            assert_eq!(at(later, latest), latest);
            // Gossip knows no members, so an unknown one might hold the level.
            assert_eq!(at(later, FeatureLevel::FLOOR), FeatureLevel::FIRST);
        }
    }

    #[test]
    fn round_trips_are_republished_after_large_change() {
        let published = trips(&[("a", 300), ("b", 40_000)]);
        for (now, changed) in [
            (trips(&[("a", 700), ("b", 49_000)]), false),
            (trips(&[("a", 900), ("b", 40_000)]), true),
            (trips(&[("a", 300), ("b", 29_000)]), true),
            (trips(&[("a", 300)]), true),
            (trips(&[("a", 300), ("c", 40_000)]), true),
        ] {
            assert_eq!(have_changed(&published, &now), changed, "{now:?}");
        }
    }
}
