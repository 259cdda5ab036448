//! Budgets file descriptors, so that the log and the store can still open files when connections exhaust the limit.

use parking_lot::Mutex;
use std::fs::{File, OpenOptions};
use std::io::{Error, Result};
use std::path::Path;

/// The maximum number of open SST files is the process's file descriptor limit divided by this value.
const TABLE_FILES_DIVISOR: u64 = 4;

/// The memory budget per open SST file by default. An open file keeps a few KiB of metadata in memory.
const MEMORY_PER_TABLE_FILE: u64 = 256 << 10;
/// The bounds on the default number of open SST files.
const DEFAULT_TABLE_FILES: (u64, u64) = (512, 1 << 16);

/// Returns the default number of open SST files for a memory budget, if `others` descriptors are needed elsewhere.
pub fn default_table_files(memory_bytes: u64, others: u64) -> i32 {
    let allowed = rlimit::Resource::NOFILE.get().map_or(0, |(_, allowed)| allowed);
    let spare = allowed.saturating_sub(others).min(allowed / TABLE_FILES_DIVISOR);
    spare.min(memory_bytes / MEMORY_PER_TABLE_FILE).clamp(DEFAULT_TABLE_FILES.0, DEFAULT_TABLE_FILES.1) as i32
}

/// Returns `wanted`, capped to the store's share of the file descriptor limit.
pub fn table_files(wanted: i32) -> i32 {
    // Base the share on the hard limit. The HTTP server raises the soft limit at startup, but may not have done so yet.
    let Ok((_, allowed)) = rlimit::Resource::NOFILE.get() else { return wanted };
    let capacity = i32::try_from(allowed / TABLE_FILES_DIVISOR).unwrap_or(i32::MAX);
    if wanted > capacity {
        tracing::warn!(
            wanted,
            most = capacity,
            allowed,
            "the file descriptor limit is low; keeping fewer SST files open"
        );
    }
    wanted.min(capacity)
}

/// Returns true if `error` is a temporary shortage of file descriptors or kernel memory.
pub fn are_exhausted(error: &Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}

/// Spare file descriptors that are held open. If an essential file cannot be opened for lack of descriptors, one spare
/// is closed to make room.
#[derive(Debug)]
pub struct DescriptorReserve {
    files: Mutex<Vec<File>>,
    capacity: usize,
}

impl DescriptorReserve {
    /// Reserves up to `capacity` descriptors.
    pub fn new(capacity: usize) -> Self {
        let reserve = Self { files: Mutex::default(), capacity };
        reserve.refill();
        reserve
    }

    /// Opens a file, releasing a reserved descriptor if necessary.
    pub fn open(&self, options: &OpenOptions, path: &Path) -> Result<File> {
        let opened = options.open(path);
        match &opened {
            Err(error) if are_exhausted(error) && self.files.lock().pop().is_some() => options.open(path),
            Ok(_) | Err(_) => opened,
        }
    }

    /// Refills the reserve as far as descriptors are available.
    pub fn refill(&self) {
        let mut files = self.files.lock();
        while files.len() < self.capacity
            && let Ok(file) = File::open("/dev/null")
        {
            files.push(file);
        }
    }
}
