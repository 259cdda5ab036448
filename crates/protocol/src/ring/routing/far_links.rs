//! Far links: a finger table of groups at exponentially growing distances, for crossing a large ring in few hops.
//!
//! Level `i` is the group about `2^i` groups ahead; level 0 is the successor. A leader learns level `i + 1` by asking
//! the group at level `i` for that group's own level `i` (pointer doubling, as in Chord). Levels are refreshed
//! round-robin, so each group needs only one small request and reply per refresh interval, on a ring of any size.
//! `ops/neighbour_probes.rs` sends the requests.
//!
//! A leader notices a distant split or merge when it next refreshes the affected level. Until then the link points a
//! few groups too near or too far. This is harmless, because a link is used only if its group starts before the
//! position being looked up.

use super::{closeness, distance_from, merge_descriptors};
use crate::group::Descriptor;
use crate::planted::{Bug, OrBug};
use crate::ring::{KeyRange, Position};
use crate::types::GroupId;
use std::sync::Arc;

/// The maximum number of entries (levels) in a group's finger table. Each level doubles the distance, so this is enough
/// for 2^40 groups.
pub const MAX_LEVELS: usize = 40;

/// A request for one entry of another group's finger table (its far links).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkQuery {
    /// The group to query.
    pub target: Arc<Descriptor>,
    /// The index of the requested finger table entry. The requester stores the returned group at index `level + 1` of
    /// its own table.
    pub level: usize,
}

/// The next hop from a group toward a position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hop<'a> {
    /// This group owns the position.
    Here,
    /// Forward to the given group. It either owns the position or lies between the current group and the position on
    /// the ring.
    Forward(&'a Arc<Descriptor>),
    /// No group is known between this group and the position, not even a successor.
    NoRoute,
}

/// Returns `received`, merged with `known` if both describe the same group.
fn newest(known: Option<&Arc<Descriptor>>, received: Arc<Descriptor>) -> Arc<Descriptor> {
    match known.filter(|known| known.group == received.group) {
        Some(known) => merge_descriptors(known, &received).map_or_else(|| Arc::clone(known), Arc::new),
        None => received,
    }
}

/// One group's finger table: descriptors of the groups about 1, 2, 4, 8 … groups ahead on the ring. The table exists
/// only in the leader's memory as a routing hint, so a new leader rebuilds it.
#[derive(Clone, Default, Debug)]
pub struct FarLinks {
    /// Entry `i` describes the group about `2^i` groups ahead. An entry that was dropped is `None` until it is
    /// refreshed.
    levels: Vec<Option<Arc<Descriptor>>>,
    /// The level to query next.
    cursor: usize,
}

impl FarLinks {
    /// Sets level 0 to the group's successor. On a ring of one group, removes all links instead.
    pub fn set_successor(&mut self, own: &KeyRange, successor: Arc<Descriptor>) {
        if own.is_whole() || successor.range.start == own.start {
            self.levels.clear();
        } else if self.levels.is_empty() {
            self.levels.push(Some(successor));
        } else {
            self.levels[0] = Some(newest(self.level(0), successor));
        }
    }

    /// Updates the finger table entry at `level`. `own` is the descriptor that the group in that entry reported about
    /// itself, not the descriptor of the group that keeps this table.
    pub fn update(&mut self, level: usize, own: &Descriptor) {
        if let Some(Some(known)) = self.levels.get_mut(level)
            && known.group == own.group
            && let Some(updated) = merge_descriptors(known, own)
        {
            *known = Arc::new(updated);
        }
    }

    /// Drops the links at `level` and above.
    pub fn truncate(&mut self, level: usize) {
        self.levels.truncate(level);
    }

    /// Returns the link at `level`.
    #[must_use]
    pub fn level(&self, level: usize) -> Option<&Arc<Descriptor>> {
        self.levels.get(level)?.as_ref()
    }

    /// Returns all links, nearest first.
    pub fn links(&self) -> impl Iterator<Item = &Arc<Descriptor>> {
        self.levels.iter().flatten()
    }

    /// Returns the next query to send. Each call advances to the next level.
    pub fn next_query(&mut self) -> Option<LinkQuery> {
        for _ in 0..self.levels.len() {
            if self.cursor >= self.levels.len().min(MAX_LEVELS - 1) {
                self.cursor = 0;
            }
            let level = self.cursor;
            self.cursor += 1;
            if let Some(ask) = self.level(level) {
                return Some(LinkQuery { target: Arc::clone(ask), level });
            }
        }
        None
    }

    /// Handles the reply to a query about `level`. `link` is the entry at that level of the queried group's finger
    /// table, if there is one. It normally becomes this group's entry at `level + 1`.
    ///
    /// If `link` points to this group or beyond it, the table already spans the whole ring, and the levels above
    /// `level` are dropped. A link to this group is recognized by group ID as well as by range, because the range in
    /// `link` may be outdated.
    pub fn on_reply(&mut self, group: GroupId, own: &KeyRange, level: usize, link: Option<Arc<Descriptor>>) {
        let (Some(from), Some(link)) = (self.level(level), link) else { return };
        let steps = |position| distance_from(&own.start, position);
        let other = link.group != group && link.range.start != own.start;
        let ahead = other && steps(&link.range.start) > steps(&from.range.start);
        let next = level + 1;
        if !ahead {
            self.levels.truncate(next);
        } else if next < self.levels.len() {
            let known = self.level(next);
            let updated = newest(known, Arc::clone(&link)).or_bug(Bug::FarLinkKept, || known.cloned().unwrap_or(link));
            self.levels[next] = Some(updated);
        } else if next < MAX_LEVELS {
            self.levels.push(Some(link));
        }
    }

    /// Drops the links to an unresponsive group. The link to this group's successor is kept, because that link changes
    /// only with the replicated state.
    pub fn forget(&mut self, group: GroupId) {
        for level in self.levels.iter_mut().skip(1) {
            level.take_if(|link| link.group == group);
        }
    }

    /// Returns the next hop toward `position` from the group that owns the range `own`. The hop is the linked group
    /// whose range start most closely precedes `position`. Each hop gets strictly closer only if the range starts in
    /// the links are up to date. Callers whose links can be stale use [`super::Search`] instead.
    #[must_use]
    pub fn next_hop(&self, own: &KeyRange, position: &Position) -> Hop<'_> {
        if own.contains(position) {
            return Hop::Here;
        }
        let between = |link: &&Arc<Descriptor>| {
            let start = &link.range.start;
            start != &own.start && distance_from(&own.start, start) <= distance_from(&own.start, position)
        };
        let best = self.links().filter(between).max_by_key(|link| closeness(position, &link.range.start));
        best.map_or(Hop::NoRoute, Hop::Forward)
    }
}
