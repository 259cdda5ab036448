//! Simulated disk I/O: fsyncs and reads of the log, and flushes of the data store.

use crate::history::Time;
use crate::invariants::{CheckResult, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::effects::LogRead;
use scatter_core::entry::DiskSpace;
use scatter_core::input::Input;
use scatter_core::types::{GroupId, Slot};
use std::time::Duration;

/// The delay before a store flush is retried when an injected fault is suppressing flushes.
const FLUSH_RETRY_DELAY: Time = 50 * MILLISECOND;

impl World {
    /// Reports a change in free disk space to a host's event loop.
    pub(crate) fn report_disk_space(&mut self, host: usize, disk_space: DiskSpace) -> CheckResult {
        self.input(host, Input::DiskSpace { disk_space })?;
        self.input(host, Input::LowDiskSpace { is_low: disk_space < DiskSpace::Enough })
    }

    pub(super) fn sync_time(&mut self, host: usize) -> Time {
        let speed = self.plan.speed;
        (speed.min_fsync + self.random.below(speed.fsync_jitter + 1)) * self.hosts[host].disk_slowness
            + self.hosts[host].delays.fsync()
    }

    pub(super) fn begin_sync(&mut self, host: usize) {
        if self.hosts[host].disk.begin_sync() > 0 {
            let at = (self.now + self.sync_time(host)).max(self.hosts[host].disk_hangs_until);
            self.hosts[host].delays.fsyncs.add(Duration::from_nanos(at - self.now));
            let epoch = self.hosts[host].epoch;
            self.at(at, Event::SyncEnd(host, epoch));
        }
    }

    /// Completes an fsync, starts the next one, and reports the durable writes to the event loop.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn sync_end(&mut self, host: usize) -> CheckResult {
        let (hangs, epoch) = (self.hosts[host].disk_hangs_until, self.hosts[host].epoch);
        if hangs > self.now {
            self.at(hangs, Event::SyncEnd(host, epoch));
            return Ok(());
        }
        if std::mem::take(&mut self.hosts[host].sync_fails) {
            // The disk's contents are unknown after a failed fsync, so the process exits.
            self.crash(host);
            let at = self.now + self.random.below(2 * SECOND);
            self.at(at, Event::Action(crate::nemesis::Action::Start(host)));
            return Ok(());
        }
        let done = self.hosts[host].disk.end_sync();
        for (_, writes) in &done {
            self.observer.on_durable(&self.hosts[host].disk.log, writes);
            self.observer.on_bindings(writes)?;
            self.watch_synced(host, writes);
        }
        let target = &mut self.hosts[host];
        if let Some(process) = &mut target.process {
            process.node.note_position(target.disk.log.position);
        }
        self.begin_sync(host);
        match done.last() {
            Some((write, _)) => self.input(host, Input::Synced { write: *write }),
            None => Ok(()),
        }
    }

    /// Completes a read of old entries from a host's log.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn log_read(&mut self, host: usize, read: LogRead) -> CheckResult {
        let LogRead { group, to, first, last, bytes } = read;
        let entries = self.hosts[host].disk.log.read(group, first, last, bytes);
        for (slot, entry) in (first.0..).zip(&entries) {
            self.observer.check_log_entry(host, group, Slot(slot), entry)?;
        }
        self.input(host, Input::LogRead { group, to, first, entries })
    }

    /// Starts a flush of a host's data store.
    ///
    /// # Errors
    /// Never fails.
    pub fn flush_begin(&mut self, host: usize) -> CheckResult {
        let epoch = self.hosts[host].epoch;
        let mark = self.hosts[host].disk.store.written();
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        if self.is_flush_suppressed(host) {
            self.at(self.now + FLUSH_RETRY_DELAY, Event::FlushBegin(host, epoch));
            return Ok(());
        }
        let slots = process.applier.applied_slots();
        let took = self.random.spread(MILLISECOND, 300 * MILLISECOND);
        self.at(self.now + took, Event::FlushEnd(host, epoch, mark, slots));
        Ok(())
    }

    /// Completes a flush of a host's data store and schedules the next one.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn flush_end(&mut self, host: usize, mark: u64, slots: Vec<(GroupId, Slot)>) -> CheckResult {
        let epoch = self.hosts[host].epoch;
        if let Err(error) = self.hosts[host].disk.store.flush_through(mark) {
            return require(21, false, || format!("host {host} cannot flush: {error}"));
        }
        let next = self.now + self.plan.speed.flush_interval / 2 + self.random.below(self.plan.speed.flush_interval);
        self.at(next, Event::FlushBegin(host, epoch));
        for (group, slot) in slots {
            let Some(process) = &self.hosts[host].process else { return Ok(()) };
            if process.applier.machine(group).is_some() {
                let flushed = self.hosts[host].flushed.entry(group).or_default();
                *flushed = (*flushed).max(slot);
                self.input(host, Input::Flushed { group, slot })?;
            }
        }
        Ok(())
    }
}
