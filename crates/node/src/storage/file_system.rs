//! Detects file systems that need special handling: copy-on-write file systems and NFS.

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags, statfs};
use std::fs::File;
use std::path::Path;

/// The magic numbers that `statfs` returns.
const BTRFS: u32 = 0x9123_683e;
const ZFS: u32 = 0x2fc1_2fc1;
const BCACHEFS: u32 = 0xca45_1a4e;
const NFS: u32 = 0x6969;

/// A file system on which preallocation or file locking may not work as usual.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpecialFileSystem {
    /// Btrfs, which uses copy-on-write unless a file has the `NOCOW` flag.
    Btrfs,
    /// The named file system always uses copy-on-write.
    CopiesOnWrite(&'static str),
    /// NFS, which other hosts may mount too.
    Nfs,
}

impl SpecialFileSystem {
    /// Returns the file system of `path` if it is known to need special handling.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        // The width of `f_type` depends on the architecture, but magic numbers have 32 bits.
        Self::from_number(statfs(path).ok()?.f_type as u32)
    }

    const fn from_number(number: u32) -> Option<Self> {
        match number {
            BTRFS => Some(Self::Btrfs),
            ZFS => Some(Self::CopiesOnWrite("ZFS")),
            BCACHEFS => Some(Self::CopiesOnWrite("bcachefs")),
            NFS => Some(Self::Nfs),
            _ => None,
        }
    }
}

/// Sets the `NOCOW` flag on a directory, so that new files in it are overwritten in place.
pub fn set_nocow(dir: &File) -> std::io::Result<()> {
    let flags = ioctl_getflags(dir)?;
    if !flags.contains(IFlags::NOCOW) {
        ioctl_setflags(dir, flags | IFlags::NOCOW)?;
    }
    Ok(())
}

/// Returns true if `file` has the `NOCOW` flag.
pub fn has_nocow(file: &File) -> bool {
    ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

/// Logs a warning if the data directory is on NFS.
pub fn warn_if_nfs(path: &Path) {
    if SpecialFileSystem::of(path) == Some(SpecialFileSystem::Nfs) {
        tracing::warn!(
            path = %path.display(),
            "the data directory is on NFS: its lock excludes other hosts only if the mount uses server-side locks"
        );
    }
}
