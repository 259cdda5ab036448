//! Checks that the consensus timeouts suit the distance to the other members of this node's groups.

use scatter_core::group::Configuration;
use scatter_core::types::NodeId;
use scatter_core::{Config, ReadMode};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of round trips that must fit into the minimum election timeout. A follower read expires after that
/// timeout, and can need a round trip to the leader and one from there to a majority. A leader also omits a group's
/// heartbeats for up to half of the timeout, counted from the reply to a coalesced heartbeat.
const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u32 = 2;

/// A suggested value is the necessary one times this factor, to allow for jitter and disk writes.
const MARGIN: f64 = 1.5;

/// Suggested values are multiples of this.
const STEP_MS: u64 = 50;

/// A member that is too distant for the timeouts, as shown in `/v1/status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ShortTimeouts {
    peer: String,
    round_trip_ms: u64,
    /// The settings to raise, with their new values.
    settings: BTreeMap<&'static str, u64>,
}

impl ShortTimeouts {
    /// Checks the timeouts against the most distant member of `groups`.
    pub fn find<'a>(
        config: &Config,
        groups: impl Iterator<Item = &'a Configuration>,
        round_trips: &BTreeMap<NodeId, Duration>,
    ) -> Option<Self> {
        let members = groups.flat_map(|group| &group.members).map(|member| member.node);
        let (round_trip, peer) = members.filter_map(|node| Some((*round_trips.get(&node)?, node))).max()?;
        let settings = suggest(config, round_trip);
        (!settings.is_empty()).then(|| Self { peer: peer.to_string(), round_trip_ms: millis(round_trip), settings })
    }
}

fn suggest(config: &Config, round_trip: Duration) -> BTreeMap<&'static str, u64> {
    let with_margin = |needed: Duration| millis(needed.mul_f64(MARGIN)).next_multiple_of(STEP_MS);
    // A lease runs from the sending of one heartbeat, and must last until the reply to the next.
    let shortfall = (round_trip + config.heartbeat).div_duration_f64(config.usable_lease(config.lease));
    let lease = (config.read_mode == ReadMode::Lease && shortfall > 1.0)
        .then(|| with_margin(config.lease.mul_f64(shortfall)).min(millis(config.lease_limit)));
    let needed = round_trip * ROUND_TRIPS_PER_ELECTION_TIMEOUT;
    // A node rejects an election timeout that is shorter than the lease.
    let min = (needed > config.election_min).then(|| with_margin(needed)).max(lease);
    let min = min.filter(|min| *min > millis(config.election_min));
    // Timeouts that spread over a round trip let one candidate usually start alone.
    let max = min.map(|min| (min + millis(round_trip)).next_multiple_of(STEP_MS));
    let max = max.filter(|max| *max > millis(config.election_max));
    let all = [("consensus.election_min_ms", min), ("consensus.election_max_ms", max), ("consensus.lease_ms", lease)];
    all.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::ReadModeSetting;
    use crate::settings::tests::sample;
    use scatter_core::group::{Member, Role};
    use scatter_core::types::{ConfigurationVersion, Incarnation};
    use scatter_service::Settings;
    use serde_json::json;

    #[test]
    fn the_defaults_have_the_documented_limits() {
        let count =
            |read_mode, ms| suggest(&Config { read_mode, ..Config::default() }, Duration::from_millis(ms)).len();
        assert_eq!([82, 155, 156, 196].map(|ms| count(ReadMode::Quorum, ms)), [0, 0, 2, 2]);
        assert_eq!([82, 155, 195, 196].map(|ms| count(ReadMode::Lease, ms)), [0, 0, 2, 3]);
    }

    #[test]
    fn suggested_settings_are_valid_and_sufficient() {
        for (heartbeat_ms, round_trip_ms) in [(50, 156), (50, 300), (50, 2000), (150, 100), (150, 160)] {
            let (mut settings, round_trip) = (sample(), Duration::from_millis(round_trip_ms));
            (settings.consensus.read_mode, settings.consensus.heartbeat_ms) = (ReadModeSetting::Lease, heartbeat_ms);
            let (suggested, mut section) = (suggest(&settings.core(), round_trip), json!(settings.consensus));
            assert!(!suggested.is_empty());
            for (key, value) in suggested {
                section[key.strip_prefix("consensus.").unwrap()] = value.into();
            }
            settings.consensus = serde_json::from_value(section).unwrap();
            assert_eq!(settings.check().map_err(|wrong| wrong.key), Ok(()));
            assert_eq!(suggest(&settings.core(), round_trip), BTreeMap::new());
        }
    }

    #[test]
    fn only_the_most_distant_member_counts() {
        let member = |node| Member { node, incarnation: Incarnation(1), role: Role::Voter, address: String::new() };
        let round_trips = [(2, 80), (3, 200), (4, 900)].map(|(node, ms)| (NodeId(node), Duration::from_millis(ms)));
        let find = |size| {
            let members = (1..=size).map(NodeId).map(member).collect();
            let group = Configuration { version: ConfigurationVersion(1), members };
            json!(ShortTimeouts::find(&Config::default(), [&group].into_iter(), &round_trips.into()))
        };
        let settings = json!({ "consensus.election_min_ms": 600, "consensus.election_max_ms": 800 });
        assert_eq!(find(2), json!(null));
        assert_eq!(find(3), json!({ "peer": NodeId(3).to_string(), "round_trip_ms": 200, "settings": settings }));
    }
}
