//! A file system on a loop device, for tests that cut its power or make its pages unreadable. Needs root.

use scatter_testbed::run;
use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The size of the image, which is a sparse file.
const IMAGE_BYTES: u64 = 8 << 30;
/// A Btrfs image is smaller, because tests search it.
const BTRFS_BYTES: u64 = 512 << 20;
const PAGE_BYTES: usize = 4096;
const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587D;
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// A mounted file system. It is unmounted and deleted on drop.
#[derive(Debug)]
pub struct Volume {
    /// The mount point.
    pub root: PathBuf,
    dir: TempDir,
    mount_options: &'static str,
}

impl Volume {
    /// Creates and mounts an ext4 file system, whose power can be cut.
    pub fn create() -> io::Result<Self> {
        let format = ["mkfs.ext4", "-q", "-E", "lazy_itable_init,lazy_journal_init"];
        // A periodic journal commit could hide a missing fsync.
        Self::with(IMAGE_BYTES, &format, "loop,commit=600,noinit_itable")
    }

    /// Creates and mounts a Btrfs file system, which fails with `EIO` if a page has a wrong checksum.
    pub fn btrfs() -> io::Result<Self> {
        Self::with(BTRFS_BYTES, &["mkfs.btrfs", "-q"], "loop,max_inline=0")
    }

    /// Creates and mounts a file system. The calling thread first enters a private mount namespace, so the kernel
    /// releases the mount and the loop device even if the test is killed.
    fn with(bytes: u64, format: &[&str], mount_options: &'static str) -> io::Result<Self> {
        // SAFETY: the call takes no pointer, and affects only this thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
            return Err(io::Error::last_os_error());
        }
        run(Command::new("mount").args(["--make-rprivate", "/"]))?;
        let dir = tempfile::tempdir()?;
        let volume = Self { root: dir.path().join("root"), dir, mount_options };
        std::fs::create_dir(&volume.root)?;
        File::create(volume.image())?.set_len(bytes)?;
        run(Command::new(format[0]).args(&format[1..]).arg(volume.image()))?;
        volume.mount()?;
        Ok(volume)
    }

    /// Shuts the file system down without writing its dirty pages or its journal.
    ///
    /// # Panics
    /// If the volume is not mounted for the calling thread, or the shutdown fails.
    pub fn cut_power(&self) {
        let root = File::open(&self.root).expect("the mount point");
        let [own, host] = [root.metadata(), self.dir.path().metadata()].map(|found| found.expect("metadata").dev());
        assert_ne!(own, host, "the volume is not mounted, so the host's file system would be shut down");
        let flags = EXT4_GOING_FLAGS_NOLOGFLUSH;
        // SAFETY: the descriptor is open, and the call only reads `flags`.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &raw const flags) };
        assert_eq!(result, 0, "shutting down {}: {}", self.root.display(), io::Error::last_os_error());
    }

    /// Mounts the file system again, which replays its journal. No process may still use it.
    pub fn restore_power(&self) -> io::Result<()> {
        run(Command::new("umount").arg(&self.root))?;
        self.mount()
    }

    /// Replaces a file with a copy that has checksums. Btrfs keeps none in the log's directory.
    pub fn add_checksums(&self, file: &Path) -> io::Result<()> {
        let copy = self.root.join("copy");
        std::fs::write(&copy, std::fs::read(file)?)?;
        std::fs::rename(copy, file)
    }

    /// Destroys the page of `file` that contains `offset`. The page must have at least 16 bytes.
    pub fn break_page(&self, file: &Path, offset: usize) -> io::Result<()> {
        // The marker distinguishes the page from all others in the image.
        let marker = format!("{:016x}", RandomState::new().hash_one(offset));
        let opened = File::options().write(true).open(file)?;
        opened.write_all_at(marker.as_bytes(), (offset / PAGE_BYTES * PAGE_BYTES) as u64)?;
        opened.sync_all()?;
        self.flip_bits(file, &self.find(|page| page.starts_with(marker.as_bytes()))?)
    }

    /// Returns the offsets in the image of a durable file's pages.
    pub fn pages(&self, file: &Path) -> io::Result<Vec<u64>> {
        let mut bytes = std::fs::read(file)?;
        bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES), 0);
        let pages = BTreeSet::from_iter(bytes.chunks(PAGE_BYTES));
        self.find(|page| pages.contains(page))
    }

    /// Flips a bit at each offset in the image, and removes `file` from the page cache. A second call undoes this.
    pub fn flip_bits(&self, file: &Path, offsets: &[u64]) -> io::Result<()> {
        let (image, mut byte) = (File::options().read(true).write(true).open(self.image())?, [0]);
        for offset in offsets {
            image.read_exact_at(&mut byte, *offset)?;
            image.write_all_at(&[byte[0] ^ 1], *offset)?;
        }
        let file = File::open(file)?;
        // SAFETY: the descriptor is open, and the call takes no pointer.
        match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(code)),
        }
    }

    fn find(&self, matches: impl Fn(&[u8]) -> bool) -> io::Result<Vec<u64>> {
        let (image, mut page, mut found) = (File::open(self.image())?, [0; PAGE_BYTES], Vec::new());
        for offset in (0..BTRFS_BYTES).step_by(PAGE_BYTES) {
            image.read_exact_at(&mut page, offset)?;
            found.extend(matches(&page).then_some(offset));
        }
        if found.is_empty() { Err(io::Error::other("the image lacks the page")) } else { Ok(found) }
    }

    fn mount(&self) -> io::Result<()> {
        run(Command::new("mount").args(["-o", self.mount_options]).arg(self.image()).arg(&self.root))
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The volume is not mounted if an earlier step failed.
        let _ = run(Command::new("umount").arg("--lazy").arg(&self.root));
    }
}
