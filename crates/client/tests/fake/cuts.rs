//! The fake cluster's answers to the requests of cuts.

use super::{Cluster, GROUP};
use scatter_protocol::cut::{CutAction, CutCommand, CutOutcome, GroupMark, MissingView};
use scatter_protocol::scan::{Page, RowsBuilder};
use scatter_protocol::time::LogTime;
use scatter_protocol::types::{NodeId, Slot, Version};
use scatter_wire::{Epoch, ReadSource, Refusal, ReplyBody};
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
pub(crate) struct Cuts {
    /// The action of every command that reached the leader.
    pub(crate) actions: Vec<CutAction>,
    /// While set, the leader rejects all commands.
    pub(crate) refusal: Option<Refusal>,
    /// The outcomes of the next `Pin`s. Further ones succeed.
    pub(crate) pins: VecDeque<CutOutcome>,
    /// The nodes that have no view.
    pub(crate) missing: BTreeMap<NodeId, MissingView>,
    /// The node that received each request for a page.
    pub(crate) page_requests: Vec<NodeId>,
}

impl Cluster {
    pub(super) fn cut_command(&self, CutCommand { at, action }: &CutCommand) -> ReplyBody {
        let neighbour = self.described_neighbour().map(|(group, _)| group).filter(|group| *at >= group.range.start);
        let owner = neighbour.unwrap_or_else(|| self.descriptor());
        let mark = GroupMark {
            group: owner.group,
            slot: Slot(9),
            served: owner.range,
            range_version: owner.range_version,
            revision: Version(1000),
            clock: Version(0),
            members: owner.configuration.members.iter().map(|member| member.node).collect(),
            keys: 3,
            bytes: 33,
        };
        let mut cuts = self.cuts.lock();
        cuts.actions.push(action.clone());
        let outcome = match (cuts.refusal.clone(), action.step()) {
            (Some(refusal), _) => return self.reject(refusal),
            (None, CutAction::Hold { .. }) => CutOutcome::Held { mark, committed: Vec::new(), writers: Vec::new() },
            (None, CutAction::Pin { .. } | CutAction::PinAlone { .. }) => {
                cuts.pins.pop_front().unwrap_or(CutOutcome::Done { mark })
            }
            (None, _) => CutOutcome::Done { mark },
        };
        ReplyBody::Cut { outcome: Box::new(outcome) }
    }

    /// Returns a page with one row, whose version is the node's ID.
    pub(super) fn cut_page(&self, node: NodeId) -> ReplyBody {
        let mut cuts = self.cuts.lock();
        cuts.page_requests.push(node);
        if let Some(&missing) = cuts.missing.get(&node) {
            return ReplyBody::NoView { missing };
        }
        let mut rows = RowsBuilder::new(false);
        rows.push(b"key", Version(node.0), LogTime(1), None, b"value");
        let page = Page { rows: rows.finish(), rest: None };
        ReplyBody::Page { page, group: GROUP, epoch: Epoch::default(), path: ReadSource::Stale, staleness_ms: None }
    }
}
