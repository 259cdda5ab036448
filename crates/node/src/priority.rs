//! Who goes first when processors are scarce.

/// How much less the priority of threads is that no single request waits for: they copy, scan or compact.
const NICE: libc::c_int = 10;

/// Lets other threads go first.
pub fn give_way() {
    // SAFETY: no memory is passed. For the system this is about the calling thread alone. That it may fail does not matter.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
}
