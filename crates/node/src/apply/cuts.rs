//! Hands out and expires the views of cuts on the apply thread.

use super::Worker;
use crate::storage::rocks::RocksView;
use scatter_core::cut::{CutCursor, CutScope, CutView, MissingView};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A request for the view that a cursor refers to.
pub struct ViewRequest {
    pub(crate) scope: Option<CutScope>,
    pub(crate) cursor: CutCursor,
    pub(crate) reply: oneshot::Sender<Result<Arc<CutView<RocksView>>, MissingView>>,
}

impl std::fmt::Debug for ViewRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.cursor.fmt(f)
    }
}

impl Worker {
    /// Drops expired cuts, and updates the metrics of cuts and backups. Returns the time until the next expiry.
    pub(super) fn maintain_cuts(&mut self) -> Option<Duration> {
        if let Some(record) = self.applier.take_backup_record() {
            crate::data_dir::last_backup::record(&self.serving, record);
        }
        if let Some(record) = self.applier.take_restore_point_record() {
            crate::data_dir::last_backup::record_restore_point(&self.serving, record);
        }
        let now = (self.applier.open_cuts().len() > 0).then(crate::host::clock::instant);
        let next = now.and_then(|now| Some(self.applier.expire_cuts(now)?.since(now)));
        self.serving.counts.cuts.set_open(self.applier.open_cuts().len());
        next
    }

    /// Drops all cuts, so that the store can reclaim the space of overwritten and deleted keys.
    pub(super) fn drop_cuts(&mut self) {
        for cut in self.applier.open_cuts() {
            tracing::warn!(%cut, "dropping this node's views of a cut, because disk space is low");
            self.has_uncompacted_deletes = true;
        }
        self.applier.drop_cuts();
    }
}
