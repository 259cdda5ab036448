//! Copies the pages of a cut into data files.

use super::blocking;
use super::cut::{Cut, Page};
use super::data_file::{self, Encoder};
use super::manifest::{FORMAT, FileEntry, Manifest, PLAIN_FORMAT, Summary};
use super::store::Store;
use crate::error::Failure;
use crate::keys::{Pacer, progress};
use crate::remote::Remote;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// The number of parts that are read at once. Each holds one page and one compressed file in memory.
const MAX_CONCURRENT_PARTS: usize = 4;
/// The nice value of the threads that compress and hash. A node may run on the same host.
const NICE: libc::c_int = 10;

/// Writes the data files, and returns the manifest that describes them.
pub(super) async fn copy(remote: &Remote, cut: &Cut, backup: &Store, rate: Option<u64>) -> Result<Manifest, Failure> {
    let (pacer, bar) = (Pacer::persistent(remote), progress("backing up", Some(cut.estimate().keys)));
    let (next_read, format) = (Cell::new(Instant::now()), Cell::new(PLAIN_FORMAT));
    let copier = Copier { pacer, cut, backup, bar, rate, next_read, format };
    let parts = stream::iter(0..cut.parts.len()).map(|part| copier.part(part)).buffer_unordered(MAX_CONCURRENT_PARTS);
    let mut files = tokio::select! {
        files = parts.try_concat() => files?,
        never = cut.keep_alive(remote) => match never {},
    };
    files.sort_by(|a, b| a.first.cmp(&b.first));
    let (keys, bytes) = (files.iter().map(|file| file.keys).sum(), files.iter().map(|file| file.bytes).sum());
    Ok(Manifest { format: copier.format.get(), summary: Summary { keys, bytes, ..cut.estimate() }, files })
}

struct Copier<'a> {
    pacer: Pacer<'a>,
    cut: &'a Cut,
    backup: &'a Store,
    bar: ProgressBar,
    /// The limit in bytes per second, and the time at which it allows the next read.
    rate: Option<u64>,
    next_read: Cell<Instant>,
    /// The lowest format that holds the pages read so far.
    format: Cell<u64>,
}

impl Copier<'_> {
    async fn part(&self, part: usize) -> Result<Vec<FileEntry>, Failure> {
        let (mut files, mut encoder) = (Vec::new(), Encoder::default());
        let mut cursor = Some(self.cut.parts[part].cursor.clone());
        while let Some(current) = cursor {
            let Page { lines, keys, next } = self.page(&current).await?;
            cursor = next;
            if data_file::has_meta(&lines) {
                self.format.set(FORMAT);
            }
            if keys > 0 {
                encoder = at_low_priority(move || encoder.push(&lines, keys).map(|()| encoder)).await?;
                self.bar.inc(keys);
            }
            if encoder.is_full() || (cursor.is_none() && !encoder.is_empty()) {
                let (full, name) = (std::mem::take(&mut encoder), data_file::name(part, files.len()));
                let (file, bytes) = at_low_priority(move || full.finish(name)).await;
                self.backup.put(&file.name, bytes).await?;
                files.push(file);
            }
        }
        Ok(files)
    }

    async fn page(&self, cursor: &str) -> Result<Page, Failure> {
        let started = Instant::now();
        let page = self.cut.page(&self.pacer, cursor).await?;
        if let Some(rate) = self.rate {
            let cost = Duration::from_secs_f64(page.lines.len() as f64 / rate as f64);
            self.next_read.update(|time| time.max(started) + cost);
            tokio::time::sleep_until(self.next_read.get()).await;
        }
        Ok(page)
    }
}

async fn at_low_priority<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    blocking(move || {
        // SAFETY: no pointers are passed. On Linux the calls affect only this thread, and a failure is harmless.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, libc::getpriority(libc::PRIO_PROCESS, 0).max(NICE)) };
        work()
    })
    .await
}
