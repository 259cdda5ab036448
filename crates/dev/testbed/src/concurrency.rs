//! Limits how many process tests run at once under `cargo test`, which runs tests as threads of one process.
//!
//! The limits mirror the test groups of `.config/nextest.toml`, which also names the heavy tests.

use std::cell::OnceCell;
use std::path::Path;
use std::sync::{Condvar, Mutex, PoisonError};

const NEXTEST_CONFIG: &str = include_str!("../../../../.config/nextest.toml");
/// Further cores add no tests, because all clusters share one disk.
const MAX_CORES: usize = 16;
const MAX_HEAVY_TESTS: usize = 1;

static RUNNING: Mutex<Running> = Mutex::new(Running { all: 0, heavy: 0 });
static FINISHED: Condvar = Condvar::new();

thread_local! {
    /// Every test has its own thread, whose exit releases the permit.
    static PERMIT: OnceCell<Permit> = const { OnceCell::new() };
}

struct Running {
    all: usize,
    heavy: usize,
}

struct Permit {
    heavy: usize,
}

impl Permit {
    fn acquire(is_heavy: bool) -> Self {
        let heavy = usize::from(is_heavy);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let slots = cores.min(MAX_CORES) + MAX_HEAVY_TESTS;
        let is_full = |running: &mut Running| running.all >= slots || running.heavy + heavy > MAX_HEAVY_TESTS;
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let mut running = FINISHED.wait_while(running, is_full).unwrap_or_else(PoisonError::into_inner);
        running.all += 1;
        running.heavy += heavy;
        Self { heavy }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        running.all -= 1;
        running.heavy -= self.heavy;
        FINISHED.notify_all();
    }
}

/// Waits until the calling test may run. Returns at once in later calls, in a test's other threads and outside tests.
pub(crate) fn admit_test() {
    let (thread, program) = (std::thread::current(), std::env::current_exe().unwrap_or_default());
    // A test's thread has the test's name. The names of Tokio's threads contain a hyphen.
    if let Some(test) = thread.name().filter(|name| !name.contains('-'))
        && crate::programs::profile_dir(&program).is_some()
    {
        raise_file_limit();
        PERMIT.with(|permit| _ = permit.get_or_init(|| Permit::acquire(is_heavy(&program, test))));
    }
}

fn is_heavy(program: &Path, test: &str) -> bool {
    program.file_name().is_some_and(|name| name.to_string_lossy().starts_with("smoke-"))
        || heavy_prefixes().any(|prefix| test.starts_with(prefix))
}

fn heavy_prefixes() -> impl Iterator<Item = &'static str> {
    NEXTEST_CONFIG.split("test(/^").skip(1).filter_map(|rest| Some(rest.split_once("/)")?.0))
}

/// The tests of one process share its limit on open files, which is usually only 1,024.
fn raise_file_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a pointer to a valid `rlimit`.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_tests_are_named_by_literal_prefixes() {
        for prefix in heavy_prefixes() {
            assert!(prefix.chars().all(|it| it.is_alphanumeric() || "_:".contains(it)), "{prefix}");
        }
        let program = Path::new("out/processes-1");
        assert!(is_heavy(program, "power_cut::any") && !is_heavy(program, "startup::any"));
    }

    #[test]
    fn a_test_holds_one_permit_until_its_thread_exits() {
        let count = || RUNNING.lock().map(|running| (running.all, running.heavy)).unwrap();
        for (name, expected) in [("power_cut::any", (1, 1)), ("startup::any", (1, 0)), ("tokio-worker", (0, 0))] {
            let test = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                admit_test();
                admit_test();
                count()
            });
            assert_eq!(test.unwrap().join().unwrap(), expected, "{name}");
        }
    }
}
