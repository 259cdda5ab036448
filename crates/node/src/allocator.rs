//! Sets up mimalloc as the global allocator. RocksDB uses it too.

use std::ffi::{c_int, c_long, c_ulong};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The numeric ID of the option `mi_option_purge_delay`, and the option's default in milliseconds. The mimalloc crate
/// does not export this ID.
const PURGE_DELAY: c_int = 15;
const DEFAULT_PURGE_DELAY_MS: c_long = 1000;

/// The smallest memory budget with which the node uses transparent huge pages.
const HUGE_PAGES_FROM_BYTES: usize = 1 << 30;

// SAFETY: the signatures match mimalloc.h. The functions take only integers and ignore unknown options.
unsafe extern "C" {
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Sets the delay after which freed memory is returned to the OS, unless `MIMALLOC_PURGE_DELAY` overrides it.
pub(crate) fn set_purge_delay(milliseconds: usize) {
    if mi_option_get(PURGE_DELAY) == DEFAULT_PURGE_DELAY_MS {
        mi_option_set(PURGE_DELAY, c_long::try_from(milliseconds).unwrap_or(DEFAULT_PURGE_DELAY_MS));
    }
}

/// Turns transparent huge pages off if the memory budget is small. With the many reader threads of a cold store, partly
/// used huge pages take up to 200 MiB.
pub(crate) fn fit_page_size(budget_bytes: usize) {
    if budget_bytes < HUGE_PAGES_FROM_BYTES {
        let (on, unused): (c_ulong, c_ulong) = (1, 0);
        // SAFETY: the call takes only integers. If it fails, the process keeps using huge pages.
        unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, on, unused, unused, unused) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_budget_turns_huge_pages_off() {
        let is_off = || std::fs::read_to_string("/proc/self/status").is_ok_and(|text| text.contains("THP_enabled:\t0"));
        let before = is_off();
        fit_page_size(1 << 30);
        assert_eq!(is_off(), before);
        fit_page_size(512 << 20);
        assert!(is_off());
    }

    #[test]
    fn purge_delay_option_number_is_unchanged() {
        assert_eq!(mi_option_get(PURGE_DELAY), DEFAULT_PURGE_DELAY_MS, "mimalloc's option numbers have changed");
        set_purge_delay(32);
        assert_eq!(mi_option_get(PURGE_DELAY), 32);
    }
}
