//! The metrics of cuts and backups.

use prometheus::{Gauge, Registry};
use scatter_core::cut::{BackupRecord, RestorePointRecord};

/// The node's metrics of cuts and backups.
pub struct CutCounts {
    open: Gauge,
    backup_time: Gauge,
    backup_keys: Gauge,
    backup_bytes: Gauge,
    restore_point_time: Gauge,
    restore_point_due: Gauge,
    unfollow_time: Gauge,
}

impl CutCounts {
    pub(super) fn new() -> prometheus::Result<Self> {
        Ok(Self {
            open: Gauge::new("scatter_cuts_open", "Cuts for which this node keeps views of its data store.")?,
            backup_time: Gauge::new(
                "scatter_backup_last_success_timestamp_seconds",
                "Unix time of the data in the last complete backup, or 0 if this node knows of none.",
            )?,
            backup_keys: Gauge::new("scatter_backup_last_keys", "Keys in the last complete backup.")?,
            backup_bytes: Gauge::new("scatter_backup_last_bytes", "Size of the last complete backup's files.")?,
            restore_point_time: Gauge::new(
                "scatter_backup_restore_point_timestamp_seconds",
                "Unix time of the last restore point, or 0 if this node knows of no continuous backup.",
            )?,
            restore_point_due: Gauge::new(
                "scatter_backup_restore_point_due_timestamp_seconds",
                "Unix time after which the next restore point is overdue, or 0 if none is expected.",
            )?,
            unfollow_time: Gauge::new(
                "scatter_backup_unfollow_timestamp_seconds",
                "Unix time at which an operator ended the continuous backup, or 0.",
            )?,
        })
    }

    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        let gauges = [
            &self.open,
            &self.backup_time,
            &self.backup_keys,
            &self.backup_bytes,
            &self.restore_point_time,
            &self.restore_point_due,
            &self.unfollow_time,
        ];
        gauges.into_iter().try_for_each(|gauge| registry.register(Box::new(gauge.clone())))
    }

    pub(crate) fn set_open(&self, cuts: usize) {
        self.open.set(cuts as f64);
    }

    pub(crate) fn set_last_backup(&self, record: BackupRecord) {
        self.backup_time.set((record.time_ms / 1_000) as f64);
        self.backup_keys.set(record.keys as f64);
        self.backup_bytes.set(record.bytes as f64);
    }

    pub(crate) fn set_last_restore_point(&self, record: RestorePointRecord) {
        let times = record.due_ms().map_or([0, 0, record.time_ms], |due_ms| [record.time_ms, due_ms, 0]);
        let [time, due, end] = times.map(|ms| (ms / 1_000) as f64);
        self.restore_point_time.set(time);
        self.restore_point_due.set(due);
        self.unfollow_time.set(end);
    }
}
