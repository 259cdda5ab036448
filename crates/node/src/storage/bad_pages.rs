//! Finds the pages of a file that stay unreadable, and turns them into zeros.
//!
//! A disk reports a bad sector with `EIO`, and so do Btrfs and ZFS for a flipped bit. An erased page has a wrong
//! checksum instead, which the log and the data store know how to handle. Erasing cannot be undone, so a page is *bad*
//! only if all of these hold:
//!
//! - It is not in the page cache, and each of several direct reads fails, with pauses between them.
//! - The device returns other data before and after each of these reads.
//! - Its file has few such pages, and also a readable one unless it has only one page.

use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io::{Error, Result};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

const PAGE_BYTES: usize = 4096;
const PAGE: u64 = PAGE_BYTES as u64;
/// More unreadable pages in one file indicate a failing device. A compressed extent or a ZFS record has 32 pages.
const MAX_BAD_PAGES: usize = 64;
/// The number of times that a failed read is repeated, and the pause before each.
const RETRIES: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 500 });
/// The size of one read while a file is searched. It is a multiple of every file system's block size.
const CHUNK_BYTES: usize = 1 << 20;
/// The maximum number of files that are tried to show that the device works.
const MAX_CONTROL_FILES: usize = 16;

/// A buffer with the size and alignment that direct I/O needs.
#[repr(align(4096))]
pub(super) struct Page(pub(super) [u8; PAGE_BYTES]);

/// Opens a file for reads that bypass the page cache.
pub(super) fn open_direct(path: &Path) -> Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECT).open(path)
}

/// A direct read reports a medium error as `ENODATA`, and an integrity error as `EILSEQ`.
pub(super) fn is_io_error(error: &Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ))
}

/// The offsets of a file's bad pages, in ascending order.
#[derive(Default, Debug)]
pub(super) struct BadPages(Vec<u64>);

impl BadPages {
    /// Searches a whole file. Fails if a page is unreadable but not certainly bad.
    pub(super) fn find(path: &Path) -> Result<Self> {
        Self::read(path, &mut [])
    }

    /// Like [`Self::find`], and also fills `start` with the first bytes of the file. Bad pages read as zeros.
    pub(super) fn read(path: &Path, start: &mut [u8]) -> Result<Self> {
        let (cached, direct) = (File::open(path)?, open_direct(path)?);
        let size = cached.metadata()?.len();
        start.fill(0);
        let mut keep =
            |at: u64, bytes: &[u8]| start.iter_mut().skip(at as usize).zip(bytes).for_each(|(to, it)| *to = *it);
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut read = |at: u64, length: usize| -> Result<bool> {
            let bytes = &mut buffer[..length.min((size - at) as usize)];
            let result = cached.read_exact_at(bytes, at).or_else(|error| {
                // The page cache reads several pages as a unit, so it can fail for the neighbours of a bad page.
                let mut page = Page([0; _]);
                if length > PAGE_BYTES || direct.read_at(&mut page.0, at)? < bytes.len() {
                    return Err(error);
                }
                bytes.copy_from_slice(&page.0[..bytes.len()]);
                Ok(())
            });
            match result {
                Ok(()) => keep(at, bytes),
                Err(error) if is_io_error(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
            Ok(true)
        };
        search(size, &mut read, &mut || device_works(path)).map(Self)
    }

    pub(super) const fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns true if the byte at `offset` is in a bad page.
    pub(super) fn contains(&self, offset: usize) -> bool {
        self.0.contains(&(offset as u64 / PAGE * PAGE))
    }

    /// Durably replaces the pages with zeros.
    pub(super) fn erase(&self, path: &Path) -> Result<()> {
        for run in self.0.chunk_by(|page, next| page + PAGE == *next) {
            let file = File::options().write(true).open(path)?;
            let (offset, size) = (run[0], file.metadata()?.len());
            let end = size.min(offset + run.len() as u64 * PAGE);
            // A write of less than a whole block, as at the end of a file, would have to read that block first.
            let hole_end = if end == size { size.next_multiple_of(CHUNK_BYTES as u64) } else { end };
            fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, hole_end - offset)?;
            // The log relies on the space of its files.
            file.write_all_at(&vec![0; (end - offset) as usize], offset)?;
            file.sync_all()?;
            tracing::error!(file = %path.display(), offset, end, "erased an unreadable part of a file; test the disk");
        }
        Ok(())
    }
}

/// Returns the bad pages of a file of `size` bytes. `read` takes an offset and a length, and returns false for `EIO`.
fn search(
    size: u64,
    read: &mut dyn FnMut(u64, usize) -> Result<bool>,
    device_works: &mut dyn FnMut() -> bool,
) -> Result<Vec<u64>> {
    let require = |holds: bool| if holds { Ok(()) } else { Err(Error::from_raw_os_error(libc::EIO)) };
    let mut bad = Vec::new();
    for chunk in (0..size).step_by(CHUNK_BYTES) {
        if read(chunk, CHUNK_BYTES)? {
            continue;
        }
        require(device_works())?;
        for page in (chunk..size.min(chunk + CHUNK_BYTES as u64)).step_by(PAGE_BYTES) {
            bad.extend((!read(page, PAGE_BYTES)?).then_some(page));
            require(bad.len() <= MAX_BAD_PAGES)?;
        }
    }
    require(size <= PAGE || (bad.len() as u64) < size.div_ceil(PAGE))?;
    let mut has_recovered = false;
    for _ in 0..RETRIES {
        if bad.is_empty() {
            break;
        }
        std::thread::sleep(RETRY_DELAY);
        require(device_works())?;
        for page in std::mem::take(&mut bad) {
            if read(page, PAGE_BYTES)? {
                has_recovered = true;
            } else {
                require(device_works())?;
                bad.push(page);
            }
        }
    }
    // On a device that fails at random, the remaining pages can be good too.
    require(bad.is_empty() || !has_recovered).map(|()| bad)
}

/// Returns true if the device returns a page of the file at `path`, or of another file in its directory.
fn device_works(path: &Path) -> bool {
    let others = path.parent().and_then(|parent| std::fs::read_dir(parent).ok()).into_iter().flatten().flatten();
    // A file system can answer from its metadata for a smaller file, and for a hole. The test also keeps RocksDB's
    // lock file from being opened, because closing it would release the lock.
    let is_large = |path: &PathBuf| path.metadata().is_ok_and(|it| it.is_file() && it.len() > PAGE);
    let has_data = |file: &File, at: u64| {
        let mut page = Page([0; _]);
        file.read_at(&mut page.0, at).is_ok() && page.0 != [0; PAGE_BYTES]
    };
    let paths = std::iter::once(path.to_owned()).chain(others.map(|file| file.path())).filter(is_large);
    let mut files = paths.take(MAX_CONTROL_FILES).filter_map(|path| open_direct(&path).ok());
    files.any(|file| has_data(&file, 0) || has_data(&file, PAGE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// Searches a file of `pages` pages. `fails` takes a page's number and the number of tests of the device so far.
    fn found(pages: u64, fails: impl Fn(u64, usize) -> bool, works: impl Fn(usize) -> bool) -> Option<Vec<u64>> {
        let tests = Cell::new(0);
        let mut read = |at: u64, length: usize| {
            Ok(!(at / PAGE..pages).take(length / PAGE_BYTES).any(|page| fails(page, tests.get())))
        };
        search(pages * PAGE - 1, &mut read, &mut || works(tests.replace(tests.get() + 1))).ok()
    }

    #[test]
    fn pages_that_stay_unreadable_are_bad() {
        assert_eq!(found(600, |page, _| page == 3 || page == 599, |_| true), Some(vec![3 * PAGE, 599 * PAGE]));
        assert_eq!(found(1, |_, _| true, |_| true), Some(vec![0]));
    }

    #[test]
    fn transient_errors_make_no_page_bad() {
        for until in 0..=2 * RETRIES {
            assert_eq!(found(9, |page, tests| page == 3 && tests < until, |_| true), Some(Vec::new()), "{until}");
        }
        assert_eq!(found(9, |page, tests| page == 3 || page == 4 && tests < 2, |_| true), None);
    }

    #[test]
    fn a_failing_device_makes_no_page_bad() {
        for failed in 0..=2 * RETRIES {
            assert_eq!(found(9, |page, _| page == 3, |test| test != failed), None, "{failed}");
        }
        assert_eq!(found(9, |_, _| true, |_| true), None);
        assert_eq!(found(600, |page, _| page <= MAX_BAD_PAGES as u64, |_| true), None);
    }

    #[test]
    fn erasing_keeps_the_size_and_the_other_pages() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut bytes = vec![7; 4 * PAGE_BYTES + 100];
        std::fs::write(&file, &bytes).unwrap();
        BadPages(vec![PAGE, 2 * PAGE, 4 * PAGE]).erase(file.path()).unwrap();
        bytes[PAGE_BYTES..3 * PAGE_BYTES].fill(0);
        bytes[4 * PAGE_BYTES..].fill(0);
        assert!(std::fs::read(&file).unwrap() == bytes);
    }
}
