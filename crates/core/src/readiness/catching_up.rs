//! Whether the node has caught up since its start. Whoever restarts one node after the other waits for that: while this one still copies,
//! the next one may be needed for a majority.

use super::Membership;
use crate::message::{Message, PeerMessage};
use crate::node::ReplicaStatus;
use crate::time::Instant;
use crate::types::{GroupId, Slot};
use std::collections::BTreeMap;
use std::time::Duration;

/// How much later than the first leader the others may be heard of. A group that has none by then is not waited for: the node can serve
/// its others.
const LEADERS_PATIENCE: Duration = Duration::from_secs(5);

/// For how long a leader is listened to: the first that comes of it may have waited for this node since long before.
const HEARD_FOR: Duration = Duration::from_millis(250);

/// What a leader had decided when it was first heard, and when that was.
type Heard = Option<(Slot, Instant)>;

/// What the replicas that were here at the start have yet to apply. What comes later does not count, or a busy node would never be done.
#[derive(Debug)]
pub struct CatchingUp {
    /// Each group with what was heard of it.
    awaited: BTreeMap<GroupId, Heard>,
    /// When some leader was first heard.
    heard_at: Option<Instant>,
    /// The time of the first check.
    started_at: Option<Instant>,
}

impl CatchingUp {
    /// Waits for these groups.
    pub fn new(groups: impl Iterator<Item = GroupId>) -> Self {
        Self { awaited: groups.map(|group| (group, None)).collect(), heard_at: None, started_at: None }
    }

    /// What a message says is decided, if that is asked for.
    pub fn listen(&self, message: &PeerMessage) -> Option<(GroupId, Slot)> {
        if self.awaited.is_empty() {
            return None;
        }
        let PeerMessage::Replica { envelope } = message else { return None };
        let Message::Accept { decided, .. } = envelope.message else { return None };
        let group = envelope.to.group;
        self.awaited.contains_key(&group).then_some((group, decided))
    }

    /// The group's leader has so much decided.
    pub fn hear(&mut self, group: GroupId, decided: Slot, now: Instant) {
        let Some(heard) = self.awaited.get_mut(&group) else { return };
        let (through, at) = heard.get_or_insert((decided, now));
        if now.since(*at) < HEARD_FOR {
            *through = decided.max(*through);
        }
    }

    /// Looks at how the replicas stand. Returns what is still awaited, in words; once that is nothing it stays nothing.
    pub(super) fn look(&mut self, replicas: &[ReplicaStatus], now: Instant) -> Option<String> {
        if self.awaited.is_empty() {
            return None;
        }
        let is_late = now.since(*self.started_at.get_or_insert(now)) >= LEADERS_PATIENCE;
        let mut left = BTreeMap::new();
        for status in replicas.iter().filter(|status| status.membership != Membership::Former) {
            let Some(known) = self.awaited.get(&status.replica.group) else { continue };
            if is_late && status.membership == Membership::Invited && known.is_none() {
                continue;
            }
            let leads = (status.role == "leader").then_some((status.decided, Instant::default()));
            let heard = known.or(leads);
            if heard.is_some() {
                self.heard_at.get_or_insert(now);
            }
            if heard.is_none_or(|(through, at)| status.applied < through || now.since(at) < HEARD_FOR) {
                left.insert(status.replica.group, (heard, status.applied));
            }
        }
        if self.heard_at.is_some_and(|at| at.after(LEADERS_PATIENCE) <= now) {
            left.retain(|_, (heard, _)| heard.is_some());
        }
        self.awaited = left.iter().map(|(group, (heard, _))| (*group, *heard)).collect();
        in_words(&left)
    }
}

fn in_words(left: &BTreeMap<GroupId, (Heard, Slot)>) -> Option<String> {
    let groups = left.len();
    let lags = left.iter().find_map(|(group, (through, applied))| Some((group, (*through)?.0, applied)));
    (groups > 0).then(|| match lags {
        Some((group, through, applied)) => format!(
            "the node catches up with {groups} of its groups: of {group} it has applied {applied} of the {through} entries that were \
             decided when it came back"
        ),
        None => format!("the node waits to hear from the leaders of {groups} of its groups"),
    })
}
