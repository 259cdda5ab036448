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
use object_store::{Error, ListResult, ObjectStore as _, ObjectStoreExt as _, PutMode, Result};
use retry::retry;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

pub(super) struct Client {
    plain: AmazonS3,
    /// Adds a checksum header to uploads. Object Lock requires one, but some S3-compatible servers reject it.
    checksummed: AmazonS3,
    sends_checksums: AtomicBool,
    /// True if uploads have `If-None-Match`. A bucket policy can require it, but not all servers support it.
    is_conditional: AtomicBool,
    max_attempts: usize,
}

impl Client {
    /// Uploads an object. A refusal does not say whether a policy demands `If-None-Match`, so both forms are tried.
    pub(super) async fn put(&self, path: &Path, bytes: Bytes) -> Result<()> {
        let is_conditional = self.is_conditional.load(Relaxed);
        let refusal = match self.store(path, &bytes, is_conditional).await {
            Err(error @ Error::AlreadyExists { .. }) if is_conditional => error,
            Err(error) if !is_conditional && is_denied(&error) => error,
            result => return result,
        };
        let result = self.store(path, &bytes, !is_conditional).await;
        result.map_err(|error| if is_temporary(&error) { error } else { refusal })?;
        self.is_conditional.store(!is_conditional, Relaxed);
        Ok(())
    }

    async fn store(&self, path: &Path, bytes: &Bytes, is_conditional: bool) -> Result<()> {
        let mode = if is_conditional { PutMode::Create } else { PutMode::Overwrite };
        let Err(error) = self.upload(path, bytes, mode).await else { return Ok(()) };
        // A bucket that forbids overwrites refuses the repetition of an upload whose reply was lost.
        let is_stored = !is_temporary(&error) && self.get(path, bytes.len() as u64).await.is_ok_and(|it| it == bytes);
        if is_stored { Ok(()) } else { Err(error) }
    }

    async fn upload(&self, path: &Path, bytes: &Bytes, mode: PutMode) -> Result<()> {
        if !self.sends_checksums.load(Relaxed) {
            let put = || self.plain.put_opts(path, bytes.clone().into(), mode.clone().into());
            match retry(self.max_attempts, put).await {
                Err(error) if demands_checksum(&error) => self.sends_checksums.store(true, Relaxed),
                result => return result.map(drop),
            }
        }
        let put = || self.checksummed.put_opts(path, bytes.clone().into(), mode.clone().into());
        retry(self.max_attempts, put).await.map(drop)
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

/// Other errors, such as an exceeded quota, can have status 403 too.
fn is_denied(error: &Error) -> bool {
    matches!(error, Error::PermissionDenied { .. }) && error.to_string().contains("AccessDenied")
}
