//! The system calls that `scatterctl lock` and its helper processes share.

pub(super) use scatter_wire::platform::{adopt_orphans, check, die_with_parent, own_program};

use libc::c_int;
use std::ffi::CStr;
use std::io;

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
    // SAFETY: all zeros are an empty signal set, and the pointers are valid.
    unsafe {
        let (mut pending, mut wanted) = (std::mem::zeroed(), std::mem::zeroed());
        libc::sigpending(&raw mut pending);
        libc::sigaddset(&raw mut wanted, signal);
        // `sigwait` returns at once, because no other thread takes signals.
        libc::sigismember(&raw const pending, signal) == 1 && libc::sigwait(&raw const wanted, &mut 0) == 0
    }
}

pub(super) fn host_name() -> String {
    let mut name = [0_u8; 256];
    // SAFETY: the call writes at most `name.len()` bytes.
    unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) };
    CStr::from_bytes_until_nul(&name).unwrap_or_default().to_string_lossy().into_owned()
}
