//! Stores the node's [`Lineage`] in the data directory.
//!
//! The file holds a format number, the node's ID, the encoded lineage and a checksum. A missing file counts as empty.

use crate::storage::directories;
use bytes::{BufMut as _, Bytes, BytesMut};
use scatter_core::codec::{Decode, Encode};
use scatter_core::lineage::Lineage;
use scatter_core::types::NodeId;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The name of the file in the data directory.
pub(crate) const NAME: &str = "lineage";

const FORMAT: u8 = 1;

/// The shortest time between two writes that are not urgent. A crash loses the peers' progress of this interval.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The time between attempts after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// How long a shutdown waits for the last write.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The file and its pending write.
pub struct LineageFile {
    path: PathBuf,
    node: NodeId,
    stored: Lineage,
    write_at: Instant,
    /// Each write runs on a separate thread, so that a hung disk blocks neither consensus nor process exit.
    writer: Option<JoinHandle<io::Result<Lineage>>>,
}

impl LineageFile {
    /// Loads the lineage of `node` from a data directory. A wrong checksum gives [`ErrorKind::InvalidData`].
    pub fn open(directory: &Path, node: NodeId) -> io::Result<Self> {
        let path = directory.join(NAME);
        let stored = read(&path, node)?;
        Ok(Self { path, node, stored, write_at: Instant::now(), writer: None })
    }

    /// Returns the lineage as last read or written.
    #[must_use]
    pub fn stored(&self) -> &Lineage {
        &self.stored
    }

    /// Writes and fsyncs the file on the calling thread.
    pub(crate) fn save(&mut self, lineage: Lineage) -> io::Result<()> {
        write(&self.path, self.node, &lineage)?;
        self.stored = lineage;
        sync_directory(&self.path)
    }

    /// Lets the next [`Self::update`] write at once.
    pub(crate) fn hurry(&mut self) {
        self.write_at = Instant::now();
    }

    /// Starts writing the file if `lineage` has changed and enough time has passed since the last attempt. Never
    /// blocks.
    pub(crate) fn update(&mut self, lineage: &Lineage) {
        if let Err(error) = self.try_update(lineage) {
            tracing::warn!(path = %self.path.display(), %error, "cannot save the evidence about rollbacks");
            self.write_at = Instant::now() + RETRY_INTERVAL;
        }
    }

    /// Writes `lineage` before the process exits. Blocks, but gives up if the disk fails or hangs.
    pub(crate) fn close(&mut self, lineage: &Lineage) {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        loop {
            self.hurry();
            if self.try_update(lineage).is_err() || self.writer.is_none() || Instant::now() >= deadline {
                return;
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }

    fn try_update(&mut self, lineage: &Lineage) -> io::Result<()> {
        if let Some(writer) = self.writer.take_if(|writer| writer.is_finished()) {
            self.stored = writer.join().map_err(|_| io::Error::other("the writer panicked"))??;
        }
        if self.writer.is_none() && Instant::now() >= self.write_at && *lineage != self.stored {
            self.write_at = Instant::now() + WRITE_INTERVAL;
            let (path, node, lineage) = (self.path.clone(), self.node, lineage.clone());
            let thread = std::thread::Builder::new().name(NAME.to_owned());
            self.writer = Some(thread.spawn(move || write(&path, node, &lineage).map(|()| lineage))?);
        }
        Ok(())
    }
}

fn read(path: &Path, node: NodeId) -> io::Result<Lineage> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Lineage::default()),
        bytes => bytes?,
    };
    let checked = bytes.split_last_chunk().filter(|(body, crc)| crc32fast::hash(body) == u32::from_le_bytes(**crc));
    let Some(([format, body @ ..], _)) = checked else {
        return Err(io::Error::new(ErrorKind::InvalidData, "the file is corrupt"));
    };
    let decoded = <(NodeId, Lineage)>::from_all(Bytes::copy_from_slice(body)).ok().filter(|_| *format == FORMAT);
    let (owner, lineage) = decoded.ok_or_else(|| io::Error::other("a newer release has written the file"))?;
    // A release that does not know the file leaves it behind when it sets a node's data aside.
    Ok(if owner == node { lineage } else { Lineage::default() })
}

fn write(path: &Path, node: NodeId, lineage: &Lineage) -> io::Result<()> {
    let mut bytes = BytesMut::from(&[FORMAT][..]);
    node.encode(&mut bytes);
    lineage.encode(&mut bytes);
    bytes.put_u32_le(crc32fast::hash(&bytes));
    directories::replace(path, &bytes, File::sync_data)?;
    if lineage.is_held() { sync_directory(path) } else { Ok(()) }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lineage_is_loaded_only_if_intact_and_of_this_node() {
        let directory = tempfile::tempdir().expect("a directory");
        let stored =
            |node| LineageFile::open(directory.path(), NodeId(node)).map(|it| it.stored).map_err(|it| it.kind());
        let mut lineage = Lineage::default();
        lineage.revive();
        LineageFile::open(directory.path(), NodeId(1)).expect("opened").save(lineage.clone()).expect("written");
        assert_eq!((stored(1), stored(2)), (Ok(lineage), Ok(Lineage::default())));
        let path = directory.path().join(NAME);
        let intact = std::fs::read(&path).expect("read");
        for index in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[index] ^= 1;
            for damaged in [&flipped[..], &intact[..index]] {
                std::fs::write(&path, damaged).expect("written");
                assert_eq!(stored(1), Err(ErrorKind::InvalidData), "byte {index}");
            }
        }
    }
}
