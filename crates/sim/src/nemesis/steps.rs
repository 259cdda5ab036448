//! Injects crashes and network partitions at an exact step of a group operation.
//!
//! The nemesis picks a random kind of step and waits until any group takes such a step. The fault then hits either the
//! host that took the step or one of the groups in the operation. In a group, the fault hits the leader or all voters.

use super::Action;
use crate::history::Time;
use crate::invariants::voters;
use crate::network::Cut;
use crate::plan::{MICROSECOND, MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::applier::ApplyOutput;
use scatter_core::durable::Write;
use scatter_core::entry::EntryKind;
use scatter_core::input::Input;
use scatter_core::ops::Pending;
use scatter_core::types::GroupId;

/// A step that a host takes in a group operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The host proposes an entry of this kind, which is not yet on any disk.
    Proposed(EntryKind),
    /// The host has durably accepted an entry of this kind.
    Accepted(EntryKind),
    /// The host has applied an entry of this kind, but may not have flushed it.
    Applied(EntryKind),
    /// A split has created the child's state machine on the host.
    ChildCreated,
    /// In a range transfer, the target group's state machine is waiting for the source group's data.
    Stalled,
    /// In a merge, the target group's state machine has taken over (imported) the data of the absorbed group.
    Imported,
    /// The host writes a replica's tombstone.
    Tombstoned,
}

/// The entry kinds used by group operations, membership changes and recovery.
const KINDS: [EntryKind; 8] = [
    EntryKind::Split,
    EntryKind::TransferBegin,
    EntryKind::TransferPrepare,
    EntryKind::TransferDecide,
    EntryKind::TransferResolve,
    EntryKind::Settle,
    EntryKind::Configuration,
    EntryKind::Recover,
];

/// The hosts that a step fault hits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victims {
    /// The host that took the step.
    Itself,
    /// The leader of one group in the operation.
    Leader {
        /// True to hit the other group instead of the group that took the step.
        other: bool,
    },
    /// All voters of one group in the operation.
    All {
        /// True to hit the other group instead of the group that took the step.
        other: bool,
    },
}

/// The effect of a step fault on its victims.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureMode {
    /// The victims crash and restart.
    Crash,
    /// The victims are temporarily partitioned from all other hosts.
    Partition,
    /// Messages from other hosts to the victims are temporarily dropped.
    DropInbound,
    /// Messages from the victims to other hosts are temporarily dropped.
    DropOutbound,
}

/// A fault tied to a step of a group operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StepFault {
    /// The step that triggers the fault.
    pub step: Step,
    /// The hosts that are hit.
    pub victims: Victims,
    /// The effect on the victims.
    pub mode: FailureMode,
}

impl StepFault {
    /// Returns every combination of step, victims and failure mode.
    pub fn all() -> impl Iterator<Item = Self> {
        let ways = || Victims::ALL.into_iter().flat_map(|victims| FailureMode::ALL.map(|mode| (victims, mode)));
        Step::all().flat_map(move |step| ways().map(move |(victims, mode)| Self { step, victims, mode }))
    }
}

impl FailureMode {
    const ALL: [Self; 4] = [Self::Crash, Self::Partition, Self::DropInbound, Self::DropOutbound];
}

impl Step {
    /// Returns all steps.
    pub fn all() -> impl Iterator<Item = Self> {
        let entries =
            KINDS.into_iter().flat_map(|kind| [Self::Proposed(kind), Self::Accepted(kind), Self::Applied(kind)]);
        entries.chain([Self::ChildCreated, Self::Stalled, Self::Imported, Self::Tombstoned])
    }
}

impl Victims {
    const ALL: [Self; 5] = [
        Self::Itself,
        Self::Leader { other: false },
        Self::Leader { other: true },
        Self::All { other: false },
        Self::All { other: true },
    ];
}

/// A fault that will be injected when a host next takes the given step of a group operation.
#[derive(Clone, Copy, Debug)]
pub struct ArmedFault {
    fault: StepFault,
    /// The delay between the step and the fault.
    after: Time,
}

impl World {
    /// Draws the next step fault.
    pub(super) fn arm_step_fault(&mut self) {
        let random = &mut self.nemesis.random;
        let kind = *random.pick(&KINDS);
        let step = match random.below(13) {
            0..3 => Step::Proposed(kind),
            3..6 => Step::Accepted(kind),
            6..9 => Step::Applied(kind),
            9 => Step::ChildCreated,
            10 => Step::Stalled,
            11 => Step::Imported,
            _ => Step::Tombstoned,
        };
        let step = self.plan.fault_step.unwrap_or(step);
        let other = random.permille(300);
        let victims = match random.below(3) {
            0 => Victims::Itself,
            1 => Victims::Leader { other },
            _ => Victims::All { other },
        };
        let after = if random.permille(500) { 0 } else { random.spread(MICROSECOND, 100 * MILLISECOND) };
        let random = &mut self.nemesis.random;
        let mode = if !self.plan.extra.is_empty() && random.permille(500) {
            *random.pick(&FailureMode::ALL)
        } else {
            FailureMode::Crash
        };
        let armed = ArmedFault { fault: StepFault { step, victims, mode }, after };
        self.note([31, 0, 0], || format!("armed: {armed:?}"));
        self.nemesis.armed = Some(armed);
    }

    /// Schedules the armed fault if `step` matches it. The fault takes effect after the current event.
    fn step_taken(&mut self, host: usize, group: GroupId, step: Step) {
        let Some(armed) = self.nemesis.armed.filter(|armed| armed.fault.step == step && !self.nemesis.stopped) else {
            return;
        };
        self.nemesis.armed = None;
        let victims = self.victims(host, group, armed.fault.victims);
        self.note([32, host as u64, group.0], || {
            format!("fault at {step:?} of group {group} on host {host}: {:?}, hosts {victims:?}", armed.fault)
        });
        self.at(self.now + armed.after, Event::Action(Action::InjectStepFault(victims, armed.fault)));
        if self.nemesis.random.permille(600) {
            self.arm_step_fault();
        }
    }

    fn victims(&self, host: usize, group: GroupId, victims: Victims) -> Vec<usize> {
        let of = |other: bool| if other { self.other_group(group).unwrap_or(group) } else { group };
        match victims {
            Victims::Itself => vec![host],
            Victims::Leader { other } => {
                let group = of(other);
                (0..self.hosts.len()).filter(|host| self.leads(*host, group)).collect()
            }
            Victims::All { other } => {
                let all = self.observer.configuration(of(other)).map(voters).unwrap_or_default();
                all.iter().filter_map(|node| self.directory.get(node).copied()).collect()
            }
        }
    }

    /// Returns the other group in the pending operation, or the successor if no operation is pending.
    fn other_group(&self, group: GroupId) -> Option<GroupId> {
        let state = self.observer.newest(group)?;
        Some(match state.pending.as_ref() {
            Some(Pending::Target { source, .. }) => source.group,
            Some(Pending::Source { target, .. }) => target.group,
            None => state.links.successor.group,
        })
    }

    /// Detects proposals and tombstones among the writes that a host submits to its log.
    pub(crate) fn watch_proposals(&mut self, host: usize, writes: &[Write]) {
        let Some(own) = self.hosts[host].node_id().filter(|_| self.nemesis.armed.is_some()) else { return };
        for write in writes {
            match write {
                Write::Accept { group, ballot, entries, .. } if ballot.node == own => {
                    entries.iter().for_each(|entry| self.step_taken(host, *group, Step::Proposed(entry.kind)));
                }
                Write::Tombstone { replica, .. } => self.step_taken(host, replica.group, Step::Tombstoned),
                _ => {}
            }
        }
    }

    /// Detects accepted entries among the writes that became durable.
    pub(crate) fn watch_synced(&mut self, host: usize, writes: &[Write]) {
        for write in writes {
            if let Write::Accept { group, entries, .. } = write {
                entries.iter().for_each(|entry| self.step_taken(host, *group, Step::Accepted(entry.kind)));
            }
        }
    }

    /// Detects steps among the applier's results.
    pub(crate) fn watch_applied(&mut self, host: usize, done: &ApplyOutput) {
        if self.nemesis.armed.is_none() {
            return;
        }
        for applied in &done.entries {
            self.step_taken(host, applied.group, Step::Applied(applied.entry.kind));
        }
        for input in &done.inputs {
            match input {
                Input::ChildCreated { child, .. } => self.step_taken(host, child.group, Step::ChildCreated),
                Input::Stalled { group, .. } => self.step_taken(host, *group, Step::Stalled),
                Input::Merged { into, .. } => self.step_taken(host, *into, Step::Imported),
                _ => {}
            }
        }
    }

    /// Crashes or partitions the victims of a step fault.
    pub(super) fn inject_step_fault(&mut self, victims: &[usize], fault: StepFault) {
        let is_running = victims.iter().any(|host| self.hosts[*host].process.is_some());
        if is_running && !self.nemesis.step_faults.contains(&fault) {
            self.nemesis.step_faults.push(fault);
        }
        if fault.mode == FailureMode::Crash {
            victims.iter().for_each(|host| self.crash_and_start(*host));
            return;
        }
        let others: Vec<usize> = (0..self.hosts.len()).filter(|host| !victims.contains(host)).collect();
        let pairs = || victims.iter().flat_map(|victim| others.iter().map(move |other| (*victim, *other)));
        let inbound =
            pairs().filter(|_| fault.mode != FailureMode::DropOutbound).map(|(victim, other)| (other, victim));
        let speak = pairs().filter(|_| fault.mode != FailureMode::DropInbound);
        let links: Vec<(usize, usize)> = inbound.chain(speak).collect();
        for (from, to) in &links {
            self.network.cut(*from, *to, Cut::Drop);
        }
        let end = self.now + self.nemesis.random.spread(50 * MILLISECOND, 6 * SECOND);
        self.at(end, Event::Action(Action::RestoreLinks(links, Cut::Drop)));
    }
}
