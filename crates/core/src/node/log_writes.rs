//! Tracks each of the node's write batches until it is fsynced, and then runs the actions that waited for that fsync.

use super::index::groups_up_to;
use super::{AfterSync, Node};
use crate::durable::Write;
use crate::effects::{ApplierTask, Effects, Reply};
use crate::entry::DiskSpace;
use crate::planted::{Bug, OrBug};
use crate::time::Now;
use crate::types::WriteId;

impl Node {
    pub(super) fn on_synced(&mut self, now: Now, write: WriteId, effects: &mut Effects) {
        while self.outstanding.front().is_some_and(|batch| batch.write <= write) {
            self.outstanding.pop_front();
        }
        self.reset_reserve();
        self.votes.on_synced(write);
        while let Some((first, what)) = self.after_sync.front().copied() {
            if first > write {
                break;
            }
            self.after_sync.pop_front();
            match what {
                AfterSync::Boot => {
                    self.booted = true;
                    self.lease_on_disk = self.lease_on_disk.max(self.record.longest_lease_nanos);
                }
                AfterSync::Lease(nanos) => self.lease_on_disk = self.lease_on_disk.max(nanos),
                AfterSync::Bind => {
                    self.bootstrap.is_bound_on_disk = true;
                    self.send_bind(effects);
                }
                AfterSync::Bound(to) => {
                    self.bootstrap.is_bound_on_disk = true;
                    self.send_bound(to, effects);
                }
                AfterSync::Fenced(request) => effects.replies.push((request, Reply::Done)),
                AfterSync::Destroy(replica) => effects.tasks.push(ApplierTask::Destroy { replica }),
            }
        }
        for group in groups_up_to(&self.index.unsynced, write) {
            self.with_replica(now, group, effects, |replica, cx| replica.on_synced(write, cx));
        }
    }

    /// Allows the batches that are not yet fsynced to use the space reserved for a full disk. To unlock that space,
    /// this method queues a write of the node record behind them, because that record may always use the reserve.
    /// Without this write, a batch that hit the full disk would block the log for all groups until space is freed.
    pub(super) fn unblock_outstanding(&mut self, effects: &mut Effects) {
        let bytes: usize = self.outstanding.iter().map(|batch| batch.bytes).sum();
        if bytes > 0 && crate::paxos::disk_space::fits_reserve(bytes).or_bug(Bug::FullDiskBlocksLog, || false) {
            self.reserve_used += bytes;
            self.write_record(effects);
        }
    }

    /// Resets the count of bytes used from the log's reserved space, once the disk has free space again and all batches
    /// are fsynced.
    pub(super) fn reset_reserve(&mut self) {
        if self.disk_space > DiskSpace::Reserve && self.outstanding.is_empty() {
            self.reserve_used = 0;
        }
    }

    pub(crate) fn write_record(&self, effects: &mut Effects) {
        effects.writes.push(Write::Node { record: self.record.clone() });
    }

    /// Ensures that the current batch is not empty, so that there is an fsync for an action to wait for.
    pub(crate) fn force_write(&self, effects: &mut Effects) {
        if effects.writes.is_empty() {
            self.write_record(effects);
        }
    }
}
