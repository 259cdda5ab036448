//! A directory of files, on a local file system or in S3.

use super::{blocking, error, folder, s3};
use crate::address::without_credentials;
use crate::error::{Exit, Failure};
use bytes::Bytes;
use object_store::path::Path as ObjectPath;
use reqwest::StatusCode;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

#[derive(Clone)]
pub(super) enum Store {
    Folder(PathBuf),
    S3 { client: Arc<s3::Client>, bucket: String, prefix: ObjectPath },
}

/// The direct children of a directory. Those that belong to no backup may be omitted.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) directories: BTreeSet<String>,
    pub(super) files: BTreeMap<String, FileInfo>,
}

pub(super) struct FileInfo {
    pub(super) bytes: u64,
    pub(super) modified: SystemTime,
}

impl Store {
    /// Parses a location from the command line.
    pub(super) fn open(location: &Path) -> Result<Self, Failure> {
        let text = location.to_string_lossy();
        let shown = without_credentials(&text);
        let invalid =
            || Failure::new(Exit::Usage, format!("expected a directory or s3://BUCKET/PREFIX, not `{shown}`"));
        let Some(rest) = text.strip_prefix("s3://") else {
            let is_url = text.contains("://") || text.starts_with("s3:");
            return if is_url { Err(invalid()) } else { Ok(Self::Folder(location.components().collect())) };
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
            return Err(invalid());
        }
        let prefix = ObjectPath::parse(prefix).map_err(|_| invalid())?;
        Ok(Self::S3 { client: s3::connect(bucket)?.into(), bucket: bucket.to_owned(), prefix })
    }

    pub(super) fn child(&self, name: &str) -> Self {
        match self.clone() {
            Self::Folder(dir) => Self::Folder(dir.join(name)),
            Self::S3 { client, bucket, prefix } => Self::S3 { client, bucket, prefix: prefix.join(name) },
        }
    }

    /// Returns the last component of the location.
    pub(super) fn name(&self) -> String {
        self.to_string().rsplit('/').next().unwrap_or_default().to_owned()
    }

    pub(super) async fn create(&self) -> Result<(), Failure> {
        let Self::Folder(dir) = self.clone() else { return Ok(()) };
        blocking(move || folder::create(&dir)).await.map_err(self.failed("create", ""))
    }

    /// Removes the directory if it is empty, and returns true on success. S3 has no directories to remove.
    pub(super) async fn remove_if_empty(&self) -> bool {
        let Self::Folder(dir) = self else { return true };
        tokio::fs::remove_dir(dir).await.is_ok()
    }

    /// Writes a file atomically and durably.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        match self.clone() {
            Self::Folder(dir) => {
                let file = name.to_owned();
                blocking(move || folder::put(&dir, &file, &bytes)).await.map_err(self.failed("write", name))
            }
            Self::S3 { client, prefix, .. } => {
                client.put(&prefix.join(name), bytes.into()).await.map_err(self.s3_failed("write", name))
            }
        }
    }

    pub(super) async fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, Failure> {
        match self.child(name) {
            Self::Folder(path) => {
                Ok(blocking(move || folder::get(&path, max_bytes)).await.map_err(self.failed("read", name))?.into())
            }
            Self::S3 { client, prefix, .. } => {
                client.get(&prefix, max_bytes).await.map_err(self.s3_failed("read", name))
            }
        }
    }

    /// Deletes a file durably, if it exists.
    pub(super) async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self.clone() {
            Self::Folder(dir) => {
                let file = name.to_owned();
                blocking(move || folder::delete(&dir, &file)).await.map_err(self.failed("delete", name))
            }
            Self::S3 { client, prefix, .. } => {
                client.delete(&prefix.join(name)).await.map_err(self.s3_failed("delete", name))
            }
        }
    }

    /// Lists the directory. A missing directory is empty.
    pub(super) async fn list(&self) -> Result<Listing, Failure> {
        match self.clone() {
            Self::Folder(dir) => blocking(move || folder::list(&dir)).await.map_err(self.failed("list", "")),
            Self::S3 { client, prefix, .. } => {
                let found = client.list(&prefix).await.map_err(self.s3_failed("list", ""))?;
                let name = |path: &ObjectPath| path.filename().unwrap_or_default().to_owned();
                let files = found.objects.iter().map(|object| {
                    (name(&object.location), FileInfo { bytes: object.size, modified: object.last_modified.into() })
                });
                Ok(Listing { directories: found.common_prefixes.iter().map(name).collect(), files: files.collect() })
            }
        }
    }

    /// Gives an outage a status, so that [`Failure::is_temporary`] tells it from a refusal.
    fn s3_failed(&self, action: &str, name: &str) -> impl Fn(object_store::Error) -> Failure {
        move |cause| {
            let status = s3::is_temporary(&cause).then_some(StatusCode::SERVICE_UNAVAILABLE);
            Failure { status, ..self.failed(action, name)(cause) }
        }
    }

    fn failed<E: Display>(&self, action: &str, name: &str) -> impl Fn(E) -> Failure {
        move |cause| error(format!("cannot {action} {self}/{name}: {cause}"))
    }
}

impl Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(dir) => dir.display().fmt(f),
            Self::S3 { bucket, prefix, .. } if prefix.is_root() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix, .. } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}
