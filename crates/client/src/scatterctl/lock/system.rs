//! The system calls that `scatterctl lock` and its helper processes share.

use libc::c_int;
use std::io;

/// Converts the result of a system call.
pub(super) fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Makes this process the parent of its orphaned descendants, so that daemons remain descendants.
pub(super) fn adopt_orphans() -> io::Result<()> {
    // SAFETY: the call takes only integers.
    check(unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1) })
}

/// Has this process killed when the thread that started it exits. The function is async-signal-safe.
pub(super) fn die_with_parent() -> io::Result<()> {
    // SAFETY: the call takes only integers.
    check(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) })
}

/// Blocks or unblocks all signals. The function is async-signal-safe.
pub(super) fn mask_all_signals(how: c_int) -> io::Result<()> {
    // SAFETY: all zeros are a valid signal set, and the pointers are valid.
    unsafe {
        let mut all = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        check(libc::sigprocmask(how, &raw const all, std::ptr::null_mut()))
    }
}

/// Returns true if a blocked signal has arrived since the previous call.
pub(super) fn take_pending(signal: c_int) -> bool {
    // SAFETY: all zeros are an empty signal set and a timeout of zero, and the pointers are valid.
    unsafe {
        let (mut set, timeout) = (std::mem::zeroed(), std::mem::zeroed());
        libc::sigaddset(&raw mut set, signal);
        libc::sigtimedwait(&raw const set, std::ptr::null_mut(), &raw const timeout) == signal
    }
}
