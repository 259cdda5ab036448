//! Network namespaces without names.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;

/// A handle that keeps a namespace alive.
#[derive(Clone, Debug)]
pub(crate) struct Namespace(Arc<File>);

impl Namespace {
    /// Creates a namespace that has only a loopback device.
    pub(crate) fn new() -> io::Result<Self> {
        Self::current()?.run(|| {
            // SAFETY: the call takes no pointer, and affects only this thread.
            check(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
            ip("link set lo up")?;
            Self::current()
        })?
    }

    /// Returns a path by which other processes can open the namespace.
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Moves the calling thread into the namespace for the duration of `action`.
    pub(crate) fn run<T>(&self, action: impl FnOnce() -> T) -> io::Result<T> {
        let home = Self::current()?;
        self.enter()?;
        let result = action();
        home.enter().map(|()| result)
    }

    pub(crate) fn confine(&self, command: &mut Command) {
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
pub(crate) fn ip(arguments: &str) -> io::Result<()> {
    crate::run(Command::new("ip").args(arguments.split(' ')))
}

/// Converts the result of a system call.
pub(crate) fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
