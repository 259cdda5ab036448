//! Letting others lead: because the process is about to end, or because this node has no room for what clients write, or cannot read its disk.
//!
//! ```text
//!   SIGTERM ──► lets others lead, and serves on what is still asked here ──► HTTP has drained ──► takes nothing more ──► ends
//! ```

use super::Driver;
use scatter_core::Input;
use scatter_core::entry::Room;
use scatter_core::policy::Busy;
use scatter_core::time::Instant;
use scatter_core::types::{Ballot, GroupId, NodeId, RequestId};
use scatter_service::process::GRACE;
use std::time::Duration;

/// How long a node that takes nothing more waits for others to take over what it leads.
pub(super) const HAND_OVER_PATIENCE: Duration = Duration::from_secs(2);

/// What the log and the store may take after that.
const LAST_WRITES: Duration = Duration::from_secs(1);

const _: () = assert!(HAND_OVER_PATIENCE.as_millis() + LAST_WRITES.as_millis() < GRACE.as_millis());

/// How often a node that is about to end hands the same group over, should it still lead it, or again. Nodes that end together
/// would else pass it round without a pause.
const HAND_OVER_AGAIN: Duration = Duration::from_millis(500);

/// How often a node without room for clients' writes, or with a disk that cannot be read, tries to let others lead. They may be no
/// better off, and say so the same way.
const UNFIT_HAND_OVER_EVERY: Duration = Duration::from_secs(10);

/// How far the process is from its end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// Nobody asked for it.
    Serves,
    /// Others are to lead. What clients ask is still answered, by them if need be.
    StepsBack,
    /// Clients have been let go: what still comes is refused.
    Drains,
}

/// A group was handed over.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandedOver {
    /// The ballot in which this node led it.
    ballot: Ballot,
    /// When that was last under way.
    at: Instant,
}

impl Driver {
    /// A leader without room refuses every write of its groups, and one whose disk cannot be read refuses reads: others may do better.
    pub(super) fn hand_over_if_unfit(&mut self) {
        let now = crate::clock::instant();
        let is_unfit = self.room() < Room::Enough || self.serving.store.failed_to_read(UNFIT_HAND_OVER_EVERY);
        if is_unfit && self.stage == Stage::Serves && self.unfit_hand_over_at.is_none_or(|at| at <= now) {
            self.handed_over.clear();
            self.hand_over();
            if !self.handed_over.is_empty() {
                tracing::info!("this node has no room for writes, or cannot read its disk: it lets others lead");
                self.unfit_hand_over_at = Some(now.after(UNFIT_HAND_OVER_EVERY));
            }
        }
    }

    /// Who is to lead a group instead of this node: rather nobody whose node is full, about to be emptied, or not heard of.
    pub(super) fn heir(&self, group: GroupId) -> Option<NodeId> {
        self.node.successor(group, |node| self.hearsay.as_ref().is_none_or(|hearsay| hearsay.is_usable(node)))
    }

    /// The same, but after a try that came to nothing whoever has caught up, so that the group does not wait again for one who
    /// cannot.
    fn next_heir(&self, group: GroupId) -> Option<NodeId> {
        match self.handed_over.contains_key(&group) {
            true => self.node.successor(group, |_| true),
            false => self.heir(group),
        }
    }

    /// Lets others lead what this node leads. If that came to nothing, for the group was busy or the successor may not vote yet
    /// after its own restart, this node still leads or is elected again, and hands over again.
    pub(super) fn hand_over(&mut self) {
        let now = crate::clock::instant();
        // While a group waits for its heir to catch up it takes no writes, so it rests after that and not meanwhile.
        for (group, handed_over) in &mut self.handed_over {
            if self.node.busy(*group) == Some(Busy::HandingOver) {
                handed_over.at = now;
            }
        }
        let rests = |group: &GroupId| {
            self.handed_over.get(group).is_some_and(|handed_over| now.since(handed_over.at) < HAND_OVER_AGAIN)
        };
        let led: Vec<(GroupId, NodeId, Ballot)> = self
            .node
            .groups()
            .filter(|group| !rests(group))
            .filter_map(|group| Some((group, self.next_heir(group)?, self.node.leadership(group)?.1)))
            .collect();
        for (group, to, ballot) in led {
            self.handed_over.insert(group, HandedOver { ballot, at: now });
            self.next_request += 1;
            self.step(Input::HandOver { request: RequestId(self.next_request), group, to });
        }
    }

    /// Whether others lead what this node led. Only a later ballot tells: this node steps back before the message that asks
    /// its successor to stand has left.
    pub(super) fn is_relieved(&self) -> bool {
        self.handed_over.iter().all(|(group, led)| match self.node.leadership(*group) {
            Some((leader, ballot)) => leader.is_some_and(|leader| leader != self.node.id()) && ballot > led.ballot,
            None => true,
        })
    }

    /// The others need not find out that this node is gone.
    pub(super) fn say_goodbye(&mut self) {
        if let Some(hearsay) = &mut self.hearsay {
            hearsay.leave(crate::clock::instant());
        }
        self.send_gossip();
    }

    /// The last that the log hears.
    pub(super) fn settle(&mut self) {
        self.node.settle(crate::clock::now(), &mut self.effects);
        self.carry_out();
        self.release_behind();
        self.submit();
    }
}
