//! Drives the workload's reads through the steps of [`ReplicaRead`], and may pause a reader between any two.

use crate::host::{PendingRequest, ReadStep, ReplicaView, Work};
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::member_reads::Reads;
use crate::plan::{MICROSECOND, SECOND};
use crate::workload::Answer;
use crate::world::{Event, World};
use scatter_core::command::Found;
use scatter_core::effects::{Refused, Reply};
use scatter_core::group::read_served;
use scatter_core::serving::{ReadBasis, ReplicaLookup, ReplicaRead};
use scatter_core::store::{Store, StoreError};

/// Whether a reader can take its next step immediately.
enum Progress {
    Continue,
    Stop,
}

impl World {
    /// Passes the event loop's reply to a waiting reader.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn read_answered(&mut self, host: usize, reader: u64, reply: Reply) -> CheckResult {
        match reply {
            Reply::ReadNow { .. } if self.plan.reads == Reads::AtLeader => {
                self.queue_work(host, Work::Read(reader));
                Ok(())
            }
            Reply::ReadNow { .. } => {
                let process = self.hosts[host].process.as_mut();
                if let Some(waiting) = process.and_then(|process| process.readers.get_mut(&reader)) {
                    (waiting.is_confirmed, waiting.step) = (true, ReadStep::Confirmed);
                }
                self.run_reader(host, reader)
            }
            Reply::Refused(refused) => self.reject_read(host, reader, refused),
            Reply::Lost | Reply::Done | Reply::GroupCreated { .. } => {
                self.reject_read(host, reader, Refused::GivenUp("unexpected reply to a read".to_owned()))
            }
        }
    }

    fn reject_read(&mut self, host: usize, reader: u64, refused: Refused) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if let Some(reader) = process.readers.remove(&reader) {
            self.reply_to_client(host, reader.worker, reader.attempt, Answer::Refused(refused));
        }
        Ok(())
    }

    /// Runs a reader step by step until it pauses or finishes.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_reader(&mut self, host: usize, number: u64) -> CheckResult {
        loop {
            match self.reader_step(host, number)? {
                Progress::Stop => return Ok(()),
                Progress::Continue => {}
            }
            if self.random.permille(self.plan.reader_pause_permille) {
                let at = self.now + self.random.spread(5 * MICROSECOND, SECOND);
                let epoch = self.hosts[host].epoch;
                self.at(at, Event::Reader(host, epoch, number));
                return Ok(());
            }
        }
    }

    fn reader_step(&mut self, host: usize, number: u64) -> Result<Progress, InvariantViolation> {
        let target = &mut self.hosts[host];
        let clock = target.clock.instant(self.now);
        let store = &target.disk.store;
        let Some(process) = &mut target.process else { return Ok(Progress::Stop) };
        let Some(reader) = process.readers.get(&number) else { return Ok(Progress::Stop) };
        let group = match reader.step {
            ReadStep::Confirmed => process.replica_for(&reader.key, Some(reader.group)).unwrap_or(reader.group),
            _ => reader.group,
        };
        let begin = |served: ReplicaView, basis| {
            ReplicaRead::begin(basis, &served.gate).ok().map(|read| ReadStep::Checking(served, read))
        };
        let published = process.served.get(&group);
        let Some(reader) = process.readers.get_mut(&number) else { return Ok(Progress::Stop) };
        reader.group = group;
        let next = match std::mem::replace(&mut reader.step, ReadStep::AwaitingLoop) {
            ReadStep::AwaitingLoop => return Ok(Progress::Stop),
            ReadStep::Confirmed => published.and_then(|served| begin(served.clone(), ReadBasis::Confirmed)),
            ReadStep::New(basis) => match published {
                Some(served) => Some(ReadStep::Found(served.clone(), basis)),
                None => {
                    self.reject_read(host, number, Refused::NoReplica)?;
                    return Ok(Progress::Stop);
                }
            },
            ReadStep::Found(served, basis) => begin(served, basis),
            ReadStep::Checking(served, read) if !read.is_ready() => {
                let read = read.step(&served.context(published, clock), Some(&reader.key));
                read.ok().map(|read| ReadStep::Checking(served, read))
            }
            ReadStep::Checking(served, read) => {
                if let (Some(fresh), Some(machine)) = (read.fresh(), process.applier.machine(group)) {
                    self.observer.check_freshness(
                        group,
                        machine.state().applied,
                        target.clock.freshness_time(fresh),
                    )?;
                }
                // Record whether the group's data has moved within the store since the reader looked up its location.
                // If so, the reader's permit must fail the check in the next step.
                let moved = process.applier.readable_tablets(group).as_ref() != Some(&served.tablets);
                Some(ReadStep::Pinned(served, read, store.view(), moved))
            }
            ReadStep::Pinned(served, read, view, moved) => {
                let found = read_served(&view, &served.tablets, &reader.key).transpose();
                if let Some(found) = found.filter(|_| read.finish(&served.gate, || clock).is_ok()) {
                    require(27, !moved, || format!("host {host} reads group {group} from an outdated location"))?;
                    return self.read_done(host, number, found.map(|(found, _)| found));
                }
                None
            }
        };
        if let Some(step) = next {
            reader.step = step;
            return Ok(Progress::Continue);
        }
        if reader.is_confirmed {
            self.queue_work(host, Work::Read(number));
            return Ok(Progress::Stop);
        }
        // The read gate did not allow this read outside the event loop, so pass the read to the event loop. If the read
        // allows stale data, the event loop serves it only if this replica is the leader.
        let is_stale = reader.since.is_none();
        let pending = PendingRequest::Read { reader: number, since: self.now };
        let Some(request) = self.register_request(host, pending) else { return Ok(Progress::Stop) };
        let reads = if is_stale { Reads::AtLeader } else { self.plan.reads };
        self.input(host, reads.input(request, group))?;
        Ok(Progress::Stop)
    }

    /// Performs a read in the applier, after the read has been confirmed as safe to serve.
    ///
    /// # Errors
    /// I21: the store returns an error.
    pub fn read_in_applier(&mut self, host: usize, number: u64) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Some(reader) = process.readers.get(&number) else { return Ok(()) };
        let served = process.applier.readable_tablets(reader.group);
        if served.is_none_or(|served| served.find(&reader.key.position().0).is_none()) {
            return self.reject_read(host, number, Refused::NoReplica);
        }
        let found = process.applier.read(reader.group, &reader.key);
        self.read_done(host, number, found).map(|_| ())
    }

    fn read_done(
        &mut self,
        host: usize,
        number: u64,
        found: Result<Option<Found>, StoreError>,
    ) -> Result<Progress, InvariantViolation> {
        let found = match found {
            Ok(found) => found,
            Err(StoreError::Damaged) => {
                return self.reject_read(host, number, Refused::NoReplica).map(|()| Progress::Stop);
            }
            Err(error) => {
                require(21, false, || format!("host {host} cannot read: {error}"))?;
                None
            }
        };
        let Some(process) = &mut self.hosts[host].process else { return Ok(Progress::Stop) };
        if let Some(reader) = process.readers.remove(&number) {
            if let Some(since) = reader.since {
                self.observer.check_ownership(host, reader.group, &reader.key.position(), since)?;
                self.check_current(host, reader.group, since)?;
            }
            self.reply_to_client(host, reader.worker, reader.attempt, Answer::Found(found));
        }
        Ok(Progress::Stop)
    }
}
