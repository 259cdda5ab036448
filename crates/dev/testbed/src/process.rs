//! Child processes of a test or benchmark.

use crate::namespace::check;
use crate::wait;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Number of lines from the end of a log that an error message includes.
const LOG_TAIL_LINES: usize = 30;

/// A child process that is killed on drop. If the parent is killed, the kernel kills the child.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    reaped: bool,
}

impl Process {
    /// Starts `command` and appends its output to `log`. Standard error goes to `stderr` instead, if that is given.
    ///
    /// The kernel kills the process when the calling thread exits, so that thread must outlive the process.
    pub fn spawn(name: &str, mut command: Command, log: &Path, stderr: Option<Stdio>) -> io::Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(stderr.unwrap_or_else(|| output.into()));
        // A separate process group lets Ctrl-C reach only the parent, which then stops its children.
        command.process_group(0);
        let parent = std::process::id();
        // SAFETY: between fork and exec, the closure makes two async-signal-safe calls and does not allocate.
        unsafe {
            command.pre_exec(move || {
                check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL))?;
                // The parent may have exited before `prctl` took effect.
                if libc::getppid() as u32 == parent { Ok(()) } else { Err(io::ErrorKind::NotConnected.into()) }
            });
        }
        match command.spawn() {
            Ok(child) => Ok(Self { name: name.to_owned(), child, log: log.to_owned(), reaped: false }),
            Err(error) => Err(io::Error::other(format!("starting {}: {error}", command.get_program().display()))),
        }
    }

    /// Like [`Self::spawn`], with all output in `log`.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn start(name: &str, command: Command, log: &Path) -> Self {
        Self::spawn(name, command, log, None).expect(name)
    }

    /// Returns the name of the process in messages.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child of this process").inspect(|_| self.reaped = true)
    }

    /// Sends SIGKILL to a running process and waits for it to exit. Fails if it then exits for another reason.
    pub fn kill(&mut self) -> io::Result<()> {
        if self.exit_status().is_none() {
            self.child.kill()?;
            let status = self.child.wait()?;
            self.reaped = true;
            if status.signal() != Some(libc::SIGKILL) {
                return Err(io::Error::other(format!("{} exited unexpectedly: {status}", self.name)));
            }
        }
        Ok(())
    }

    /// Sends SIGTERM to a running or paused process and waits for it to exit. Kills it after `limit`.
    pub fn end(&mut self, limit: Duration) {
        if self.exit_status().is_none() {
            self.resume();
            self.terminate();
            wait::within(limit, || self.exit_status());
            // Any exit status is acceptable after SIGTERM.
            let _ = self.kill();
        }
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&self) {
        self.signal(libc::SIGSTOP).expect("a running process");
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.signal(libc::SIGCONT).expect("a running process");
    }

    /// Sends SIGTERM without waiting for the process to exit.
    pub fn terminate(&self) {
        self.signal(libc::SIGTERM).expect("a running process");
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        let description = format!("{} exits", self.name);
        wait::until(&description, || self.exit_status())
    }

    /// Returns the process's output so far.
    #[must_use]
    pub fn output(&self) -> String {
        read_log(&self.log)
    }

    /// Returns the last lines of the output, for error messages.
    #[must_use]
    pub fn log_tail(&self) -> String {
        log_tail(&self.log)
    }

    /// Returns the resident set size in bytes.
    ///
    /// # Panics
    /// If the process has exited.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("a running process");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a numeric value");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
    }

    /// True if the process has a thread with this name.
    #[must_use]
    pub fn has_thread(&self, name: &str) -> bool {
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).into_iter().flatten().flatten();
        threads.any(|thread| std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|own| own.trim() == name))
    }

    /// Returns the command line and environment, which other processes of the same user can read.
    ///
    /// # Panics
    /// If the process has exited.
    #[must_use]
    pub fn command_line_and_environment(&self) -> String {
        let read = |name| std::fs::read(format!("/proc/{}/{name}", self.child.id())).expect("a running process");
        String::from_utf8_lossy(&["cmdline", "environ"].map(read).concat()).into_owned()
    }

    /// Sends a signal to the process. Fails if the process is known to have exited.
    pub fn signal(&self, signal: libc::c_int) -> io::Result<()> {
        if self.reaped {
            return Err(io::Error::other(format!("{} has exited", self.name)));
        }
        // SAFETY: `kill` takes no pointers. The child has not been reaped, so its PID cannot have been reused.
        check(unsafe { libc::kill(self.pid().cast_signed(), signal) })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Errors are ignored because `drop` cannot handle them.
        let _ = self.kill();
    }
}

pub(crate) fn read_log(log: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(log).unwrap_or_default()).into_owned()
}

pub(crate) fn log_tail(log: &Path) -> String {
    let text = read_log(log);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> (Process, tempfile::NamedTempFile) {
        let (mut command, log) = (Command::new("sh"), tempfile::NamedTempFile::new().unwrap());
        command.args(["-c", script]);
        (Process::start("sh", command, log.path()), log)
    }

    #[test]
    fn drop_kills_a_paused_process() {
        let (process, _log) = shell("exec sleep 600");
        let entry = format!("/proc/{}", process.pid());
        process.pause();
        drop(process);
        assert!(!Path::new(&entry).exists());
    }

    #[test]
    fn exited_process_keeps_its_log_and_gets_no_signals() {
        let (mut process, _log) = shell("echo one; echo two >&2; exit 3");
        assert_eq!(process.wait().code(), Some(3));
        assert_eq!(process.log_tail(), "one\ntwo");
        assert_eq!(process.signal(0).unwrap_err().to_string(), "sh has exited");
        process.kill().unwrap();
    }
}
