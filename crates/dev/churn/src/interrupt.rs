//! Handles SIGINT and SIGTERM. The first signal ends the churn early, and the run is still checked and reported. A
//! second signal exits immediately, and the kernel then kills the child processes.

use std::sync::atomic::{AtomicBool, Ordering};

/// The conventional exit code after SIGINT.
const INTERRUPTED: libc::c_int = 130;

static REQUESTED: AtomicBool = AtomicBool::new(false);

extern "C" fn request(_signal: libc::c_int) {
    if REQUESTED.swap(true, Ordering::Relaxed) {
        // SAFETY: `_exit` is async-signal-safe and runs no clean-up code.
        unsafe { libc::_exit(INTERRUPTED) };
    }
}

/// Installs the signal handler.
pub(crate) fn listen() {
    let handler = request as extern "C" fn(libc::c_int);
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler only swaps an atomic and calls `_exit`, which are both async-signal-safe.
        unsafe { libc::signal(signal, handler as libc::sighandler_t) };
    }
}

/// Returns true if SIGINT or SIGTERM was received.
pub(crate) fn requested() -> bool {
    REQUESTED.load(Ordering::Relaxed)
}
