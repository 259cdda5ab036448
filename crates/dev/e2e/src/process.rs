//! Child processes of a test.

use crate::wait;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// A child process that is killed on drop. If the test itself is killed, the kernel kills the child.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command` and appends its output to `log`. Call this on the test's main thread, because the kernel kills
    /// the process when the calling thread exits.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn start(name: &str, command: Command, log: &Path) -> Self {
        let output = File::options().create(true).append(true).open(log).expect("a log file");
        Self::start_with(name, command, log, output.into())
    }

    /// Like [`Self::start`], but redirects standard error to `stderr`.
    ///
    /// # Panics
    /// If the program cannot be started.
    #[must_use]
    pub fn start_with(name: &str, mut command: Command, log: &Path, stderr: Stdio) -> Self {
        let output = File::options().create(true).append(true).open(log).expect("a log file");
        command.stdin(Stdio::null()).stdout(output).stderr(stderr);
        // A separate process group lets Ctrl-C reach only the parent, which then stops its children cleanly.
        command.process_group(0);
        // SAFETY: between fork and exec, the closure makes one async-signal-safe call and does not allocate.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            });
        }
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Self { name: name.to_owned(), child, log: log.to_owned() }
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child of this process")
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if self.exit_status().is_none() {
            self.signal(libc::SIGKILL);
            let status = self.child.wait().expect("a child of this process");
            assert_eq!(status.signal(), Some(libc::SIGKILL), "{} exited unexpectedly: {status}", self.name);
        }
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&self) {
        self.signal(libc::SIGSTOP);
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.signal(libc::SIGCONT);
    }

    /// Sends SIGTERM without waiting for the process to exit.
    pub fn terminate(&self) {
        self.signal(libc::SIGTERM);
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        let description = format!("{} exits", self.name);
        wait::until(&description, || self.exit_status())
    }

    /// Returns the process's output so far.
    #[must_use]
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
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

    /// Sends a signal to the process.
    ///
    /// # Panics
    /// If the process has exited.
    pub fn signal(&self, signal: libc::c_int) {
        let pid = libc::pid_t::try_from(self.child.id()).expect("a pid");
        // SAFETY: `kill` takes no pointers. The child has not been reaped, so its PID cannot have been reused.
        let result = unsafe { libc::kill(pid, signal) };
        assert_eq!(result, 0, "{}: {}", self.name, io::Error::last_os_error());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // Errors are ignored because `drop` cannot handle them.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}
