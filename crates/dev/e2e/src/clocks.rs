//! Clock fault injection: skews the clocks of a process, or freezes them as a hypervisor does when it pauses a VM.

use crate::cluster::Member;
use crate::process::Process;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// C source of an `LD_PRELOAD` library that intercepts `clock_gettime` and `epoll_wait`.
///
/// `WALL_SHIFT` is an offset in seconds for the wall clock only. `CLOCKS_BEHIND` names a control file with two values:
/// the current lag of all clocks in nanoseconds, and a flag that stops the consensus thread from receiving peer
/// messages.
const SHIM_SOURCE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>
#define SECOND 1000000000LL
static long shift(void) {
    const char *text = getenv("WALL_SHIFT");
    return text ? atol(text) : 0;
}
struct control { long long behind, block_peers; };
static const volatile struct control *control(void) {
    static const struct control none;
    static const volatile struct control *control;
    if (!control) {
        const char *path = getenv("CLOCKS_BEHIND");
        int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
        void *map = file < 0 ? MAP_FAILED : mmap(0, sizeof none, PROT_READ, MAP_SHARED, file, 0);
        if (file >= 0) close(file);
        control = map == MAP_FAILED ? &none : map;
    }
    return control;
}
int epoll_wait(int epoll, struct epoll_event *events, int max_events, int timeout) {
    static int (*real)(int, struct epoll_event *, int, int);
    if (!real) real = (int (*)(int, struct epoll_event *, int, int))dlsym(RTLD_NEXT, "epoll_wait");
    int result = real(epoll, events, max_events, timeout);
    char name[16] = "";
    while (control()->block_peers && prctl(PR_GET_NAME, name) == 0 && strcmp(name, "consensus") == 0) usleep(1000);
    return result;
}
int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time);
    if (result != 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID) return result;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) time->tv_sec += shift();
    long long nanos = time->tv_sec * SECOND + time->tv_nsec - control()->behind;
    time->tv_sec = nanos / SECOND;
    time->tv_nsec = nanos % SECOND;
    return 0;
}
"#;

/// The compiled `LD_PRELOAD` library that lets a test control the clocks of a process.
#[derive(Debug)]
pub struct Shim {
    library: PathBuf,
}

impl Shim {
    /// Compiles the library. Without a C compiler, reports `test` as skipped and returns `None`.
    ///
    /// # Panics
    /// If the source file cannot be written.
    #[must_use]
    pub fn build(dir: &Path, test: &str) -> Option<Self> {
        let (source, library) = (dir.join("clocks.c"), dir.join("clocks.so"));
        std::fs::write(&source, SHIM_SOURCE).expect("a file");
        let built =
            Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).arg("-ldl").status();
        if built.is_ok_and(|status| status.success()) {
            return Some(Self { library });
        }
        crate::skip(test, "the clock shim needs a C compiler");
        None
    }

    /// Shifts the member's wall clock. Takes effect at the next start.
    pub fn shift_wall(&self, member: &mut Member, seconds: i64) {
        member.set_env("LD_PRELOAD", &self.library.display().to_string());
        member.set_env("WALL_SHIFT", &seconds.to_string());
    }

    /// Sets all of the member's clocks forward by `ahead` and returns a handle that controls them. Takes effect at the
    /// next start.
    ///
    /// # Panics
    /// If the control file cannot be created.
    #[must_use]
    pub fn control_clocks(&self, member: &mut Member, ahead: Duration) -> Clocks {
        let path = self.library.with_file_name(format!("{}.behind", member.name));
        member.set_env("LD_PRELOAD", &self.library.display().to_string());
        member.set_env("CLOCKS_BEHIND", &path.display().to_string());
        let clocks = Clocks { control: File::create(path).expect("a file"), behind: -nanos(ahead), paused_at: None };
        clocks.write_control(false);
        clocks
    }
}

/// A handle that controls all clocks of one process.
#[derive(Debug)]
pub struct Clocks {
    control: File,
    /// Lag behind real time, in nanoseconds.
    behind: i64,
    paused_at: Option<Instant>,
}

impl Clocks {
    /// Pauses the process and freezes its clocks.
    pub fn pause(&mut self, process: &Process) {
        process.pause();
        self.paused_at = Some(Instant::now());
    }

    /// Resumes the process, whose clocks continue from the values that they had when it was paused.
    ///
    /// Peer messages stay blocked until the test unblocks them. This models a migrated VM, whose network recovers last.
    ///
    /// # Panics
    /// If the clocks are not paused.
    pub fn resume(&mut self, process: &Process) {
        self.behind += nanos(self.paused_at.take().expect("the clocks are paused").elapsed());
        self.write_control(true);
        process.resume();
    }

    /// Lets the process receive peer messages again.
    pub fn unblock_peers(&self) {
        self.write_control(false);
    }

    fn write_control(&self, block_peers: bool) {
        // Overwrite in place without truncating, because the process has the file mapped.
        let control = [self.behind.to_ne_bytes(), i64::from(block_peers).to_ne_bytes()].concat();
        self.control.write_all_at(&control, 0).expect("a writable file");
    }
}

fn nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).expect("the duration fits in i64")
}
