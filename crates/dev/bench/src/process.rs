//! Reads the resource usage of processes.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::error::BoxError;
use crate::interrupt;

/// The nodes count as idle if they use less than this much CPU time per second. They are then assumed to have finished
/// applying, flushing and compacting.
const MAX_IDLE_CPU: Duration = Duration::from_millis(150);

/// Returns the user and system CPU time of a process, including threads that have exited.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    let pid = libc::pid_t::try_from(pid).map_err(io::Error::other)?;
    // SAFETY: both calls write only to the given variables. The process's CPU clock is used because it has nanosecond
    // resolution, whereas the times in `/proc` have a resolution of 10 ms.
    let failed = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) != 0 || libc::clock_gettime(clock, &raw mut time) != 0
    };
    if failed {
        return Err(io::Error::other(format!("there is no process {pid}")));
    }
    Ok(Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0)))
}

/// Returns the total CPU time of several processes.
pub fn cpu_time_of(pids: &[u32]) -> io::Result<Duration> {
    pids.iter().map(|&pid| cpu_time(pid)).sum()
}

/// Waits until the processes are idle. Returns the time until then, or `None` if they are still busy after `limit`.
pub(crate) fn wait_idle(pids: &[u32], limit: Duration) -> Result<Option<Duration>, BoxError> {
    let begun = Instant::now();
    while begun.elapsed() < limit {
        let (waited, before) = (begun.elapsed(), cpu_time_of(pids)?);
        interrupt::sleep(Duration::from_secs(1))?;
        if cpu_time_of(pids)?.saturating_sub(before) < MAX_IDLE_CPU {
            return Ok(Some(waited));
        }
    }
    Ok(None)
}

/// A thread and the CPU time that it has used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Thread {
    /// The thread's ID, which is unique on the host.
    pub id: u32,
    /// The thread's name, which the kernel truncates to 15 bytes.
    pub name: String,
    /// User and system CPU time.
    pub time: Duration,
}

/// Returns the live threads of a process.
pub fn threads(pid: u32) -> io::Result<Vec<Thread>> {
    let thread = |entry: std::fs::DirEntry| {
        let read = |file| std::fs::read_to_string(entry.path().join(file)).ok();
        Some(Thread {
            id: entry.file_name().to_str()?.parse().ok()?,
            name: read("comm")?.trim_end().to_owned(),
            time: Duration::from_nanos(read("schedstat")?.split(' ').next()?.parse().ok()?),
        })
    };
    Ok(std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter_map(thread).collect())
}

/// Returns the CPU time of the live threads whose names satisfy `counts`.
pub fn thread_time(pid: u32, counts: impl Fn(&str) -> bool) -> io::Result<Duration> {
    Ok(threads(pid)?.iter().filter(|thread| counts(&thread.name)).map(|thread| thread.time).sum())
}

/// Returns the bytes that a process has written to disk.
pub fn written_bytes(pid: u32) -> io::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes:")?.trim().parse().ok());
    bytes.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Memory of a process, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
    /// Current resident set size.
    pub resident: u64,
    /// Peak resident set size.
    pub peak: u64,
    /// The part of the current resident set that no file backs.
    pub anonymous: u64,
}

/// Reads the memory usage of a process.
pub fn memory(pid: u32) -> io::Result<Memory> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    memory_of(&status).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn memory_of(status: &str) -> Option<Memory> {
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        kilobytes.checked_mul(1024)
    };
    Some(Memory { resident: field("VmRSS:")?, peak: field("VmHWM:")?, anonymous: field("RssAnon:")? })
}

/// Returns the disk usage of a directory, in bytes. Hard-linked files count once.
pub(crate) fn disk_bytes(dir: &Path) -> io::Result<u64> {
    fn walk(dir: &Path, seen: &mut std::collections::BTreeMap<u64, u64>) -> io::Result<()> {
        use std::os::unix::fs::MetadataExt;
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            match std::fs::symlink_metadata(&path) {
                Ok(data) if data.is_dir() => walk(&path, seen)?,
                Ok(data) => _ = seen.insert(data.ino(), data.blocks() * 512),
                // A running server can delete files during the walk.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
    let mut seen = std::collections::BTreeMap::new();
    walk(dir, &mut seen)?;
    Ok(seen.values().sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes() {
        let status = "Name:\tx\nVmHWM:\t   2048 kB\nVmRSS:\t    1024 kB\nRssAnon:\t     512 kB\n";
        assert_eq!(memory_of(status), Some(Memory { resident: 1 << 20, peak: 2 << 20, anonymous: 512 << 10 }));
        assert_eq!(memory_of("VmRSS:\t12\n"), None);
    }

    #[test]
    fn own_memory_and_cpu_time_are_readable() {
        let pid = std::process::id();
        assert!(memory(pid).unwrap().resident > 0);
        let before = cpu_time(pid).unwrap();
        let end = Instant::now() + Duration::from_millis(60);
        while Instant::now() < end {
            std::hint::spin_loop();
        }
        assert!(cpu_time(pid).unwrap() >= before);
    }

    #[test]
    fn thread_time_filters_by_name() {
        let time = |wanted: &str| thread_time(std::process::id(), |name| name == wanted).unwrap();
        let spinning = std::thread::Builder::new().name("spinning".to_owned());
        let spins = move || {
            let has_run = (0..1_000_000).any(|_| !time("spinning").is_zero());
            (has_run, time("spin"))
        };
        assert_eq!(spinning.spawn(spins).unwrap().join().unwrap(), (true, Duration::ZERO));
    }
}
