//! Network namespaces without names.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;

/// A handle that keeps a namespace alive.
#[derive(Clone, Debug)]
pub(super) struct Namespace(Arc<File>);

impl Namespace {
    /// Creates a namespace that has only a loopback device.
    pub(super) fn new() -> io::Result<Self> {
        Self::current()?.run(|| {
            // SAFETY: the call takes no pointer, and affects only this thread.
            check(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
            ip("link set lo up")?;
            Self::current()
        })?
    }

    /// Returns a path by which other processes can open the namespace.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Moves the calling thread into the namespace for the duration of `action`.
    pub(super) fn run<T>(&self, action: impl FnOnce() -> T) -> io::Result<T> {
        let home = Self::current()?;
        self.enter()?;
        let result = action();
        home.enter().map(|()| result)
    }

    pub(super) fn confine(&self, command: &mut Command) {
        let namespace = self.clone();
        // SAFETY: between fork and exec the closure only calls setns, and allocates nothing.
        unsafe { command.pre_exec(move || namespace.enter()) };
    }

    fn current() -> io::Result<Self> {
        File::open("/proc/thread-self/ns/net").map(Arc::new).map(Self)
    }

    fn enter(&self) -> io::Result<()> {
        // SAFETY: the descriptor is open, and the call affects only this thread.
        check(unsafe { libc::setns(self.0.as_raw_fd(), libc::CLONE_NEWNET) })
    }
}

/// Runs `ip` in the namespace of the calling thread.
pub(super) fn ip(arguments: &str) -> io::Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

/// Converts the result of a system call.
pub(super) fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
