//! Change files on their way to the target. They wait in temporary files, so that an outage costs no memory.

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

    /// Retries until the file is durable in `chain`. Fails if the temporary file or the chain's directory is lost.
    pub(super) async fn store(&self, chain: &Store) -> Result<(), Failure> {
        let mut backoff = Backoff::default();
        loop {
            let mut content = vec![0; self.bytes];
            self.file.read_exact_at(&mut content, 0).map_err(temporary_error)?;
            let Err(failure) = chain.put(&self.name.to_string(), content).await else { return Ok(()) };
            if matches!(chain, Store::Folder(dir) if dir.try_exists().is_ok_and(|exists| !exists)) {
                return Err(failure);
            }
            backoff.pause(&failure).await;
        }
    }
}
