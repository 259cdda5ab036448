//! The operations on an S3 bucket. Each is retried during an outage.

mod environment;
mod retry;
mod transport;
mod xml;

pub(super) use environment::connect;
pub(super) use retry::is_temporary;

use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Error, ListResult, ObjectStore as _, ObjectStoreExt as _, Result};
use retry::retry;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

pub(super) struct Client {
    plain: AmazonS3,
    /// Adds a checksum header to uploads. Object Lock requires one, but some S3-compatible servers reject it.
    checksummed: AmazonS3,
    sends_checksums: AtomicBool,
    max_attempts: usize,
}

impl Client {
    pub(super) async fn put(&self, path: &Path, bytes: Bytes) -> Result<()> {
        let Err(error) = self.upload(path, &bytes).await else { return Ok(()) };
        // A bucket that forbids overwrites refuses the repetition of an upload whose reply was lost.
        let is_stored = !is_temporary(&error) && self.get(path, bytes.len() as u64).await.is_ok_and(|it| it == bytes);
        if is_stored { Ok(()) } else { Err(error) }
    }

    async fn upload(&self, path: &Path, bytes: &Bytes) -> Result<()> {
        if !self.sends_checksums.load(Relaxed) {
            match retry(self.max_attempts, || self.plain.put(path, bytes.clone().into())).await {
                Err(error) if demands_checksum(&error) => self.sends_checksums.store(true, Relaxed),
                result => return result.map(drop),
            }
        }
        retry(self.max_attempts, || self.checksummed.put(path, bytes.clone().into())).await.map(drop)
    }

    pub(super) async fn get(&self, path: &Path, max_bytes: u64) -> Result<Bytes> {
        let download = || async {
            let object = self.plain.get(path).await?;
            if object.meta.size > max_bytes {
                return Err(Error::Generic { store: "S3", source: "file too large".into() });
            }
            object.bytes().await
        };
        retry(self.max_attempts, download).await
    }

    pub(super) async fn delete(&self, path: &Path) -> Result<()> {
        match retry(self.max_attempts, || self.plain.delete(path)).await {
            Err(Error::NotFound { .. }) => Ok(()),
            result => result,
        }
    }

    pub(super) async fn list(&self, prefix: &Path) -> Result<ListResult> {
        retry(self.max_attempts, || self.plain.list_with_delimiter(Some(prefix))).await
    }
}

/// Servers use different error codes, but name the missing header.
fn demands_checksum(error: &Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    text.contains("content-md5") || text.contains("x-amz-checksum")
}
