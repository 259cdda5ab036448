//! The files in the log directory: the lock file, the segments, and the mark file, which records how much of the log is
//! known to be fsynced.

use super::format::{MARK_BYTES, Mark};
use super::{LogError, LogSettings};
use crate::storage::bad_pages::{BadPages, is_io_error};
use crate::storage::descriptors::DescriptorReserve;
use crate::storage::directories;
use crate::storage::file_system::{self, SpecialFileSystem};
use std::fs::{File, OpenOptions, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const LOCK_NAME: &str = "LOCK";
const MARK_NAME: &str = "mark";
const SEGMENT_SUFFIX: &str = ".segment";
const UNFINISHED_SUFFIX: &str = ".unfinished";
/// The distance in bytes between the two copies of the durable mark in the mark file. The copies are in different disk
/// blocks, so one torn write cannot corrupt both.
const MARK_SPACING: u64 = 4096;
/// New files are zero-filled one page at a time. A larger write would make Linux cache many pages as one unit (a
/// folio). Every later fsync would then process the whole folio, even if only one byte had changed.
pub(super) const PAGE_BYTES: usize = 4096;
/// A new file is fsynced each time this many bytes have been zero-filled. An fsync of the log then never waits for the
/// disk to write a whole new file.
pub(super) const FILL_STEP_BYTES: u64 = 1 << 20;

/// The number of file descriptors reserved for segments, in case connections exhaust the limit.
const RESERVED_DESCRIPTORS: usize = 16;

/// A preallocated segment file. The segment ID is stored in the file's header and not in its name, so the file is not
/// renamed when it is reused for a new segment.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) file: File,
    pub(super) path: PathBuf,
    pub(super) capacity: u64,
    /// True if the file still uses copy-on-write because it predates the directory's `NOCOW` flag. Such a file is
    /// replaced instead of recycled.
    pub(super) is_copied: bool,
}

impl SegmentFile {
    /// Writes all of `bytes` at `offset`.
    pub(super) fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), LogError> {
        self.file.write_all_at(bytes, offset).map_err(|error| LogError::from_io("write", &self.path, &error))
    }

    /// Calls `fdatasync`. This system call makes promises and accepted entries durable.
    pub(super) fn fsync(&self) -> Result<(), LogError> {
        self.file.sync_data().map_err(|error| LogError::from_io("sync", &self.path, &error))
    }

    /// Reads exactly `length` bytes. A file that is too short is corrupt; any other read error is transient.
    pub(super) fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, LogError> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| unreadable(&self.path, &error))?;
        Ok(bytes)
    }

    /// Reads the first `length` bytes for recovery. Bad pages read as zeros, so their records have wrong checksums.
    pub(super) fn read_start(&self, length: usize) -> Result<(Vec<u8>, BadPages), LogError> {
        let mut bytes = vec![0; length];
        let bad = match self.file.read_exact_at(&mut bytes, 0) {
            Err(error) if is_io_error(&error) => BadPages::read(&self.path, &mut bytes).map_err(|_| error),
            result => result.map(|()| BadPages::default()),
        };
        let bad = bad.map_err(|error| unreadable(&self.path, &error))?;
        if bad.count() > 0 {
            tracing::error!(file = %self.path.display(), ?bad, "a part of the log is unreadable; test the disk");
        }
        Ok((bytes, bad))
    }

    /// Erases bad pages that hold no needed record, because a later write to them could fail.
    pub(super) fn erase(&self, bad: &BadPages) -> Result<(), LogError> {
        bad.erase(&self.path).map_err(|error| LogError::from_io("repair", &self.path, &error))
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> LogError {
    let text = format!("cannot read {}: {error}", path.display());
    if error.kind() == ErrorKind::UnexpectedEof { LogError::Corrupt(text) } else { LogError::Transient(text) }
}

/// Locks a log directory until the returned file is dropped.
pub(crate) fn lock(path: &Path) -> Result<File, LogError> {
    let lock_path = path.join(LOCK_NAME);
    let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&lock_path);
    let lock = opened.map_err(|error| LogError::from_io("open", &lock_path, &error))?;
    lock.try_lock().map(|()| lock).map_err(|error| lock_error(path, error))
}

/// Like [`lock`], but admits other readers and writes nothing. No node is running if the lock file is missing.
pub(super) fn lock_shared(path: &Path) -> Result<Option<File>, LogError> {
    let lock_path = path.join(LOCK_NAME);
    match File::open(&lock_path) {
        Ok(lock) => lock.try_lock_shared().map(|()| Some(lock)).map_err(|error| lock_error(path, error)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(LogError::from_io("open", &lock_path, &error)),
    }
}

fn lock_error(path: &Path, error: TryLockError) -> LogError {
    match error {
        TryLockError::WouldBlock => LogError::Locked { path: path.to_owned() },
        TryLockError::Error(error) => LogError::from_io("lock", &path.join(LOCK_NAME), &error),
    }
}

/// Opens all segment files in `directory` for reading.
pub(super) fn read_only_segment_files(directory: &Path) -> Result<Vec<SegmentFile>, LogError> {
    let failed = |error: std::io::Error| LogError::from_io("list", directory, &error);
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.file_name().and_then(|name| segment_number(name.to_str()?)).is_some() {
            let file = File::open(&path).map_err(|error| LogError::from_io("open", &path, &error))?;
            let capacity = file.metadata().map_err(|error| LogError::from_io("inspect", &path, &error))?.len();
            files.push(SegmentFile { file, path, capacity, is_copied: false });
        }
    }
    Ok(files)
}

fn segment_number(name: &str) -> Option<u64> {
    name.strip_suffix(SEGMENT_SUFFIX)?.parse().ok()
}

/// The log directory, exclusively locked by this process.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    handle: File,
    /// Dropping the file releases the lock.
    _lock: File,
    pub(super) descriptors: DescriptorReserve,
    /// True on Btrfs, where files created before the directory got its `NOCOW` flag still use copy-on-write.
    may_copy: bool,
    max_bytes: u64,
    /// The total size of all segment files, including those being preallocated.
    total_bytes: AtomicU64,
    next_number: AtomicU64,
}

impl Directory {
    /// Creates the directory if necessary and locks it.
    pub(super) fn open(path: &Path, settings: &LogSettings) -> Result<Arc<Self>, LogError> {
        directories::create(path).map_err(|error| LogError::from_io("create", path, &error))?;
        let lock = lock(path)?;
        let handle = File::open(path).map_err(|error| LogError::from_io("open", path, &error))?;
        let may_copy =
            disable_copy_on_write(path, &handle) && SpecialFileSystem::of(path) == Some(SpecialFileSystem::Btrfs);
        Ok(Arc::new(Self {
            path: path.to_owned(),
            handle,
            _lock: lock,
            descriptors: DescriptorReserve::new(RESERVED_DESCRIPTORS),
            may_copy,
            max_bytes: settings.max_bytes,
            total_bytes: AtomicU64::new(0),
            next_number: AtomicU64::new(1),
        }))
    }

    /// Opens all segment files and deletes incompletely preallocated ones.
    pub(super) fn segment_files(&self) -> Result<Vec<SegmentFile>, LogError> {
        let failed = |error: std::io::Error| LogError::from_io("list", &self.path, &error);
        let mut files = Vec::new();
        for entry in std::fs::read_dir(&self.path).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
            if name.ends_with(UNFINISHED_SUFFIX) {
                std::fs::remove_file(&path).map_err(|error| LogError::from_io("remove", &path, &error))?;
            } else if let Some(number) = segment_number(name) {
                self.next_number.fetch_max(u64::saturating_add(number, 1), Ordering::Relaxed);
                let file = OpenOptions::new().read(true).write(true).open(&path);
                let file = file.map_err(|error| LogError::from_io("open", &path, &error))?;
                let capacity = file.metadata().map_err(|error| LogError::from_io("inspect", &path, &error))?.len();
                self.total_bytes.fetch_add(capacity, Ordering::Relaxed);
                let is_copied = self.may_copy && !file_system::has_nocow(&file);
                files.push(SegmentFile { file, path, capacity, is_copied });
            }
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(files)
    }

    /// Creates a zero-filled file of `capacity` bytes, which is slow for a large file. Later appends change no
    /// metadata, so their fsync writes only data.
    pub(super) fn create_segment(&self, capacity: u64) -> Result<SegmentFile, LogError> {
        self.create_segment_pausing(capacity, &|_| true)
    }

    /// Like [`Self::create_segment`], but calls `pause` with the size so far after every [`FILL_STEP_BYTES`]. If that
    /// call returns false, the file keeps this size.
    pub(super) fn create_segment_pausing(
        &self,
        capacity: u64,
        pause: &dyn Fn(u64) -> bool,
    ) -> Result<SegmentFile, LogError> {
        let within = |taken: u64| taken.checked_add(capacity).filter(|taken| *taken <= self.max_bytes);
        if self.total_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, within).is_err() {
            return Err(LogError::NoSpace);
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let unfinished = self.path.join(format!("{number:08}{UNFINISHED_SUFFIX}"));
        let path = self.path.join(format!("{number:08}{SEGMENT_SUFFIX}"));
        self.fill_segment(&unfinished, path.clone(), capacity, pause).inspect_err(|_| {
            self.total_bytes.fetch_sub(capacity, Ordering::Relaxed);
            // Best effort: a leftover file is deleted or reused at the next startup.
            let _ = std::fs::remove_file(&unfinished).or_else(|_| std::fs::remove_file(&path));
        })
    }

    fn fill_segment(
        &self,
        unfinished: &Path,
        path: PathBuf,
        capacity: u64,
        pause: &dyn Fn(u64) -> bool,
    ) -> Result<SegmentFile, LogError> {
        let failed = |error: std::io::Error| LogError::from_io("prepare", unfinished, &error);
        let mut how = OpenOptions::new();
        how.read(true).write(true).create(true).truncate(true);
        let file = self.descriptors.open(&how, unfinished).map_err(failed)?;
        let zeroes = [0; PAGE_BYTES];
        let mut offset = 0;
        while offset < capacity {
            let length = usize::try_from(capacity - offset).unwrap_or(PAGE_BYTES).min(PAGE_BYTES);
            file.write_all_at(&zeroes[..length], offset).map_err(failed)?;
            offset += length as u64;
            if offset % FILL_STEP_BYTES == 0 {
                file.sync_data().map_err(failed)?;
                if !pause(offset) {
                    break;
                }
            }
        }
        file.sync_all().map_err(failed)?;
        std::fs::rename(unfinished, &path).map_err(failed)?;
        self.fsync()?;
        self.total_bytes.fetch_sub(capacity - offset, Ordering::Relaxed);
        Ok(SegmentFile { file, path, capacity: offset, is_copied: false })
    }

    /// Deletes a segment file.
    pub(super) fn remove_segment(&self, segment: &SegmentFile) {
        // A file that cannot be deleted still counts towards `total_bytes`. It is recycled after the next startup.
        if std::fs::remove_file(&segment.path).is_ok() {
            self.total_bytes.fetch_sub(segment.capacity, Ordering::Relaxed);
            // Fsync the directory to make the deletion durable. The ID of a segment that a crash left incomplete is
            // reused, so two files could have the same ID if the deleted file reappeared after another crash. An fsync
            // error can be ignored here, because the next log write would fail too.
            let _ = self.fsync();
        }
    }

    /// Returns the total size of all segment files.
    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    fn fsync(&self) -> Result<(), LogError> {
        self.handle.sync_all().map_err(|error| LogError::from_io("sync", &self.path, &error))
    }
}

/// Disables copy-on-write for new files in `dir`. If that is impossible, logs a warning and returns false. With
/// copy-on-write, preallocating a file does not reserve space for later writes.
fn disable_copy_on_write(path: &Path, dir: &File) -> bool {
    let name = match SpecialFileSystem::of(path) {
        None | Some(SpecialFileSystem::Nfs) => return true,
        Some(SpecialFileSystem::CopiesOnWrite(name)) => name,
        Some(SpecialFileSystem::Btrfs) if file_system::set_nocow(dir).is_ok() => return true,
        Some(SpecialFileSystem::Btrfs) => "btrfs",
    };
    tracing::warn!(
        path = %path.display(),
        "{name} uses copy-on-write, so the log cannot reserve space and will stall while the disk is full"
    );
    false
}

/// The file that stores the durable mark: the highest record sequence number known to be fsynced. It has two copies
/// of the mark. No write touches the copy that was fsynced last, so a power failure leaves one of them valid.
#[derive(Debug)]
pub(super) struct MarkFile {
    file: File,
    path: PathBuf,
    /// The copy that was fsynced last.
    pub(super) mark: Mark,
}

impl MarkFile {
    /// Opens the mark file, or returns `None` if it does not exist. Fails if neither copy is valid.
    pub(super) fn open(directory: &Directory) -> Result<Option<Self>, LogError> {
        Self::open_in(&directory.path, true)
    }

    /// Like [`Self::open`], but neither repairs nor can advance the mark unless `is_writable` is set.
    pub(super) fn open_in(directory: &Path, is_writable: bool) -> Result<Option<Self>, LogError> {
        let path = directory.join(MARK_NAME);
        let file = match OpenOptions::new().read(true).write(is_writable).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(LogError::from_io("open", &path, &error)),
        };
        let mut newest: Option<Mark> = None;
        let mut why = LogError::Corrupt(format!("both copies in {} are invalid", path.display()));
        for copy in 0..2 {
            let mut bytes = [0; MARK_BYTES];
            if let Err(error) = file.read_exact_at(&mut bytes, copy * MARK_SPACING) {
                if error.kind() != ErrorKind::UnexpectedEof {
                    why = unreadable(&path, &error);
                }
                continue;
            }
            if let Some(mark) = Mark::decode(&bytes)?
                && newest.is_none_or(|other| other.generation < mark.generation)
            {
                newest = Some(mark);
            }
        }
        if is_writable && newest.is_some() && matches!(why, LogError::Transient(_)) {
            // An update of the unreadable copy would fail.
            let erased = BadPages::find(&path).and_then(|bad| bad.erase(&path));
            erased.unwrap_or_else(|error| tracing::warn!(%error, "cannot repair the log's mark file"));
        }
        let mark = newest.ok_or(why)?;
        if is_writable {
            // The previous process may have left the newest copy in the page cache.
            file.sync_data().map_err(|error| LogError::from_io("sync", &path, &error))?;
        }
        Ok(Some(Self { file, path, mark }))
    }

    /// Creates the mark file of a new log.
    pub(super) fn create(directory: &Directory, log: u64) -> Result<Self, LogError> {
        let path = directory.path.join(MARK_NAME);
        let unfinished = directory.path.join(format!("{MARK_NAME}{UNFINISHED_SUFFIX}"));
        let failed = |error: std::io::Error| LogError::from_io("create", &path, &error);
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&unfinished);
        let file = file.map_err(failed)?;
        let mark = Mark { log, generation: 1, durable: 0 };
        for copy in 0..2 {
            file.write_all_at(&mark.encode(), copy * MARK_SPACING).map_err(failed)?;
        }
        file.sync_all().map_err(failed)?;
        std::fs::rename(&unfinished, &path).map_err(failed)?;
        directory.fsync()?;
        Ok(Self { file, path, mark })
    }

    /// Durably notes in the mark file that all log records through sequence number `durable` are on disk. Does nothing
    /// if the file already holds that number or a higher one.
    pub(super) fn advance(&mut self, durable: u64) -> Result<(), LogError> {
        if durable <= self.mark.durable {
            return Ok(());
        }
        let mark = self.write(durable)?;
        self.file.sync_data().map_err(|error| LogError::from_io("write", &self.path, &error))?;
        self.mark = mark;
        Ok(())
    }

    /// Writes the next copy without an fsync. It survives a crash of the process, but perhaps no power failure.
    pub(super) fn write(&self, durable: u64) -> Result<Mark, LogError> {
        let mark = Mark { generation: self.mark.generation + 1, durable, ..self.mark };
        let written = self.file.write_all_at(&mark.encode(), mark.generation % 2 * MARK_SPACING);
        written.map(|()| mark).map_err(|error| LogError::from_io("write", &self.path, &error))
    }
}
