//! Turns transparent huge pages off on a small node, for the rest of the process's life.

use scatter_service::process::set_huge_pages_disabled;

/// The smallest CPU quota with huge pages. In a virtual machine, the first access to a huge page can take 5 ms. A quota
/// cannot interrupt that fault, so the kernel then stops all threads until the time is paid back. A few faults in a row
/// outlast the election timeout.
const MIN_MILLICORES: u32 = 500;
/// The smallest memory budget with huge pages. With the many reader threads of a cold store, partly used huge pages
/// take up to 200 MiB.
const MIN_BUDGET_BYTES: usize = 1 << 30;

/// Turns huge pages off if the CPU quota is small.
pub(crate) fn fit_to_quota(millicores: u32) {
    if millicores < MIN_MILLICORES {
        set_huge_pages_disabled(true);
    }
}

/// Turns huge pages off if the memory budget is small.
pub fn fit_to_budget(bytes: usize) {
    if bytes < MIN_BUDGET_BYTES {
        set_huge_pages_disabled(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_quota_or_budget_turns_huge_pages_off() {
        let is_off = || std::fs::read_to_string("/proc/self/status").is_ok_and(|text| text.contains("THP_enabled:\t0"));
        for (millicores, bytes, is_small) in [(500, 1 << 30, false), (499, 1 << 30, true), (500, 512 << 20, true)] {
            set_huge_pages_disabled(false);
            let before = is_off();
            fit_to_quota(millicores);
            fit_to_budget(bytes);
            assert_eq!(is_off(), before || is_small);
        }
    }
}
