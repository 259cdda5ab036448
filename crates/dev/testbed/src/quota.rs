//! CPU quotas through cgroups v1 or v2. They let one host emulate many small hosts.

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

/// A cgroup for one server. Dropping it removes the cgroup, so the server must have exited by then.
#[derive(Debug)]
pub struct Quota {
    dir: PathBuf,
    version_1: bool,
    percent: AtomicU32,
}

impl Quota {
    /// Creates a cgroup that may use `percent` of one core.
    pub fn new(percent: u32) -> io::Result<Self> {
        let controller = Path::new(ROOT).join("cpu");
        let version_1 = controller.join("cpu.cfs_quota_us").exists();
        let name = format!("scatter-bench-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = if version_1 { controller.join(name) } else { Path::new(ROOT).join(name) };
        let explain = |error: io::Error| {
            let text = format!("CPU quotas need root and a writable cpu controller in {ROOT}: {error}");
            io::Error::new(error.kind(), text)
        };
        fs::create_dir(&dir).map_err(explain)?;
        let quota = Self { dir, version_1, percent: AtomicU32::new(percent) };
        quota.set(percent).map_err(explain)?;
        Ok(quota)
    }

    /// Changes the quota. This also works while the server is running.
    pub fn set(&self, percent: u32) -> io::Result<()> {
        let (quota, period) = bandwidth(percent);
        let write =
            |file, text: String| File::options().write(true).open(self.dir.join(file))?.write_all(text.as_bytes());
        if self.version_1 {
            write("cpu.cfs_period_us", period.to_string())?;
            write("cpu.cfs_quota_us", quota.to_string())?;
        } else {
            write("cpu.max", format!("{quota} {period}"))?;
        }
        self.percent.store(percent, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the current quota, in percent of one core.
    pub fn percent(&self) -> u32 {
        self.percent.load(Ordering::Relaxed)
    }

    /// Makes the process of `command` join the cgroup before its program starts.
    pub fn confine(&self, command: &mut Command) -> io::Result<()> {
        let mut members = File::options().write(true).open(self.dir.join("cgroup.procs"))?;
        // SAFETY: between fork and exec the closure only calls write, and allocates nothing. "0" means the calling
        // process.
        unsafe { command.pre_exec(move || members.write_all(b"0")) };
        Ok(())
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("the cgroup {} could not be removed: {error}", self.dir.display());
        }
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
