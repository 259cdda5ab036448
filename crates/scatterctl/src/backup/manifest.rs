//! The manifest, which lists a backup's files. A backup is complete once it has a manifest.

use super::origin::Origin;
use super::store::{Listing, Store};
use super::{data_file, error, sha256};
use crate::error::Failure;
use serde::{Deserialize, Serialize};
use std::time::SystemTime;

pub(super) const NAME: &str = "manifest.json";
/// The newest format, for backups with metadata. Earlier releases reject it instead of dropping the metadata.
pub(super) const FORMAT: u64 = 2;
/// The format of backups without metadata. Every later release must read both formats.
pub(super) const PLAIN_FORMAT: u64 = 1;
/// The maximum size of a manifest. It is enough for about 700,000 files.
pub(super) const MAX_BYTES: u64 = 256 << 20;
/// The maximum length of a cluster ID, and of the description of damage, which can quote the damaged file.
const MAX_TEXT: usize = 300;
/// The maximum length of a cluster name.
const MAX_NAME_BYTES: usize = 64 << 10;

#[derive(Serialize)]
pub(super) struct Manifest {
    pub(super) format: u64,
    #[serde(flatten)]
    pub(super) summary: Summary,
    pub(super) files: Vec<FileEntry>,
}

#[derive(Serialize, Deserialize, Clone)]
pub(super) struct Summary {
    pub(super) cluster: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cluster_name: Option<String>,
    /// The version of the cut. No key in the backup has a higher one.
    pub(super) version: u64,
    pub(super) time: Time,
    pub(super) keys: u64,
    /// The total size of the data files.
    pub(super) bytes: u64,
}

impl Summary {
    pub(super) fn origin(&self) -> Origin<'_> {
        Origin { id: &self.cluster, name: self.cluster_name.as_deref() }
    }

    /// Returns true if this backup has less than half the keys of `other`, which suggests a loss of data.
    pub(super) const fn has_collapsed_from(&self, other: &Self) -> bool {
        self.keys < other.keys.div_ceil(2)
    }
}

#[derive(Serialize, Deserialize, Clone, Default)]
pub(super) struct FileEntry {
    pub(super) name: String,
    /// The ring positions of the first and the last key, in hexadecimal.
    pub(super) first: String,
    pub(super) last: String,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) uncompressed_bytes: u64,
    pub(super) sha256: String,
}

/// A time that is serialized in RFC 3339 format.
#[derive(Serialize, Deserialize, Clone, Copy)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Time(pub(super) SystemTime);

impl TryFrom<String> for Time {
    type Error = humantime::TimestampError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        humantime::parse_rfc3339(&text).map(Self)
    }
}

impl From<Time> for String {
    fn from(time: Time) -> Self {
        humantime::format_rfc3339_seconds(time.0).to_string()
    }
}

/// The reason why a backup cannot be restored.
pub(super) enum Defect {
    Incomplete,
    NoRestorePoint,
    NewerFormat(u64),
    Damaged { file: String, why: String },
    Unreadable(String),
}

impl Defect {
    pub(super) fn damaged(file: &str, why: impl ToString) -> Self {
        Self::Damaged { file: file.to_owned(), why: why.to_string().chars().take(MAX_TEXT).collect() }
    }

    pub(super) const fn state(&self) -> &'static str {
        match self {
            Self::Incomplete | Self::NoRestorePoint => "incomplete",
            Self::NewerFormat(_) => "newer-format",
            Self::Damaged { .. } => "damaged",
            Self::Unreadable(_) => "unreadable",
        }
    }

    pub(super) fn failure(&self, backup: &Store) -> Failure {
        error(match self {
            Self::Incomplete => format!("{backup}/{NAME} is missing: the backup is incomplete"),
            Self::NoRestorePoint => format!("{backup} is incomplete: it has no restore point"),
            Self::NewerFormat(format) => format!(
                "{backup}/{NAME} has format {format}, but this release reads formats up to {FORMAT}; use a newer \
                 scatterctl"
            ),
            Self::Damaged { file, why } => format!("{backup}/{file} is damaged: {why}"),
            Self::Unreadable(text) => text.clone(),
        })
    }
}

impl Manifest {
    pub(super) fn encode(&self) -> Result<Vec<u8>, Failure> {
        let text = serde_json::to_string_pretty(self).map_err(|cause| error(cause.to_string()))? + "\n";
        let fields = text.trim_start_matches("{\n").as_bytes();
        let sealed = [seal(fields).as_bytes(), fields].concat();
        if sealed.len() as u64 > MAX_BYTES {
            return Err(error(format!("the manifest would exceed {MAX_BYTES} bytes")));
        }
        Ok(sealed)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Defect> {
        #[derive(Deserialize)]
        struct Header {
            format: u64,
        }
        #[derive(Deserialize)]
        struct Files {
            files: Vec<FileEntry>,
        }
        let damaged = |why| Defect::damaged(NAME, why);
        // A newer format may change everything else, including the checksum.
        let Header { format } = serde_json::from_slice(bytes).map_err(damaged)?;
        if format > FORMAT {
            return Err(Defect::NewerFormat(format));
        }
        if bytes
            .splitn(3, |byte| *byte == b'\n')
            .nth(2)
            .is_none_or(|fields| !bytes.starts_with(seal(fields).as_bytes()))
        {
            return Err(Defect::damaged(NAME, "its SHA-256 checksum does not match"));
        }
        // The summary is parsed separately, because `flatten` would keep all unknown fields in memory.
        let Files { files } = serde_json::from_slice(bytes).map_err(damaged)?;
        let manifest = Self { format, summary: serde_json::from_slice(bytes).map_err(damaged)?, files };
        if manifest.summary.cluster_name.as_ref().is_some_and(|name| name.len() > MAX_NAME_BYTES) {
            return Err(Defect::damaged(NAME, "its cluster name is too long"));
        }
        if manifest.summary.cluster.len() > MAX_TEXT {
            return Err(Defect::damaged(NAME, "its cluster ID is too long"));
        }
        let total = |of: fn(&FileEntry) -> u64| manifest.files.iter().map(of).try_fold(0, u64::checked_add);
        if total(|file| file.keys).zip(total(|file| file.bytes))
            != Some((manifest.summary.keys, manifest.summary.bytes))
        {
            return Err(Defect::damaged(NAME, "its totals do not match its files"));
        }
        for file in &manifest.files {
            if !data_file::is_name(&file.name)
                || file.bytes.max(file.uncompressed_bytes) > data_file::MAX_BYTES
                || file.keys > data_file::MAX_KEYS
            {
                return Err(Defect::damaged(NAME, format!("the entry `{}` has an invalid name or size", file.name)));
            }
        }
        Ok(manifest)
    }

    /// Checks that each data file exists and has the right size.
    pub(super) fn check_sizes(&self, listing: &Listing) -> Result<(), Defect> {
        self.files.iter().try_for_each(|FileEntry { name, bytes, .. }| match listing.files.get(name) {
            Some(found) if found.bytes == *bytes => Ok(()),
            Some(found) => Err(Defect::damaged(name, format!("it has {} bytes instead of {bytes}", found.bytes))),
            None => Err(Defect::damaged(name, "the file is missing")),
        })
    }
}

/// Returns the manifest's first two lines, which hold the checksum of the remaining lines.
fn seal(fields: &[u8]) -> String {
    format!("{{\n  \"sha256\": \"{}\",\n", sha256(fields))
}

/// Decodes `input` as it is, and with a valid checksum. A manifest that decodes must survive a round trip.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz_manifest(input: &[u8]) {
    drop(Manifest::decode(input));
    let Some(fields) = input.splitn(3, |byte| *byte == b'\n').nth(2) else { return };
    if let Ok(manifest) = Manifest::decode(&[seal(fields).as_bytes(), fields].concat()) {
        assert!(manifest.encode().is_ok_and(|bytes| Manifest::decode(&bytes).is_ok()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(name: &str, keys: u64, uncompressed_bytes: u64) -> Vec<u8> {
        let summary = Summary {
            cluster: "c".into(),
            cluster_name: None,
            version: 7,
            time: Time(SystemTime::now()),
            keys: 1,
            bytes: 0,
        };
        let files = vec![FileEntry { name: name.into(), keys, uncompressed_bytes, ..FileEntry::default() }];
        Manifest { format: FORMAT, summary, files }.encode().unwrap()
    }

    #[test]
    fn any_changed_byte_or_truncation_is_detected() {
        let whole = encoded(&data_file::name(0, 0), 1, 1);
        assert!(Manifest::decode(&whole).is_ok());
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(Manifest::decode(&changed).is_err() && Manifest::decode(&whole[..at]).is_err(), "{at}");
        }
    }

    #[test]
    fn invalid_entry_is_rejected_despite_a_valid_checksum() {
        for (name, keys, bytes) in [
            ("../0-0.jsonl.zst", 1, 1),
            ("/0-0.jsonl.zst", 1, 1),
            ("0-0.jsonl.zst", 2, 1),
            ("0-0.jsonl.zst", 1, 1 << 40),
        ] {
            assert!(Manifest::decode(&encoded(name, keys, bytes)).is_err(), "{name} {keys} {bytes}");
        }
    }
}
