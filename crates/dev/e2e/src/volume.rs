//! An ext4 file system on a loop device, for tests that cut its power. Needs root and `mkfs.ext4`.

use scatter_testbed::run;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// The size of the image, which is a sparse file.
const IMAGE_BYTES: u64 = 8 << 30;
const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587D;
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// A mounted file system. It is unmounted and deleted on drop.
#[derive(Debug)]
pub struct Volume {
    /// The mount point.
    pub root: PathBuf,
    dir: TempDir,
}

impl Volume {
    /// Creates and mounts a file system. The calling thread first enters a private mount namespace, so the kernel
    /// releases the mount and the loop device even if the test is killed.
    pub fn create() -> io::Result<Self> {
        // SAFETY: the call takes no pointer, and affects only this thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
            return Err(io::Error::last_os_error());
        }
        run(Command::new("mount").args(["--make-rprivate", "/"]))?;
        let dir = tempfile::tempdir()?;
        let volume = Self { root: dir.path().join("root"), dir };
        std::fs::create_dir(&volume.root)?;
        File::create(volume.image())?.set_len(IMAGE_BYTES)?;
        run(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_itable_init,lazy_journal_init"]).arg(volume.image()))?;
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

    fn mount(&self) -> io::Result<()> {
        // A periodic journal commit could hide a missing fsync.
        run(Command::new("mount").args(["-o", "loop,commit=600,noinit_itable"]).arg(self.image()).arg(&self.root))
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
