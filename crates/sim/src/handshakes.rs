//! The handshakes of nodes that are starting or held, and the storage of their evidence about rollbacks.

use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::effects::Effects;
use scatter_core::input::Input;
use scatter_core::lineage::{Ledger, Standing};
use scatter_core::message::{Hello, HelloError};
use scatter_core::types::NodeId;

/// The longest time for which the stored evidence lags behind, as in the node.
const LINEAGE_INTERVAL: Time = SECOND;

/// The time after which the operator replaces the disk of a node that is still held.
const OPERATOR_PATIENCE: Time = 20 * SECOND;

/// The maximum duration of a probe in runs with slow probes.
const MAX_PROBE_TIME: Time = 300 * MILLISECOND;

impl World {
    /// Passes a handshake to a host, and returns the host's verdict with the handshake that it adds to its reply.
    pub(crate) fn receive_hello(
        &mut self,
        host: usize,
        hello: &Hello,
        effects: &mut Effects,
    ) -> Option<(Result<(), HelloError>, Option<Hello>)> {
        let now = self.hosts[host].clock.now(self.now);
        let node = &mut self.hosts[host].process.as_mut()?.node;
        let reply = node.is_recorded().then(|| node.hello(Some(hello.from)));
        Some((node.check_hello(now, hello, effects), reply))
    }

    /// Passes the reply to a handshake to the host that dialled. Returns true if the two nodes are now connected.
    pub(crate) fn receive_reply(
        &mut self,
        host: usize,
        verdict: Result<(), HelloError>,
        reply: Option<&Hello>,
        effects: &mut Effects,
    ) -> bool {
        let now = self.hosts[host].clock.now(self.now);
        let Some(process) = &mut self.hosts[host].process else { return false };
        match (verdict, reply) {
            (Err(HelloError::Fenced), _) => process.node.on_rejected_as_fenced(reply, effects),
            (Err(HelloError::OtherNode | HelloError::OtherCluster), _) | (_, None) => {}
            (_, Some(reply)) => return process.node.check_hello(now, reply, effects).and(verdict).is_ok(),
        }
        false
    }

    /// Passes a host the changes of the ledger that a peer's process has sent with a message. Returns true if the
    /// message may follow.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn admit_ledger(
        &mut self,
        host: usize,
        sender: (NodeId, u64),
        ledger: &Ledger,
    ) -> Result<bool, InvariantViolation> {
        let now = self.hosts[host].clock.now(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(false) };
        let version = process.ledger_versions.entry(sender).or_default();
        let Some(changes) = ledger.changes_since(*version) else { return Ok(true) };
        let mut effects = Effects::default();
        let is_admitted = process.node.admit_ledger(now, sender.0, changes, &mut effects);
        if is_admitted {
            *version = ledger.version();
        }
        if !effects.is_empty() || !is_admitted {
            self.flush_and_execute(host, effects)?;
        }
        Ok(is_admitted)
    }

    /// Returns a host's handshake for `to`, if the host may send one.
    pub(crate) fn hello_of(&self, host: usize, to: Option<NodeId>) -> Option<Hello> {
        let node = &self.hosts[host].process.as_ref()?.node;
        node.is_recorded().then(|| node.hello(to))
    }

    /// Runs the probes of a starting node at once, unless the plan has slow probes. Most runs test something else, and
    /// would only be slower with a delay at every restart.
    pub(crate) fn finish_starting(&mut self, host: usize, effects: &mut Effects) -> CheckResult {
        let now = self.hosts[host].clock.now(self.now);
        let Some(process) = self.hosts[host].process.as_mut().filter(|_| !self.nemesis.has_slow_probes) else {
            return Ok(());
        };
        if process.node.is_recorded() && process.node.standing() == Standing::Starting {
            process.node.step(now, Input::Tick, effects);
            for address in std::mem::take(&mut effects.dials) {
                self.ask_about_history(host, &address, effects)?;
            }
        }
        Ok(())
    }

    /// Schedules the probe of a node that is not active.
    pub(crate) fn schedule_probe(&mut self, host: usize, address: String) {
        let at = self.now + self.random.below(MAX_PROBE_TIME);
        self.at(at, Event::Probe(host, self.hosts[host].epoch, address));
    }

    /// Runs a scheduled probe.
    pub(crate) fn on_probe(&mut self, host: usize, address: &str) -> CheckResult {
        let mut effects = Effects::default();
        self.ask_about_history(host, address, &mut effects)?;
        self.flush_and_execute(host, effects)
    }

    fn ask_about_history(&mut self, host: usize, address: &str, effects: &mut Effects) -> CheckResult {
        let is_linked = |other: &usize| !self.network.is_cut(host, *other) && !self.network.is_cut(*other, host);
        let answers = |other: &usize| self.hosts[*other].is_online() && self.hosts[*other].paused_until <= self.now;
        let target = self.addresses.get(address).copied().filter(is_linked).filter(answers);
        if self.is_stray(host, address, None) {
            return Ok(());
        }
        if let (Some(target), Some(hello)) = (target.filter(|target| *target != host), self.hello_of(host, None)) {
            let mut theirs = Effects::default();
            if let Some((verdict, reply)) = self.receive_hello(target, &hello, &mut theirs) {
                self.receive_reply(host, verdict, reply.as_ref(), effects);
            }
            if !theirs.is_empty() || !self.is_active(target) {
                self.flush_and_execute(target, theirs)?;
            }
        }
        if let Some(process) = &mut self.hosts[host].process {
            process.node.on_dial_ended(address);
        }
        Ok(())
    }

    /// Queues a handshake for a scenario that runs a second world, if `address` belongs to that world.
    pub(crate) fn is_stray(&mut self, host: usize, address: &str, to: Option<NodeId>) -> bool {
        let strays = self.nemesis.strays.as_mut().filter(|_| !self.addresses.contains_key(address));
        strays.map(|strays| strays.insert((host, address.to_owned(), to))).is_some()
    }

    /// Returns true if the host's node exchanges messages with its peers.
    pub(crate) fn is_active(&self, host: usize) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| process.node.is_active())
    }

    /// Stores a host's evidence periodically, and whenever the node's standing changes.
    pub(crate) fn store_lineage(&mut self, host: usize) {
        let target = &mut self.hosts[host];
        let Some(process) = &mut target.process else { return };
        let standing = process.node.standing();
        let (stored_at, stored_standing) = target.disk.lineage_stored.unwrap_or((0, Standing::Starting));
        if standing == stored_standing && self.now < stored_at + LINEAGE_INTERVAL {
            return;
        }
        target.disk.lineage.clone_from(process.node.lineage());
        process.node.note_lineage_stored(&target.disk.lineage);
        target.disk.lineage_stored = Some((self.now, standing));
        if standing != stored_standing && matches!(standing, Standing::Held { .. }) {
            process.connections.clear();
            let epoch = target.epoch;
            self.note([22, host as u64, 0], || format!("host {host} is {standing:?}"));
            self.at(self.now + OPERATOR_PATIENCE, Event::StillHeld(host, epoch));
        }
    }

    /// Replaces the disk of a rolled-back node that has found no working majority, as the manual tells operators to.
    /// That happens if most members that the node remembers have left.
    pub(crate) fn on_still_held(&mut self, host: usize) -> CheckResult {
        let is_lost = |node| self.nemesis.replaced.iter().any(|(_, lost)| *lost == node);
        if !self.is_active(host) && self.hosts[host].node_id().is_some_and(is_lost) {
            self.wipe(host);
            return self.start(host);
        }
        Ok(())
    }
}
