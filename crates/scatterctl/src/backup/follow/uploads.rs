//! Change files on their way to the target. They wait in temporary files, so that an outage costs no memory.

use super::gap;
use super::refusals::{Refusals, is_permanent};
use crate::backoff::Backoff;
use crate::backup::change_file::Name;
use crate::backup::store::Store;
use crate::backup::temporary_error;
use crate::error::Failure;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;

/// The maximum number of waiting files of one chain. The follower stops reading its watches at this limit.
pub(super) const MAX_QUEUED_FILES: usize = 256;

pub(super) struct Upload {
    pub(super) name: Name,
    file: File,
    bytes: usize,
}

impl Upload {
    pub(super) fn new((name, content): (Name, Vec<u8>)) -> io::Result<Self> {
        let mut file = tempfile::tempfile()?;
        file.write_all(&content)?;
        Ok(Self { name, file, bytes: content.len() })
    }

    /// Retries until the file is durable in `chain`. A temporary error means that a new chain can help.
    pub(super) async fn store(&self, chain: &Store, is_backlog: bool) -> Result<(), Failure> {
        let (mut backoff, refusals) = (Backoff::default(), Refusals::default());
        loop {
            let mut content = vec![0; self.bytes];
            self.file.read_exact_at(&mut content, 0).map_err(temporary_error)?;
            let Err(failure) = chain.put(&self.name.to_string(), content).await else { return Ok(()) };
            if matches!(chain, Store::Folder(dir) if dir.try_exists().is_ok_and(|exists| !exists)) {
                return Err(gap(failure.text));
            }
            // The changes that were missed since the last run can need more space than a full backup.
            if is_backlog && is_permanent(&failure) {
                return Err(gap(failure.text));
            }
            if refusals.is_final(&failure) {
                return Err(failure);
            }
            backoff.pause(&failure).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn upload_ends_with_the_cause_of_a_lasting_refusal() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (upload, chain) = (Upload::new((Name::default(), vec![1])).unwrap(), Store::Folder(file.path().into()));
        let failure =
            tokio::time::timeout(Duration::from_secs(120), upload.store(&chain, false)).await.unwrap().unwrap_err();
        assert!(!failure.is_temporary() && failure.text.contains("Not a directory"), "{failure:?}");
    }
}
