//! Decides whether this node may take part in its cluster, from the handshakes of its peers.
//!
//! ```text
//! Starting --- all peers have answered or failed ---> Active
//!     |                                               |   ^
//!     +------------> Held <--- a witness's handshake -+   |
//!                     | +-- the groups need this node, and all their voters are present
//!                     +---- the groups have a majority without this node: it gives up its ID
//! ```

use super::Node;
use crate::effects::Effects;
use crate::group::Configuration;
use crate::lineage::{Hold, Lineage, Progress, Standing};
use crate::planted::{Bug, OrBug};
use crate::readiness::Membership;
use crate::replica::Replica;
use crate::time::{Instant, Now};
use crate::types::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a restarted node waits for a peer that neither answers nor refuses the connection.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which a held node asks its peers for their state.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// How long a peer's handshake describes that peer.
const ANSWER_LIFETIME: Duration = Duration::from_secs(2);

/// How long a conflict is reported after its last handshake. Both sides retry more often than this.
const CONFLICT_LIFETIME: Duration = Duration::from_secs(5);

/// The maximum number of conflicts that are reported at once.
const MAX_CONFLICTS: usize = 64;

/// The maximum number of unknown addresses that a held node probes in one round because they have probed it.
const MAX_CALLERS: usize = 64;

/// A peer that this node refuses because of the peer's disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The peer's ID.
    pub node: NodeId,
    /// The peer's advertised address.
    pub address: String,
    /// The reason why the peer has stopped, or `None` if it continues as part of another copy of the cluster.
    pub hold: Option<Hold>,
}

/// A peer's recent handshake, as far as it matters to a held node.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) at: Instant,
    pub(super) address: String,
    /// True if the peer is active, and is not itself a restored node.
    pub(super) is_intact: bool,
    /// True if the peer is intact and all its groups have leaders, so that the held node can rely on its copies.
    pub(super) is_working: bool,
    /// True if the held node must not resume beside this peer.
    pub(super) objects: bool,
}

/// The node's evidence about rollbacks and copies, and the state of its exchange with peers.
#[derive(Debug, Default)]
pub(super) struct Witness {
    pub(super) lineage: Lineage,
    pub(super) position: u64,
    /// The addresses that a restarted node waits for, even if it is held meanwhile. It is `None` after that wait.
    awaited: Option<BTreeSet<String>>,
    /// The time at which a starting node stops waiting. It is `None` until the node has sent its probes.
    start_by: Option<Instant>,
    probe_at: Instant,
    /// The time at which this process last resumed after a hold.
    resumed_at: Instant,
    pub(super) answers: BTreeMap<NodeId, Answer>,
    /// The addresses that have probed this held node since its last probes.
    callers: BTreeSet<String>,
    /// True if the stored evidence has a hold.
    is_hold_stored: bool,
    /// The peers to which this process has been connected, each with the nonces of the boots before the known one.
    pub(super) met: BTreeMap<NodeId, Vec<u64>>,
    /// The local groups that have had a leader in this boot.
    served: BTreeSet<GroupId>,
    /// The restored nodes, possibly including this one. Their promises count only if all voters have promised.
    pub(super) restored: BTreeSet<NodeId>,
    conflicts: Vec<(Conflict, Instant)>,
}

impl Witness {
    pub(super) fn note_answer(&mut self, node: NodeId, answer: Answer) {
        self.answers.retain(|_, known| answer.at.since(known.at) < ANSWER_LIFETIME);
        self.answers.insert(node, answer);
    }

    pub(super) fn note_caller(&mut self, address: &str) {
        if self.callers.len() < MAX_CALLERS {
            self.callers.insert(address.to_owned());
        }
    }

    pub(super) fn note_conflict(&mut self, conflict: Conflict, now: Instant) {
        self.conflicts.retain(|(known, at)| known.address != conflict.address && now.since(*at) < CONFLICT_LIFETIME);
        if self.conflicts.len() < MAX_CONFLICTS {
            self.conflicts.push((conflict, now));
        }
    }

    pub(super) fn set_restored(&mut self, node: NodeId, is_restored: bool) {
        if is_restored {
            self.restored.insert(node);
        } else {
            self.restored.remove(&node);
        }
    }
}

impl Node {
    /// Supplies the stored evidence, and the position that the log had before this boot wrote to it. Call this once,
    /// after [`Self::set_advertised_address`] and before any input from a peer.
    pub fn load_lineage(&mut self, mut lineage: Lineage, position: u64) {
        let (own, origin) = (self.record.node, &self.bootstrap.origin);
        // Evidence that is missing, or older than the log, is completed from the groups' configurations.
        for (member, _) in self.members() {
            let (node, address) = (member.node, member.address.clone());
            if node == own && lineage.address.is_empty() {
                lineage.address = address;
            } else if node != own && lineage.sighting(node).is_none() {
                lineage.sight(node, 0, 0, address);
            }
        }
        if lineage.address.is_empty() {
            lineage.address.clone_from(&origin.address);
        }
        lineage.begin(self.record.boot, position);
        let seeds = origin.founders.iter().chain(&origin.seeds).cloned().collect();
        lineage.locate(&origin.address, seeds, self.members().map(|(member, _)| member.address.clone()));
        self.witness.set_restored(own, lineage.is_restored);
        self.note_lineage_stored(&lineage);
        (self.witness.lineage, self.witness.position) = (lineage, position);
        let mut addresses = self.witness_addresses();
        let asks = (self.record.cluster.is_some() && !addresses.is_empty()).or_bug(Bug::StartsWithoutProbes, || false);
        // A clone that has kept its original's settings finds the original at its own advertised address.
        addresses.insert(self.bootstrap.origin.address.clone());
        self.witness.awaited = asks.then_some(addresses);
    }

    /// Returns the evidence, which the I/O layer stores soon after each change.
    #[must_use]
    pub fn lineage(&self) -> &Lineage {
        &self.witness.lineage
    }

    /// Tells the node which evidence is durable. A node resumes only after its hold is, because its witnesses forget
    /// the rollback when it resumes. The I/O layer closes the node's connections before it stores a hold, so that the
    /// peers learn of a restored node from a handshake.
    pub fn note_lineage_stored(&mut self, stored: &Lineage) {
        self.witness.is_hold_stored = stored.is_held();
    }

    /// Records the log's fsynced position. Call this before the [`crate::Input::Synced`] of the same fsync.
    pub fn note_position(&mut self, position: u64) {
        self.witness.position = position;
    }

    /// Returns this node's progress. The I/O layer sends each change to a peer together with the next messages.
    #[must_use]
    pub fn progress(&self) -> Progress {
        Progress { nonce: self.nonce, position: self.witness.position, is_restored: self.witness.lineage.is_restored }
    }

    /// Records the progress that a connected peer has sent.
    pub fn note_progress(&mut self, from: NodeId, progress: Progress) {
        let Some(known) = self.witness.lineage.sighting_mut(from).filter(|it| it.nonce == progress.nonce) else {
            return;
        };
        known.position = known.position.max(progress.position);
        if !progress.is_restored {
            self.witness.restored.remove(&from);
        }
    }

    /// Returns this node's standing.
    #[must_use]
    pub fn standing(&self) -> Standing {
        match self.witness.lineage.hold {
            Some(hold) => Standing::Held { hold },
            None if self.witness.awaited.is_some() => Standing::Starting,
            None => Standing::Active,
        }
    }

    /// Returns true if this node exchanges messages with its peers.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.standing() == Standing::Active
    }

    /// Returns the peers that this node currently refuses.
    pub fn conflicts(&self, now: Instant) -> impl Iterator<Item = &Conflict> {
        self.witness.conflicts.iter().filter(move |(_, at)| now.since(*at) < CONFLICT_LIFETIME).map(|(it, _)| it)
    }

    /// Records that a handshake with an address from [`Effects::dials`] has ended, whatever its result.
    pub fn on_dial_ended(&mut self, address: &str) {
        if let Some(awaited) = &mut self.witness.awaited {
            awaited.remove(address);
            self.witness.awaited.take_if(|awaited| awaited.is_empty());
        }
    }

    /// Returns the addresses at which a witness or a twin of this node may answer.
    fn witness_addresses(&self) -> BTreeSet<String> {
        let (lineage, origin) = (&self.witness.lineage, &self.bootstrap.origin);
        let members = self.members().filter_map(|(member, _)| Some(&lineage.sighting(member.node)?.address));
        let stored = members.chain([&lineage.address]).filter(|address| !lineage.is_former(address));
        let recent = self.witness.answers.values().map(|answer| &answer.address);
        let all = stored.chain(recent).chain(&self.witness.callers).chain(&lineage.seeds);
        all.filter(|address| **address != origin.address && !address.is_empty()).cloned().collect()
    }

    /// Returns the time of the next tick of a node that is not active.
    pub(super) fn standing_deadline(&self) -> Instant {
        match self.standing() {
            Standing::Starting => self.witness.start_by.unwrap_or_default(),
            Standing::Active | Standing::Held { .. } => self.witness.probe_at,
        }
    }

    pub(super) fn tick_standing(&mut self, now: Now, effects: &mut Effects) {
        if now.instant < self.standing_deadline() {
            return;
        }
        let start_by = *self.witness.start_by.get_or_insert(now.instant.after(START_TIMEOUT));
        if now.instant >= start_by.after(self.network.round_trips.handshake_time()) {
            self.witness.awaited = None;
        }
        if self.is_active() {
            return;
        }
        self.witness.probe_at = now.instant.after(PROBE_INTERVAL);
        let mut addresses = self.witness_addresses();
        addresses.extend(self.witness.awaited.iter().flatten().cloned());
        effects.dials.extend(addresses);
        self.witness.callers.clear();
    }

    /// Stops this node. An existing hold is replaced only by one that rules out resuming.
    pub(super) fn hold(&mut self, hold: Hold, effects: &mut Effects) {
        match self.witness.lineage.hold {
            None => {}
            Some(Hold::RolledBack { .. }) if !matches!(hold, Hold::RolledBack { .. }) => {}
            Some(Hold::LostVote { .. }) if hold == Hold::Copy || hold.is_final() => {}
            Some(_) => return,
        }
        self.witness.lineage.hold = Some(hold);
        self.witness.awaited = self.witness.awaited.take().or_bug(Bug::ResumesBeforeProbes, || None);
        for group in self.groups().collect::<Vec<GroupId>>() {
            self.with_replica(self.now, group, effects, |replica, cx| replica.step_down(None, cx));
        }
    }

    /// Ends the hold of a rolled-back or copied node, if the recent answers of its peers allow that.
    pub(super) fn review_hold(&mut self, effects: &mut Effects) {
        let Some(hold) = self.witness.lineage.hold.filter(|hold| !hold.is_final()) else { return };
        let (own, answers) = (self.record.node, &self.witness.answers);
        let groups = || self.memberships().filter_map(|replica| replica.state.configuration.as_ref());
        let has_majority = |group: &Configuration, counts: fn(&Answer) -> bool| {
            group.voters().filter(|voter| answers.get(&voter.node).is_some_and(counts)).count() >= group.majority()
        };
        let is_spare =
            answers.values().any(|it| it.is_working) && groups().all(|group| has_majority(group, |it| it.is_working));
        if is_spare.or_bug(Bug::GivesUpWithoutMajority, || true) {
            return self.abandon_id(effects);
        }
        let needy: Vec<&Configuration> = groups().filter(|group| !has_majority(group, |it| it.is_intact)).collect();
        let is_present = |node: NodeId| node == own || answers.contains_key(&node);
        let are_present = needy.iter().all(|group| group.voters().all(|voter| is_present(voter.node)));
        // Copies can hold each other before their originals have answered.
        let may_resume =
            matches!(hold, Hold::RolledBack { .. }) && self.witness.is_hold_stored && self.witness.awaited.is_none();
        if may_resume && !needy.is_empty() && are_present && !answers.values().any(|answer| answer.objects) {
            self.witness.lineage.resume();
            self.witness.restored.insert(own);
            self.witness.resumed_at = self.now.instant;
            self.witness.lineage.record_loss(own, self.now.wall);
        }
    }

    /// Updates the evidence after the replica of `group` has handled inputs.
    pub(super) fn note_service(&mut self, group: GroupId) {
        if !self.has_leader(group) || !self.witness.served.insert(group) {
            return;
        }
        let (lineage, boot) = (&mut self.witness.lineage, self.record.boot);
        lineage.served = boot;
        lineage.address.clone_from(&self.bootstrap.origin.address);
        let configuration = self.replicas.get(&group).and_then(|replica| replica.state.configuration.as_ref());
        for member in configuration.into_iter().flat_map(|known| &known.members) {
            lineage.sighting_mut(member.node).into_iter().for_each(|sighting| sighting.served = boot);
        }
        if self.witness.served.len() > 2 * self.replicas.len() {
            self.witness.served.retain(|group| self.replicas.contains_key(group));
        }
    }

    /// Makes a restored node an ordinary one, once every replica has caught up with a leader. That leader has decided
    /// an entry of its own ballot, so a majority holds everything that this node may have forgotten.
    pub(super) fn note_caught_up(&mut self) {
        let is_fresh = |replica: &Replica| replica.state.read_gate.fresh() > Some(self.witness.resumed_at);
        if self.witness.lineage.is_restored && self.is_active() && self.memberships().all(is_fresh) {
            (self.witness.lineage.is_restored, self.witness.lineage.restored_in) = (false, self.record.boot);
            self.witness.lineage.is_revived.0 = false;
            self.witness.restored.remove(&self.record.node);
        }
    }

    /// Returns true if all groups of which this node is a member have a leader.
    pub(super) fn has_leaders(&self) -> bool {
        self.memberships().all(|replica| self.has_leader(replica.state.name.group))
    }

    fn has_leader(&self, group: GroupId) -> bool {
        self.leadership(group).is_some_and(|(leader, _)| leader.is_some())
    }

    pub(super) fn memberships(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().map(|replica| &**replica).filter(|it| Membership::of(it) == Membership::Member)
    }
}
