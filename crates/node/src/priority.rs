//! The scheduling priority of background threads.

/// The nice value of threads that copy, scan or compact.
const NICE: libc::c_int = 10;

/// Lowers the scheduling priority of the calling thread.
pub fn lower_thread_priority() {
    // SAFETY: no pointers are passed. On Linux the call affects only this thread, and a failure is harmless.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
}
