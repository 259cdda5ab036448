//! Adapts the sizes of memtables, SST files and levels to the amount of stored data.
//!
//! A small store is fastest with memtables that fit in the CPU cache. In a large store, such memtables would need many
//! levels and cause a write amplification of about twelve. Larger memtables need more free disk space for compactions,
//! so they shrink again when space is low.

use super::{MAX_MEMTABLES, RocksSettings, RocksStore};
use rocksdb::Options;
use std::path::Path;

/// The initial and minimum size of an adaptive memtable.
pub(crate) const MIN_MEMTABLE_BYTES: usize = 8 << 20;
/// A memtable is at most the stored size divided by this value.
const STORED_DIVISOR: u64 = 16;
/// A memtable is at most the free disk space divided by this value.
const FREE_DIVISOR: u64 = 64;
/// The target size of an SST file is the stored size divided by this value. This bounds the number of open files.
const FILE_DIVISOR: u64 = 256;
const LARGE_FILE_BYTES: u64 = 64 << 20;
/// Files grow beyond [`LARGE_FILE_BYTES`], up to the size of a memtable, only if there would be more than this many.
const MANY_FILES: u64 = 4096;
/// The disk size per parallel compaction. Each compaction needs its own free space.
const DISK_BYTES_PER_COMPACTION: u64 = 32 << 30;
/// The memory budget per parallel compaction by default.
const MEMORY_PER_COMPACTION: u64 = 512 << 20;
/// The default limit on parallel compactions. The one apply thread cannot keep more of them busy.
const MAX_COMPACTIONS: u64 = 8;
/// A safety margin of free disk space, required on top of the space needed to flush memtables and run compactions.
const SPARE_BYTES: u64 = 4 << 20;

/// Returns the default number of background threads: one for flushes, and one for compactions per two cores.
pub(crate) fn background_jobs(cpu_millicores: u32, memory_bytes: u64, disk_bytes: u64) -> i32 {
    let fitting = (memory_bytes / MEMORY_PER_COMPACTION).min(disk_bytes / DISK_BYTES_PER_COMPACTION);
    1 + (u64::from(cpu_millicores) / 2000).min(fitting).clamp(1, MAX_COMPACTIONS) as i32
}

/// How memtables are sized.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Memtables {
    /// A fixed size in bytes.
    Fixed(usize),
    /// A size that grows with the stored data, up to this many bytes.
    UpTo(usize),
}

/// The size parameters of the LSM tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Shape {
    pub(super) memtable_bytes: u64,
    file_bytes: u64,
    /// The capacity of level 0 and of the base level, in memtables.
    level0_memtables: u64,
    /// The number of level 0 files that triggers a compaction. Periodic flushes can make files smaller than a memtable.
    level0_files: u64,
    /// The size ratio between consecutive levels.
    fan_out: u64,
}

impl Memtables {
    /// Returns the memtable, file and level sizes for a store of `stored` bytes. Adaptive sizes are powers of two, so
    /// the result rarely changes.
    pub(super) fn shape(self, stored: u64, free: Option<u64>) -> Shape {
        let small = |bytes| Shape {
            memtable_bytes: bytes,
            file_bytes: bytes,
            level0_memtables: 4,
            level0_files: 4,
            fan_out: 10,
        };
        let max = match self {
            Self::Fixed(bytes) => return small(bytes as u64),
            Self::UpTo(max) => max as u64,
        };
        let min = MIN_MEMTABLE_BYTES as u64;
        let size = |bytes: u64| 1 << bytes.max(min).ilog2();
        let memtable_bytes = size((stored / STORED_DIVISOR).min(free.unwrap_or(0) / FREE_DIVISOR).min(max));
        let file_bytes = size((stored / FILE_DIVISOR).min(LARGE_FILE_BYTES));
        let file_bytes = file_bytes.max(size(stored / MANY_FILES).min(memtable_bytes));
        if memtable_bytes == min {
            return Shape { file_bytes, ..small(min) };
        }
        Shape { memtable_bytes, file_bytes, level0_memtables: 8, level0_files: 16, fan_out: 4 }
    }
}

impl Shape {
    /// Returns the free space needed to flush all memtables and run one compaction. The compaction is assumed to be as
    /// large as level 0 and the base level together.
    fn needed_bytes(&self) -> u64 {
        MAX_MEMTABLES as u64 * self.memtable_bytes + 2 * self.compaction_bytes() + SPARE_BYTES
    }

    /// Sets these sizes in the options of a store that is about to be opened.
    pub(super) fn set(&self, options: &mut Options) {
        options.set_write_buffer_size(self.memtable_bytes as usize);
        options.set_target_file_size_base(self.file_bytes);
        options.set_level_zero_file_num_compaction_trigger(self.level0_files as i32);
        options.set_max_bytes_for_level_base(self.level0_memtables * self.memtable_bytes);
        options.set_max_bytes_for_level_multiplier(self.fan_out as f64);
        options.set_max_compaction_bytes(self.compaction_bytes());
    }

    /// Returns these sizes as RocksDB options that can be set while the store is open.
    fn options(&self) -> [(&'static str, String); 6] {
        [
            ("write_buffer_size", self.memtable_bytes),
            ("target_file_size_base", self.file_bytes),
            ("level0_file_num_compaction_trigger", self.level0_files),
            ("max_bytes_for_level_base", self.level0_memtables * self.memtable_bytes),
            ("max_bytes_for_level_multiplier", self.fan_out),
            ("max_compaction_bytes", self.compaction_bytes()),
        ]
        .map(|(name, value)| (name, value.to_string()))
    }

    /// Returns the soft limit on a compaction's input size. The limit keeps compactions small enough for a nearly full
    /// disk.
    fn compaction_bytes(&self) -> u64 {
        self.level0_memtables * self.memtable_bytes.max(self.file_bytes)
    }
}

/// The store's current memtable, file and level sizes, and the state needed to adapt them.
pub(super) struct Sizing {
    memtables: Memtables,
    pub(super) shape: Shape,
    /// True if RocksDB is known to use the sizes in `shape`. False after an attempt to set them returned an error,
    /// because they may or may not have taken effect.
    is_confirmed: bool,
    /// The size of level 0 at the last check. RocksDB compacts all of level 0 at once, so this much space is needed
    /// even if the memtables have shrunk since.
    level0_bytes: u64,
    /// The number of parallel compactions that share the free disk space.
    compactions: u64,
}

impl Sizing {
    const fn new(memtables: Memtables, shape: Shape) -> Self {
        Self { memtables, shape, is_confirmed: true, level0_bytes: 0, compactions: 1 }
    }

    /// Returns the sizes for a store of `stored` bytes on a disk with the given total and free bytes.
    pub(super) fn open(settings: &RocksSettings, stored: u64, disk: Option<(u64, u64)>) -> Self {
        let threads = u64::try_from(settings.background_jobs).unwrap_or(0).saturating_sub(1);
        let compactions = disk.map_or(0, |(bytes, _)| bytes / DISK_BYTES_PER_COMPACTION).min(threads).max(1);
        let shape = settings.memtables.shape(stored, disk.map(|(_, free)| free / compactions));
        Self { compactions, ..Self::new(settings.memtables, shape) }
    }

    pub(super) fn needed_bytes(&self) -> u64 {
        let parallel = (self.compactions - 1) * self.shape.compaction_bytes();
        self.shape.needed_bytes().max(self.needed_for_transition(&self.shape)) + parallel
    }

    /// Returns the free space needed to switch to `shape`. It covers the current memtables, the current level 0, and a
    /// base level of the new size.
    fn needed_for_transition(&self, shape: &Shape) -> u64 {
        MAX_MEMTABLES as u64 * self.shape.memtable_bytes + self.level0_bytes + shape.compaction_bytes() + SPARE_BYTES
    }

    /// Returns the memtable, file and level sizes to switch to. Returns `None` if the current sizes still suit the
    /// `stored` and `free` bytes, or if the disk has no space for the change.
    fn next(&self, stored: u64, free: u64) -> Option<Shape> {
        let min = self.memtables.shape(stored, Some(free / self.compactions / 2));
        let max = self.memtables.shape(stored + stored / 2, Some(free / self.compactions));
        let fits = (min.memtable_bytes..=max.memtable_bytes).contains(&self.shape.memtable_bytes)
            && (min.file_bytes..=max.file_bytes).contains(&self.shape.file_bytes);
        (free >= self.needed_for_transition(&min) && !(fits && self.is_confirmed)).then_some(min)
    }
}

impl RocksStore {
    /// Adapts the LSM shape and the file deletion rate to the stored size and the free space. Call this periodically
    /// from one thread.
    pub fn adapt_sizing(&self) {
        self.measure_level0();
        let (stored, free) = (self.int_property("rocksdb.live-sst-files-size"), self.free_bytes().unwrap_or(0));
        self.adapt_sizing_to(stored, free);
        self.inner.trash.adapt_rate(stored, free.saturating_sub(self.needed_bytes()));
    }

    pub(super) fn adapt_sizing_to(&self, stored: u64, free: u64) {
        // Do not change options after a failed manifest write. An option change would make RocksDB delete the SST files
        // that the failed write tried to add, although the manifest on disk may list them.
        let status = self.inner.background.status();
        let is_healthy = !status.is_manifest_in_doubt && status.fatal_error.is_none();
        let Some(shape) = self.inner.sizing.lock().next(stored, free).filter(|_| is_healthy) else { return };
        let options = shape.options();
        let taken = self.inner.db.set_options(&options.each_ref().map(|(name, value)| (*name, value.as_str())));
        match &taken {
            Ok(()) => tracing::info!(stored, memtable_bytes = shape.memtable_bytes, "resized the memtables"),
            Err(error) => tracing::warn!(%error, "cannot resize the memtables; retrying"),
        }
        let mut sizing = self.inner.sizing.lock();
        (sizing.shape, sizing.is_confirmed) = (shape, taken.is_ok());
    }

    pub(super) fn measure_level0(&self) {
        if matches!(self.inner.sizing.lock().memtables, Memtables::Fixed(_)) {
            return;
        }
        if let Ok(files) = self.inner.db.live_files() {
            let bytes = files.iter().filter(|file| file.level == 0).map(|file| file.size as u64).sum();
            self.inner.sizing.lock().level0_bytes = bytes;
        }
    }
}

/// Returns the total size of the SST files in `path`. The store need not be open.
pub(super) fn stored_bytes(path: &Path) -> u64 {
    let files = std::fs::read_dir(path).into_iter().flatten().flatten();
    let tables = files.filter(|file| file.file_name().to_string_lossy().ends_with(".sst"));
    tables.filter_map(|table| table.metadata().ok()).map(|table| table.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn memtables_grow_as_far_as_data_memory_and_disk_allow() {
        let mib = |max, stored, free| Memtables::UpTo(max).shape(stored, free).memtable_bytes >> 20;
        assert_eq!(mib(256 << 20, 0, Some(100 * GIB)), 8);
        assert_eq!(mib(256 << 20, 3 * GIB, Some(100 * GIB)), 128);
        assert_eq!(mib(40 << 20, 3 * GIB, Some(100 * GIB)), 32);
        assert_eq!(mib(256 << 20, 3 * GIB, Some(GIB)), 16);
        assert_eq!(mib(256 << 20, 3 * GIB, None), 8);
        assert_eq!(Memtables::Fixed(1 << 20).shape(3 * GIB, Some(100 * GIB)).memtable_bytes, 1 << 20);
    }

    #[test]
    fn shape_is_kept_if_close_enough_or_disk_space_is_low() {
        let memtables = Memtables::UpTo(256 << 20);
        let mut sizing = Sizing::new(memtables, memtables.shape(2 * GIB, Some(100 * GIB)));
        let next = |sizing: &Sizing, stored, free| sizing.next(stored, free).map(|shape| shape.memtable_bytes >> 20);
        assert_eq!(next(&sizing, 2 * GIB - 1, 100 * GIB), None);
        assert_eq!(next(&sizing, 4 * GIB, 100 * GIB), Some(256));
        assert_eq!(next(&sizing, GIB, 100 * GIB), Some(64));
        assert_eq!(next(&sizing, 2 * GIB, 7 * GIB), Some(32));
        assert_eq!(next(&sizing, 0, GIB), Some(8), "deleting keys lets the shape shrink");
        sizing.level0_bytes = GIB;
        assert_eq!(next(&sizing, 2 * GIB, GIB), None, "compacting the large level 0 would fill the disk");
        sizing.is_confirmed = false;
        assert_eq!(next(&sizing, 2 * GIB, 100 * GIB), Some(128));
        sizing.level0_bytes = 5 * GIB;
        assert!(sizing.needed_bytes() > 5 * GIB);
    }

    #[test]
    fn large_host_gets_more_compactions_and_larger_files() {
        let jobs = [(250, 1024), (2000, 1024), (16_000, 10), (16_000, 1024), (64_000, 4096)];
        assert_eq!(jobs.map(|(millicores, gib)| background_jobs(millicores, 64 * GIB, gib * GIB)), [2, 2, 2, 9, 9]);
        assert_eq!(background_jobs(16_000, GIB / 2, 1024 * GIB), 2);
        let settings =
            RocksSettings { memtables: Memtables::UpTo(256 << 20), background_jobs: 9, ..Default::default() };
        let open = |stored, free| Sizing::open(&settings, stored * GIB, Some((2048 * GIB, free * GIB)));
        assert_eq!([100, 1024].map(|stored| open(stored, 1000).shape.file_bytes >> 20), [64, 256]);
        for free in [16, 64, 256] {
            let sizing = open(1024, free);
            assert!((8 * sizing.shape.compaction_bytes()..free * GIB / 2).contains(&sizing.needed_bytes()), "{free}");
        }
    }

    #[test]
    fn large_memtables_never_cause_low_disk_space() {
        for stored in (20..44).map(|power| 1 << power) {
            let shape = |free| Memtables::UpTo(usize::MAX).shape(stored, Some(free));
            let min = shape(0).needed_bytes();
            assert!(min <= 540 << 20);
            for free in (20..44).map(|power| 1 << power).filter(|free| *free >= 4 * min) {
                assert!(shape(free).needed_bytes() <= free / 2, "{stored} stored, {free} free");
            }
        }
        assert_eq!(Memtables::UpTo(usize::MAX).shape(GIB, Some(0)).needed_bytes(), (11 * 8 + 4) << 20);
    }
}
