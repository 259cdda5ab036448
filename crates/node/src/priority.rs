//! The scheduling priority of background threads.

use std::cell::Cell;

/// The nice value of threads that copy, scan or compact.
const NICE: libc::c_int = 10;

thread_local! {
    static IS_LOW: Cell<bool> = const { Cell::new(false) };
}

/// Returns true if the calling thread has lowered its priority.
pub(crate) fn is_low() -> bool {
    IS_LOW.get()
}

/// Lowers the scheduling priority of the calling thread.
pub fn lower_thread_priority() {
    IS_LOW.set(true);
    // SAFETY: no pointers are passed. On Linux the call affects only this thread, and a failure is harmless.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
}
