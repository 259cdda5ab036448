//! How far an export or an import has come, in a small file beside the large one.

use crate::{Exit, Failure};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The mode of files that contain keys or values.
pub(super) const PRIVATE: u32 = 0o600;

/// Everything before this place in the large file is done.
#[derive(Serialize, Deserialize, Clone, Default, Debug)]
pub(super) struct Bookmark {
    /// Tells this piece of work from others with the same file.
    pub(super) work: String,
    pub(super) offset: u64,
    /// Keys before it.
    pub(super) keys: u64,
    /// Of an import: those among them that were there already.
    pub(super) existing: u64,
    /// Of an export: where the scan goes on; `None` if it is through.
    pub(super) cursor: Option<String>,
    /// Of an export: whether its ends are marked. An export that an earlier release began has no marks.
    #[serde(default)]
    pub(super) has_marks: bool,
}

/// The path with more letters at its end.
pub(super) fn beside(file: &Path, ending: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

/// Creates a private temporary file. A leftover is removed first: it may be a link, or open in another process.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => File::options().append(true).create_new(true).mode(PRIVATE).open(path),
    }
}

pub(super) fn failed(doing: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(Exit::Error, format!("cannot {doing} {}: {error}", path.display()))
}

impl Bookmark {
    /// The one at `path`, which must be of this work.
    pub(super) fn read(path: &Path, work: &str) -> Result<Self, Failure> {
        let refused = |why: &str| {
            Failure::new(Exit::Error, format!("cannot resume: {} {why}; begin anew without --resume", path.display()))
        };
        let text = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(refused("is not there")),
            text => text.map_err(failed("read", path))?,
        };
        let bookmark: Self = serde_json::from_slice(&text).map_err(|_| refused("is damaged"))?;
        if bookmark.work == work { Ok(bookmark) } else { Err(refused("is of another file, prefix or option")) }
    }

    /// Takes the place of the last one in one step.
    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let new = beside(path, ".new");
        create_private(&new)?.write_all(&serde_json::to_vec(self)?)?;
        std::fs::rename(new, path)
    }
}
