//! Starts and stops server processes, and reads their resource usage. Only child processes are ever signalled.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use crate::error::BoxError;
use crate::interrupt;

/// The nodes count as idle if they use less than this much CPU time per second. They are then assumed to have finished
/// applying, flushing and compacting.
const MAX_IDLE_CPU: Duration = Duration::from_millis(150);
/// Time between SIGTERM and SIGKILL.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A signal for a server process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal {
    /// SIGKILL.
    Kill,
    /// SIGSTOP. To its peers, a stopped process looks like a failed host.
    Stop,
    /// SIGCONT.
    Continue,
    /// SIGTERM.
    Terminate,
}

/// A server process that is terminated on drop.
pub struct Server {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts `command` and appends its output to `log`.
    ///
    /// The kernel kills the server when the calling thread exits, including when this program crashes. That thread must
    /// therefore outlive the server.
    pub fn start(name: &str, mut command: Command, log: &Path) -> io::Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        // With a separate process group, Ctrl-C reaches only this program, which then shuts the server down cleanly.
        command.process_group(0);
        let me = std::process::id();
        // SAFETY: between fork and exec only two async-signal-safe calls are made, and no memory is allocated.
        unsafe {
            command.pre_exec(move || {
                if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                    return Err(io::Error::last_os_error());
                }
                // The parent may have exited before `prctl` took effect.
                if libc::getppid() as u32 != me {
                    return Err(io::ErrorKind::NotConnected.into());
                }
                Ok(())
            });
        }
        Ok(Self { name: name.to_owned(), child: command.spawn()?, log: log.to_owned() })
    }

    /// Returns the server's name in reports.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Returns the last lines of the server's log, for error messages.
    pub fn log_tail(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let number = match signal {
            Signal::Kill => libc::SIGKILL,
            Signal::Stop => libc::SIGSTOP,
            Signal::Continue => libc::SIGCONT,
            Signal::Terminate => libc::SIGTERM,
        };
        let pid = libc::pid_t::try_from(self.pid()).map_err(io::Error::other)?;
        // SAFETY: `kill` takes no pointers. The child has not been reaped, so its pid cannot have been reused.
        if unsafe { libc::kill(pid, number) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Kills the process and waits for it to exit.
    pub fn kill(&mut self) -> io::Result<()> {
        if self.exit_status().is_none() {
            self.signal(Signal::Kill)?;
            self.child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit. Kills it after `patience`.
    pub(crate) fn end(&mut self, patience: Duration) -> io::Result<()> {
        if self.exit_status().is_some() {
            return Ok(());
        }
        self.signal(Signal::Continue)?;
        self.signal(Signal::Terminate)?;
        let deadline = Instant::now() + patience;
        while Instant::now() < deadline {
            if self.exit_status().is_some() {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.kill()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.end(SHUTDOWN_TIMEOUT) {
            eprintln!("{} (pid {}) could not be terminated: {error}", self.name, self.pid());
        }
    }
}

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

/// Returns the CPU time of the live threads whose names satisfy `counts`.
pub fn thread_time(pid: u32, counts: impl Fn(&str) -> bool) -> io::Result<Duration> {
    let time = |thread: PathBuf| {
        let read = |file| std::fs::read_to_string(thread.join(file)).ok();
        read("comm").filter(|name| counts(name.trim_end()))?;
        read("schedstat")?.split(' ').next()?.parse().ok().map(Duration::from_nanos)
    };
    Ok(std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter_map(|thread| time(thread.path())).sum())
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

    #[test]
    fn drop_terminates_a_stopped_server() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sleep");
        command.arg("600");
        let server = Server::start("sleep", command, &dir.path().join("log")).unwrap();
        let pid = server.pid();
        server.signal(Signal::Stop).unwrap();
        drop(server);
        assert!(cpu_time(pid).is_err(), "pid {pid} is still running");
    }

    #[test]
    fn log_tail_is_available_after_exit() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo one; echo two >&2; exit 3"]);
        let mut server = Server::start("sh", command, &dir.path().join("log")).unwrap();
        let status = server.child.wait().unwrap();
        assert_eq!(status.code(), Some(3));
        assert_eq!(server.log_tail(), "one\ntwo");
        server.kill().unwrap();
    }
}
