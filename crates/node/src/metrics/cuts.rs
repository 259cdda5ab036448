//! The metrics of cuts and backups.

use prometheus::{Gauge, Registry};
use scatter_core::cut::BackupRecord;

/// The node's metrics of cuts and backups.
pub struct CutCounts {
    open: Gauge,
    backup_time: Gauge,
    backup_keys: Gauge,
    backup_bytes: Gauge,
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
        })
    }

    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        let gauges = [&self.open, &self.backup_time, &self.backup_keys, &self.backup_bytes];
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
}
