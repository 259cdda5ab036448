//! Reports and stores the core's findings about rolled-back and copied disks.

use super::Driver;
use crate::transport::Transport;
use scatter_core::lineage::{Hold, Standing};
use scatter_core::node::Conflict;
use scatter_core::types::NodeId;
use std::time::Duration;

/// How long a node reports that writes may have been lost.
const LOSS_REPORT_TIME: Duration = Duration::from_secs(24 * 60 * 60);

/// A finding about a rolled-back, copied, failing or too small disk, for the node's status and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskFinding {
    /// One of [`Self::KINDS`].
    pub kind: &'static str,
    /// The ID of the node that the finding is about.
    pub node: String,
    /// The description.
    pub text: String,
}

impl DiskFinding {
    /// The kinds of finding.
    pub const KINDS: [&'static str; 5] =
        ["held_node", "copied_cluster", "possibly_lost_writes", "failing_disk", Self::NO_SPACE];

    pub(super) const NO_SPACE: &'static str = "no_space_for_copy";

    fn of_conflict(Conflict { node, address, hold }: &Conflict) -> Self {
        let (kind, state) = match hold {
            Some(hold) => (Self::KINDS[0], format!("does not vote, because {}", cause(*hold))),
            None => (Self::KINDS[1], "runs in another copy of this cluster, and is refused".to_owned()),
        };
        Self { kind, node: node.to_string(), text: format!("node {node} at {address} {state}") }
    }

    fn of_failure(node: NodeId) -> Self {
        let text = format!("node {node} drains, because its disk keeps failing or has damage that it cannot repair");
        Self { kind: Self::KINDS[3], node: node.to_string(), text }
    }

    fn of_io_errors(node: NodeId) -> Self {
        let text = format!("node {node} rejects writes, because its disk reports I/O errors");
        Self { kind: Self::KINDS[3], node: node.to_string(), text }
    }

    fn of_loss(node: NodeId) -> Self {
        let text = format!("node {node} has served from a rolled-back disk: acknowledged writes may have been lost");
        Self { kind: Self::KINDS[2], node: node.to_string(), text }
    }
}

fn cause(hold: Hold) -> String {
    match hold {
        Hold::RolledBack { witness } => format!("its disk was rolled back: node {witness} has seen a later state"),
        Hold::LostVote { witness } => format!(
            "its disk was rolled back: node {witness} knows of a split, merge or change of members that the disk lacks"
        ),
        Hold::Overruled { node } => format!(
            "it has continued from the rolled-back disk of node {node}, while other nodes serve with a split, merge or \
             change of members that this disk lacks"
        ),
        Hold::Copy => "its disk is a copy of a node that is running".to_owned(),
        Hold::LateWitness { node } => {
            format!("it may hold writes that the cluster lost when the disk of node {node} was rolled back")
        }
        Hold::Diverged { group } => format!("it holds writes that group {group} lost when a disk was rolled back"),
    }
}

impl Driver {
    /// Returns the reason why this node does not vote, if it is held.
    pub(super) fn describe_hold(&self) -> Option<String> {
        let Standing::Held { hold } = self.node.standing() else { return None };
        let outlook = match hold {
            Hold::RolledBack { .. } | Hold::Copy => "It keeps its data until its groups work without it",
            Hold::LostVote { .. } => "It keeps its data until its groups work without it, or an operator revives it",
            Hold::LateWitness { .. } | Hold::Diverged { .. } | Hold::Overruled { .. } => {
                "It keeps its data until an operator replaces or revives it"
            }
        };
        Some(format!("this node does not vote, because {}. {outlook}; see docs/how-to/disk-copies.md", cause(hold)))
    }

    /// Stores the evidence before the process exits.
    pub(super) fn save_lineage(&mut self) {
        self.lineage_file.close(self.node.lineage());
    }

    /// Stores the evidence if it has changed, and returns the current findings. Logs the new ones.
    pub(super) fn review_lineage(&mut self) -> Vec<DiskFinding> {
        if std::mem::replace(&mut self.standing, self.node.standing()) != self.standing {
            self.lineage_file.hurry();
            if let Some(hold) = self.describe_hold() {
                tracing::error!("{hold}");
                self.transport.iter().for_each(Transport::disconnect);
            }
        }
        self.lineage_file.update(self.node.lineage());
        self.node.note_lineage_stored(self.lineage_file.stored());
        let (now, lineage) = (crate::host::clock::now(), self.node.lineage());
        let is_recent = |at: u64| Duration::from_micros(now.wall.0.saturating_sub(at)) < LOSS_REPORT_TIME;
        let losses = lineage.losses().iter().filter(|it| is_recent(it.at.0)).map(|it| DiskFinding::of_loss(it.node));
        let mut findings = Vec::from_iter(self.node.conflicts(now.instant).map(DiskFinding::of_conflict).chain(losses));
        if let Standing::Held { hold } = self.standing {
            let own = Conflict { node: self.node.id(), address: self.identity.peer_address.clone(), hold: Some(hold) };
            findings.push(DiskFinding::of_conflict(&own));
        }
        findings.extend(self.is_disk_failing.then(|| DiskFinding::of_failure(self.node.id())));
        findings.extend(self.shortage_finding());
        findings.extend(self.is_blocked_by_io_errors().then(|| DiskFinding::of_io_errors(self.node.id())));
        let known = &self.serving.view.load().disk_findings;
        for finding in findings.iter().filter(|finding| !known.contains(finding)) {
            tracing::warn!(kind = finding.kind, "{}", finding.text);
        }
        findings
    }
}
