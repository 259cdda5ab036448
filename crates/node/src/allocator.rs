//! Sets up mimalloc as the global allocator. RocksDB uses it too.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The numeric ID of the option `mi_option_purge_delay`, and the option's default in milliseconds. The mimalloc crate
/// does not export this ID.
const PURGE_DELAY: c_int = 15;
const DEFAULT_PURGE_DELAY_MS: c_long = 1000;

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

#[cfg(test)]
mod tests {
    use super::*;

    // SAFETY: the signature matches mimalloc.h, and the function takes only an integer.
    unsafe extern "C" {
        safe fn mi_good_size(size: usize) -> usize;
    }

    /// With `MI_ENABLE_LARGE_PAGES`, each thread gets a 4 MiB page per size class between 64 and 512 KiB. These pages
    /// fill over hours, and one cached value keeps a whole page resident.
    #[test]
    fn large_values_have_no_per_thread_size_classes() {
        // This size has a class of 160 KiB. Without classes it is rounded to pages of the OS: 132, 144 or 192 KiB.
        assert_ne!(mi_good_size(132 << 10), 160 << 10, "mimalloc was built with MI_ENABLE_LARGE_PAGES");
    }

    #[test]
    fn purge_delay_option_number_is_unchanged() {
        assert_eq!(mi_option_get(PURGE_DELAY), DEFAULT_PURGE_DELAY_MS, "mimalloc's option numbers have changed");
        set_purge_delay(32);
        assert_eq!(mi_option_get(PURGE_DELAY), 32);
    }
}
