//! CPU quotas through cgroups v1 or v2. They let one host emulate many small hosts, or one with many slow cores.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

const ROOT: &str = "/sys/fs/cgroup";
/// A short period keeps the pauses of a throttled node far below its election timeout.
const PERIOD_US: u32 = 10_000;
/// The smallest quota that the kernel accepts. A limit below a tenth of a core therefore needs a longer period instead
/// of a smaller quota.
const MINIMUM_QUOTA_US: u32 = 1_000;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// A cgroup of the `cpu` controller. Dropping it removes the cgroup, which must be empty by then.
#[derive(Debug)]
struct Cgroup {
    dir: PathBuf,
    version_1: bool,
}

impl Cgroup {
    /// Creates a cgroup without a limit, directly below the root.
    fn new() -> io::Result<Self> {
        let controller = Path::new(ROOT).join("cpu");
        let version_1 = controller.join("cpu.cfs_quota_us").exists();
        let name = format!("scatter-bench-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = if version_1 { controller.join(name) } else { Path::new(ROOT).join(name) };
        fs::create_dir(&dir).map(|()| Self { dir, version_1 })
    }

    fn child(&self, name: &str) -> io::Result<Self> {
        let dir = self.dir.join(name);
        fs::create_dir(&dir).map(|()| Self { dir, version_1: self.version_1 })
    }

    fn write(&self, file: &str, value: impl ToString) -> io::Result<()> {
        File::options().write(true).open(self.dir.join(file))?.write_all(value.to_string().as_bytes())
    }

    fn limit(&self, percent: u32) -> io::Result<()> {
        let (quota, period) = bandwidth(percent);
        if self.version_1 {
            self.write("cpu.cfs_period_us", period)?;
            self.write("cpu.cfs_quota_us", quota)
        } else {
            self.write("cpu.max", format!("{quota} {period}"))
        }
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("the cgroup {} could not be removed: {error}", self.dir.display());
        }
    }
}

fn explain(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("CPU quotas need root and a writable cpu controller in {ROOT}: {error}"))
}

/// A cgroup for one server. Dropping it removes the cgroup, so the server must have exited by then.
#[derive(Debug)]
pub struct Quota {
    cgroup: Cgroup,
    percent: AtomicU32,
}

impl Quota {
    /// Creates a cgroup that may use `percent` of one core.
    pub fn new(percent: u32) -> io::Result<Self> {
        let quota = Self { cgroup: Cgroup::new().map_err(explain)?, percent: AtomicU32::new(percent) };
        quota.set(percent).map_err(explain)?;
        Ok(quota)
    }

    /// Changes the quota. This also works while the server is running.
    pub fn set(&self, percent: u32) -> io::Result<()> {
        self.cgroup.limit(percent)?;
        self.percent.store(percent, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the current quota, in percent of one core.
    pub fn percent(&self) -> u32 {
        self.percent.load(Ordering::Relaxed)
    }

    /// Makes the process of `command` join the cgroup before its program starts.
    pub fn confine(&self, command: &mut Command) -> io::Result<()> {
        let mut members = File::options().write(true).open(self.cgroup.dir.join("cgroup.procs"))?;
        // SAFETY: between fork and exec the closure only calls write, and allocates nothing. "0" means the calling
        // process.
        unsafe { command.pre_exec(move || members.write_all(b"0")) };
        Ok(())
    }
}

/// A cgroup for each thread of a running server. Dropping them removes the cgroups, so the server must have exited by
/// then.
///
/// The main thread gets no quota, because a server would take that quota for the CPU limit of its whole process.
#[derive(Debug)]
pub struct ThreadQuotas {
    /// The cgroups by thread ID. This field must be dropped before `process`, which contains them.
    threads: BTreeMap<u32, Cgroup>,
    process: Cgroup,
    pid: u32,
}

impl ThreadQuotas {
    /// Moves the process `pid` into a new cgroup without a limit.
    pub fn new(pid: u32) -> io::Result<Self> {
        let process = Cgroup::new().map_err(explain)?;
        if !process.version_1 {
            process.write("cgroup.subtree_control", "+cpu").map_err(explain)?;
        }
        process.write("cgroup.procs", pid)?;
        Ok(Self { threads: BTreeMap::new(), process, pid })
    }

    /// Limits each thread that has no quota of its own to `percent` of a core. A thread that starts later shares the
    /// quota of its creator until the next call.
    pub fn limit_new_threads(&mut self, percent: u32) -> io::Result<()> {
        for entry in fs::read_dir(format!("/proc/{}/task", self.pid))? {
            let id: u32 = entry?.file_name().to_string_lossy().parse().map_err(io::Error::other)?;
            if id == self.pid || self.threads.contains_key(&id) {
                continue;
            }
            let cgroup = self.process.child(&id.to_string())?;
            if !cgroup.version_1 {
                cgroup.write("cgroup.type", "threaded")?;
            }
            cgroup.limit(percent)?;
            match cgroup.write(if cgroup.version_1 { "tasks" } else { "cgroup.threads" }, id) {
                Ok(()) => _ = self.threads.insert(id, cgroup),
                // The thread has exited.
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Returns the cgroup quota and period for `percent` of a core, in microseconds.
fn bandwidth(percent: u32) -> (u32, u32) {
    let quota = PERIOD_US * percent / 100;
    if quota >= MINIMUM_QUOTA_US {
        (quota, PERIOD_US)
    } else {
        (MINIMUM_QUOTA_US, MINIMUM_QUOTA_US * 100 / percent.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_shares_lengthen_the_period() {
        assert_eq!([25, 10, 4].map(bandwidth), [(2_500, 10_000), (1_000, 10_000), (1_000, 25_000)]);
    }
}
