//! Combines the settings of all live nodes, so that one node's settings cannot weaken the groups that it leads.

use super::{Health, NodeHint, Settings, canonical};
use crate::codec_struct;
use crate::group::state::MAX_MEMBERS;
use crate::planted::{Bug, OrBug};
use crate::types::NodeId;
use std::time::Duration;

/// The [`Settings`] that affect fault tolerance. Each node gossips its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SharedSettings {
    target_size: u8,
    min_size: u8,
    pub(super) resilience: bool,
    pub(super) zones: bool,
    proximity: bool,
    max_replicas: u32,
    replace_after_ms: u64,
    reserved_bytes: u64,
    demotes: bool,
}

codec_struct!(SharedSettings {
    target_size,
    min_size,
    resilience,
    zones,
    proximity,
    max_replicas,
    replace_after_ms,
    reserved_bytes,
    demotes
});

/// A node's [`Settings::leader_zone`], relative to its own zone. Each node gossips its own.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ZoneChoice {
    /// The node prefers no zone, or its release lacks the setting.
    #[default]
    Unset,
    /// The node prefers its own zone.
    Own,
    /// The node prefers another zone.
    Other,
}

/// Returns the leader zone on which the nodes agree. All of them derive it from the same hints, so that no two leaders
/// pass a group back and forth. There is none while a node that is not dead would move leaders elsewhere.
fn leader_zone(hints: &[NodeHint]) -> Option<&str> {
    let live = hints.iter().filter(|hint| !matches!(hint.health, Health::Dead { .. }));
    let mut choices = live.filter_map(|hint| Some((hint.zone.as_str(), hint.leader_zone?)));
    let (chosen, _) = choices.clone().find(|(_, choice)| *choice == ZoneChoice::Own)?;
    let expected = |zone: &str| if zone == chosen { ZoneChoice::Own } else { ZoneChoice::Other };
    choices.all(|(zone, choice)| choice == expected(zone)).then_some(chosen)
}

/// Returns how many of a group's `size` voters the node of `hint` may want to keep.
pub(super) fn kept_voters(hint: &NodeHint, size: usize) -> usize {
    match hint.settings {
        Some(shared) if shared.resilience => size.min(shared.target_size.into()),
        Some(_) => size,
        None => size.or_bug(Bug::UnknownSettingsAgree, || 0),
    }
}

impl Settings {
    /// Returns the settings that this node gossips.
    #[must_use]
    pub fn shared(&self) -> SharedSettings {
        SharedSettings {
            target_size: u8::try_from(self.target_size).unwrap_or(u8::MAX),
            min_size: u8::try_from(self.min_size).unwrap_or(u8::MAX),
            resilience: self.switches.resilience,
            zones: self.switches.zones,
            proximity: self.switches.proximity,
            max_replicas: self.max_replicas_per_node,
            replace_after_ms: u64::try_from(self.replace_dead_after.as_millis()).unwrap_or(u64::MAX),
            reserved_bytes: self.reserved_disk_bytes,
            demotes: self.demotes,
        }
    }

    /// Returns the choice that a node in `zone` gossips. A node that may not move leaders prefers no zone.
    #[must_use]
    pub fn zone_choice(&self, zone: &str) -> ZoneChoice {
        if self.leader_zone.is_empty() || !self.switches.leaders {
            ZoneChoice::Unset
        } else if self.leader_zone == canonical(zone) {
            ZoneChoice::Own
        } else {
            ZoneChoice::Other
        }
    }

    /// Returns the settings by which the node `own` acts. A setting takes the safest value of any live node, or the
    /// median if both extremes do harm.
    #[must_use]
    pub fn agreed(&self, own: NodeId, hints: &[NodeHint]) -> Self {
        let peers = || hints.iter().filter(|hint| hint.node != own && !matches!(hint.health, Health::Dead { .. }));
        let known = peers().filter_map(|hint| hint.settings.or_bug(Bug::PeerSettingsIgnored, || None));
        let all: Vec<SharedSettings> = known.chain([self.shared()]).collect();
        let mut agreed = self.clone();
        agreed.target_size = usize::from(median(&all, |shared| shared.target_size)).clamp(1, MAX_MEMBERS);
        for shared in &all {
            agreed.min_size = agreed.min_size.max(shared.min_size.into()).min(agreed.target_size);
            agreed.switches.resilience |= shared.resilience;
            agreed.switches.zones |= shared.zones;
            agreed.switches.proximity &= shared.proximity;
        }
        agreed.max_size = agreed.max_size.max(agreed.target_size);
        agreed.max_replicas_per_node = median(&all, |shared| shared.max_replicas);
        agreed.replace_dead_after = Duration::from_millis(median(&all, |shared| shared.replace_after_ms));
        agreed.reserved_disk_bytes = median(&all, |shared| shared.reserved_bytes);
        agreed.demotes = median(&all, |shared| shared.demotes);
        if !self.leader_zone.is_empty() {
            agreed.leader_zone = leader_zone(hints).unwrap_or_default().to_owned();
        }
        let knows_most = 2 * all.len() > peers().count() + 1;
        if !knows_most {
            // Balancing pauses with the proximity policy, because it would undo that policy's placement.
            agreed.switches.migrate &= !agreed.switches.proximity;
            (agreed.switches.zones, agreed.switches.proximity) = (true, false);
        }
        agreed
    }
}

/// Returns the upper median. `all` must not be empty.
fn median<T: Ord + Copy>(all: &[SharedSettings], of: fn(&SharedSettings) -> T) -> T {
    let mut values: Vec<T> = all.iter().map(of).collect();
    *values.select_nth_unstable(all.len() / 2).1
}
