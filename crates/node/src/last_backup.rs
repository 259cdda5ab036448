//! Publishes and persists the cluster's last complete backup, for monitoring.
//!
//! The file has one line, `time_ms keys bytes`. It is not fsynced, because every node with a replica keeps a copy.

use crate::serving::ServingState;
use scatter_core::cut::BackupRecord;
use std::path::PathBuf;
use tokio::sync::watch;

/// The name of the file in the data directory.
const NAME: &str = "last-backup";

/// The last complete backup that this node knows of.
#[derive(Default)]
pub struct LastBackup(watch::Sender<Option<BackupRecord>>);

impl LastBackup {
    /// Returns the record.
    #[must_use]
    pub fn get(&self) -> Option<BackupRecord> {
        *self.0.borrow()
    }

    /// Keeps the newer record, because a lagging replica can apply an old one late. A record from the future is always
    /// replaced, so that one wrong clock cannot hide later failures.
    fn update(&self, record: BackupRecord, now_ms: u64) -> bool {
        self.0.send_if_modified(|known| {
            let replaces = known.is_none_or(|known| known.time_ms < record.time_ms || known.time_ms > now_ms);
            *known = if replaces { Some(record) } else { *known };
            replaces
        })
    }
}

/// Notes a complete backup.
pub(crate) fn record(serving: &ServingState, record: BackupRecord) {
    if serving.last_backup.update(record, crate::clock::now().wall.0 / 1_000) {
        serving.counts.cuts.set_last_backup(record);
    }
}

/// Loads the file from the data directory, and returns a task that saves every later record.
pub fn load(serving: &ServingState, directory: PathBuf) -> impl Future<Output = ()> + use<> {
    let path = directory.join(NAME);
    if let Some(stored) = std::fs::read_to_string(&path).ok().as_deref().and_then(parse) {
        record(serving, stored);
    }
    let (mut records, temporary) = (serving.last_backup.0.subscribe(), path.with_extension("new"));
    async move {
        while records.changed().await.is_ok() {
            let Some(BackupRecord { time_ms, keys, bytes }) = *records.borrow_and_update() else { continue };
            let save = async {
                tokio::fs::write(&temporary, format!("{time_ms} {keys} {bytes}\n")).await?;
                tokio::fs::rename(&temporary, &path).await
            };
            if let Err(error) = save.await {
                tracing::warn!(path = %path.display(), %error, "cannot save the time of the last backup");
            }
        }
    }
}

fn parse(line: &str) -> Option<BackupRecord> {
    let mut numbers = line.strip_suffix('\n')?.split(' ').map(|word| word.parse().ok());
    Some(BackupRecord { time_ms: numbers.next()??, keys: numbers.next()??, bytes: numbers.next()?? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_record_wins_unless_it_is_from_the_future() {
        let last = LastBackup::default();
        for (time_ms, kept) in [(50, 50), (40, 50), (900, 900), (60, 60)] {
            last.update(BackupRecord { time_ms, keys: 0, bytes: 0 }, 100);
            assert_eq!(last.get().map(|record| record.time_ms), Some(kept));
        }
    }

    #[test]
    fn truncated_file_is_ignored() {
        assert_eq!(parse("1 2 34\n"), Some(BackupRecord { time_ms: 1, keys: 2, bytes: 34 }));
        assert_eq!(["", "1 2\n", "1 2 3"].map(parse), [None; 3]);
    }
}
