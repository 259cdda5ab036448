//! A slow disk: an `LD_PRELOAD` library that delays and counts the preads of a process, and delays or skips its fsyncs.
//!
//! Every call gets the same delay, regardless of its size, of concurrent calls and of the page cache.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The byte offsets of the numbers in the control file.
enum Field {
    ReadMicros = 0,
    FsyncMicros = 8,
    SkipFsync = 16,
    Reads = 24,
    ApplyReads = 32,
    End = 40,
}

/// The disk of one process. Changes take effect at once, and both they and the counts outlast restarts.
#[derive(Debug)]
pub struct SlowDisk {
    control: File,
    environment: [(&'static str, String); 2],
}

impl SlowDisk {
    /// Creates a disk without delays. The first disk in `dir` compiles the library, which needs `cc`.
    pub fn new(dir: &Path, name: &str) -> io::Result<Self> {
        let (source, library, path) = (dir.join("disk.c"), dir.join("disk.so"), dir.join(format!("{name}.disk")));
        if !library.exists() {
            std::fs::write(&source, include_str!("disk.c"))?;
            let flags = ["-Wall", "-Wextra", "-Werror", "-O2", "-shared", "-fPIC", "-o"];
            crate::run(Command::new("cc").args(flags).args([&library, &source]))?;
        }
        let control = File::create_new(&path)?;
        control.set_len(Field::End as u64)?;
        let environment = [("LD_PRELOAD", library.display().to_string()), ("SLOW_DISK", path.display().to_string())];
        Ok(Self { control, environment })
    }

    /// Returns the environment variables that make a process use this disk.
    pub fn environment(&self) -> impl Iterator<Item = (&str, &str)> {
        self.environment.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Adds `delay` to every pread.
    pub fn delay_reads(&self, delay: Duration) -> io::Result<()> {
        self.set(Field::ReadMicros, delay.as_micros() as u64)
    }

    /// Adds `delay` to every fsync.
    pub fn delay_fsyncs(&self, delay: Duration) -> io::Result<()> {
        self.set(Field::FsyncMicros, delay.as_micros() as u64)
    }

    /// Sets whether an fsync reports success without writing anything.
    pub fn skip_fsyncs(&self, skip: bool) -> io::Result<()> {
        self.set(Field::SkipFsync, skip.into())
    }

    /// Returns the number of preads by all threads.
    pub fn reads(&self) -> io::Result<u64> {
        self.get(Field::Reads)
    }

    /// Returns the number of preads by the thread named `apply`.
    pub fn apply_reads(&self) -> io::Result<u64> {
        self.get(Field::ApplyReads)
    }

    fn set(&self, field: Field, value: u64) -> io::Result<()> {
        self.control.write_all_at(&value.to_ne_bytes(), field as u64)
    }

    fn get(&self, field: Field) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.control.read_exact_at(&mut bytes, field as u64)?;
        Ok(u64::from_ne_bytes(bytes))
    }
}
