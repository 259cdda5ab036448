//! PEM files as they lie on disk.

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::fmt;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The most bytes of a file. All public roots together have a quarter of a MiB.
const MOST_BYTES: u64 = 16 << 20;

/// A file that cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The setting that names it.
    pub setting: Option<&'static str>,
    /// The line at fault, from 1.
    pub line: Option<usize>,
    /// The fault. It quotes nothing of the file.
    pub fault: String,
}

impl FileError {
    /// A fault of a whole file.
    pub fn new(setting: Option<&'static str>, path: &Path, fault: impl fmt::Display) -> Self {
        Self { path: path.to_owned(), setting, line: None, fault: fault.to_string() }
    }

    /// The bytes of a file of settings, which is not huge.
    pub fn read(setting: Option<&'static str>, path: &Path) -> Result<Vec<u8>, Self> {
        let mut bytes = Vec::new();
        let read = std::fs::File::open(path).and_then(|file| file.take(MOST_BYTES + 1).read_to_end(&mut bytes));
        match read {
            Err(error) => Err(Self::new(setting, path, format!("it cannot be read: {error}"))),
            Ok(length) if length as u64 > MOST_BYTES => Err(Self::new(setting, path, "it is over 16 MiB")),
            Ok(_) => Ok(bytes),
        }
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path.display())?;
        self.line.map_or(Ok(()), |line| write!(f, ", line {line}"))?;
        self.setting.map_or(Ok(()), |setting| write!(f, " (`{setting}`)"))?;
        write!(f, ": {}", self.fault)
    }
}

/// Whether every user of the machine may read a file.
#[must_use]
pub fn is_open_to_all(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o004 != 0)
}

/// The contents of a file at one moment.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) setting: Option<&'static str>,
    pub(crate) path: PathBuf,
    pub(crate) bytes: Vec<u8>,
}

impl File {
    pub(crate) fn read(setting: Option<&'static str>, path: &Path) -> Result<Self, FileError> {
        let mut bytes = FileError::read(setting, path)?;
        // Some editors begin a file with it.
        if bytes.starts_with("\u{feff}".as_bytes()) {
            bytes.drain(..3);
        }
        Ok(Self { setting, path: path.to_owned(), bytes })
    }

    pub(crate) fn fault(&self, fault: impl fmt::Display) -> FileError {
        FileError::new(self.setting, &self.path, fault)
    }

    /// All blocks of one kind. A block that is damaged is named by its first line.
    fn blocks<T: PemObject>(&self) -> Result<Vec<T>, FileError> {
        let lines = self.bytes.split_inclusive(|byte| *byte == b'\n');
        let mut blocks: Vec<(usize, Vec<u8>)> = Vec::new();
        for (line, number) in lines.zip(1..) {
            match blocks.last_mut() {
                Some((_, block)) if !line.starts_with(b"-----BEGIN") => block.extend_from_slice(line),
                _ => blocks.push((number, line.to_vec())),
            }
        }
        let mut found = Vec::new();
        for (line, block) in blocks {
            let damaged = |_| FileError { line: Some(line), ..self.fault("the PEM block is damaged or cut short") };
            found.extend(T::pem_slice_iter(&block).collect::<Result<Vec<_>, _>>().map_err(damaged)?);
        }
        Ok(found)
    }

    /// At least one.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        Some(self.blocks()?).filter(|all| !all.is_empty()).ok_or_else(|| self.fault("it holds no PEM certificate"))
    }

    pub(crate) fn key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        self.blocks()?.into_iter().next().ok_or_else(|| self.fault("it holds no PEM private key without a password"))
    }

    /// None if the file is empty.
    pub(crate) fn revocations(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, FileError> {
        let lists = self.blocks()?;
        if lists.is_empty() && !self.bytes.trim_ascii().is_empty() {
            return Err(self.fault("it holds no PEM revocation list"));
        }
        Ok(lists)
    }

    pub(crate) fn roots(&self) -> Result<RootCertStore, FileError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| self.fault(error))?;
        }
        Ok(roots)
    }
}
