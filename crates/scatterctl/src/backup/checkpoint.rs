//! The checkpoint from which an interrupted restore or undo resumes. It is in the user's state directory, because the
//! backup may be read-only.

use super::data_file::Selection;
use super::{blocking, error, folder, sha256};
use crate::error::Failure;
use crate::keys::Write;
use crate::output::print_stderr;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;

/// The maximum size of a checkpoint file. It holds one key, or the prefixes of recent undos.
const MAX_BYTES: u64 = 1 << 20;

#[derive(Serialize, Deserialize, Default)]
pub(super) struct Progress {
    /// The location of the backup, and the checksum of its manifest.
    pub(super) backup: String,
    pub(super) manifest_sha256: String,
    /// For a chain: the time of the restore point. The name of its file takes the place of the checksum.
    pub(super) point_ms: Option<u64>,
    /// The number of leading files that are fully restored, and the number of their selected keys.
    pub(super) files: usize,
    pub(super) keys: u64,
    /// A restored key with the longest TTL so far, and its version. `--resume` reads this key to detect that the
    /// restored data was lost or overwritten.
    pub(super) witness: Option<Vec<u8>>,
    pub(super) witness_version: Option<u64>,
    witness_ttl_ms: u64,
}

impl Progress {
    pub(super) fn new(backup: String, manifest_sha256: String, point_ms: Option<u64>) -> Self {
        Self { backup, manifest_sha256, point_ms, ..Self::default() }
    }

    /// Counts a restored file. Returns the new witness if one of the file's keys has a longer TTL than the old one.
    pub(super) fn add_file(&mut self, writes: &[Write]) -> Option<&[u8]> {
        self.files += 1;
        self.keys += writes.len() as u64;
        let ttl_ms = |write: &&Write| write.ttl_ms.unwrap_or(u64::MAX);
        let write = writes.iter().max_by_key(ttl_ms).filter(|write| ttl_ms(write) > self.witness_ttl_ms)?;
        (self.witness, self.witness_ttl_ms) = (Some(write.key.bytes().to_vec()), ttl_ms(&write));
        self.witness.as_deref()
    }
}

pub(super) struct Checkpoint {
    dir: PathBuf,
    /// The file name, which is derived from the command and its job.
    name: String,
    has_warned: bool,
}

impl Checkpoint {
    pub(super) fn new(selection: &Selection, gateway: &str) -> Self {
        Self::new_for("restore", &[selection.from.as_slice(), &selection.to, gateway.as_bytes()].map(sha256).concat())
    }

    pub(super) fn new_for(command: &str, job: &str) -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
        Self {
            dir: state.map_or_else(|| ".".into(), |state| state.join("scatter")),
            name: format!("{command}-{}.json", &sha256(job.as_bytes())[..32]),
            has_warned: false,
        }
    }

    pub(super) fn load<T: DeserializeOwned>(&self) -> io::Result<T> {
        Ok(serde_json::from_slice(&folder::get(&self.dir.join(&self.name), MAX_BYTES)?)?)
    }

    pub(super) fn read(&self) -> Result<Progress, Failure> {
        let path = self.dir.join(&self.name);
        self.load().map_err(|why| {
            error(format!(
                "cannot resume: no usable checkpoint for these prefixes and this gateway ({}: {why}); \
                 choose a backup with `scatterctl backup list`, and restore it by name with --overwrite",
                path.display()
            ))
        })
    }

    /// Saves the progress. A failure, such as on a read-only file system, is only a warning.
    pub(super) async fn save(&mut self, progress: &impl Serialize) {
        let (dir, name, bytes) = (self.dir.clone(), self.name.clone(), serde_json::to_vec(progress));
        let saved: io::Result<()> =
            blocking(move || folder::create(&dir).and_then(|()| folder::put(&dir, &name, &bytes?))).await;
        if let Err(why) = saved
            && !std::mem::replace(&mut self.has_warned, true)
        {
            print_stderr(&format!("warning: cannot save a checkpoint in {}: {why}", self.dir.display()));
        }
    }

    pub(super) fn remove(self) {
        // The restore is complete, so a remaining checkpoint is no reason to fail.
        let _ = folder::delete(&self.dir, &self.name);
    }
}
