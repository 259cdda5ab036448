//! Writes and the commands of transactions pass the shipped admission control, with a tiny window and short timeouts.
//!
//! A refused command must have no effect. The linearizability check and the transaction oracle rely on that.

use crate::history::Time;
use crate::invariants::CheckResult;
use crate::plan::MILLISECOND;
use crate::world::{Event, World};
use bytes::Bytes;
use scatter_core::admission::{Controller, Demand, Request, Ticket, WindowLimits};
use scatter_core::effects::{Refused, Reply};
use scatter_core::input::Input;
use scatter_core::time::Instant;
use scatter_core::types::{GroupId, RequestId};
use std::collections::BTreeSet;
use std::time::Duration;

const LIMITS: WindowLimits =
    WindowLimits { min: 1, initial: 3, delay: Duration::from_millis(1), ..WindowLimits::STANDARD };
const QUEUE_BYTES: usize = 3 << 10;
const POLL_INTERVAL: Time = 5 * MILLISECOND;

/// A write that has reached a node.
#[derive(Debug)]
struct Write {
    request: RequestId,
    group: GroupId,
    command: Bytes,
    deadline: Time,
}

/// The admission control of one process.
#[derive(Debug)]
pub struct Admission {
    controller: Controller<Write>,
    started: Vec<(Ticket, Write)>,
    is_polling: bool,
}

impl Default for Admission {
    fn default() -> Self {
        Self { controller: Controller::new(LIMITS, QUEUE_BYTES), started: Vec::new(), is_polling: false }
    }
}

impl World {
    /// Proposes, queues or refuses a client's write.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn admit(&mut self, host: usize, request: RequestId, group: GroupId, command: Bytes) -> CheckResult {
        if !self.plan.has_admission || self.now >= self.plan.duration {
            return self.input(host, Input::Propose { request, group, command });
        }
        let (now, timeout) = (Instant(self.now), self.random.spread(MILLISECOND, self.plan.client_timeout / 3));
        let write = Write { request, group, command, deadline: self.now + timeout };
        let request = Request { sender: 0, group, demand: Demand::READ, timeout: Duration::from_nanos(timeout) };
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let controller = &mut process.admission.controller;
        match controller.try_start(now, request) {
            Some(ticket) => self.start_write(host, ticket, write)?,
            None => {
                if let Err(write) = controller.enqueue(now, request, write) {
                    self.refuse(host, &write)?;
                }
            }
        }
        self.schedule_admission(host);
        Ok(())
    }

    /// Ends the answered writes, withdraws the expired ones, and starts or refuses those that wait.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn poll_admission(&mut self, host: usize) -> CheckResult {
        let now = Instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Admission { controller, started, is_polling } = &mut process.admission;
        *is_polling = false;
        for (ticket, _) in started.extract_if(.., |(_, write)| !process.requests.contains_key(&write.request)) {
            controller.finish(now, ticket, true);
        }
        let expired = started.iter().filter(|(_, write)| write.deadline <= now.0);
        let expired: Vec<_> = expired.map(|(_, write)| (write.group, write.request)).collect();
        let mut refused = Vec::new();
        let admitted: Vec<_> = std::iter::from_fn(|| controller.next(now, |write| refused.push(write))).collect();
        for (group, request) in expired {
            self.input(host, Input::Withdraw { group, requests: BTreeSet::from([request]) })?;
        }
        refused.iter().try_for_each(|write| self.refuse(host, write))?;
        admitted.into_iter().try_for_each(|(ticket, write)| self.start_write(host, ticket, write))?;
        self.schedule_admission(host);
        Ok(())
    }

    fn start_write(&mut self, host: usize, ticket: Ticket, write: Write) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let input = Input::Propose { request: write.request, group: write.group, command: write.command.clone() };
        process.admission.started.push((ticket, write));
        self.input(host, input)
    }

    fn refuse(&mut self, host: usize, write: &Write) -> CheckResult {
        self.on_reply(host, write.request, Reply::Refused(Refused::Overloaded))
    }

    fn schedule_admission(&mut self, host: usize) {
        let epoch = self.hosts[host].epoch;
        let Some(admission) = self.hosts[host].process.as_mut().map(|process| &mut process.admission) else { return };
        let has_work = !admission.started.is_empty() || admission.controller.deadline().is_some();
        if has_work && !std::mem::replace(&mut admission.is_polling, true) {
            self.at(self.now + POLL_INTERVAL, Event::Admission(host, epoch));
        }
    }
}
