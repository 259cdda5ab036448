//! Clocks of a process that a test sets, or holds while the process stands still, as hypervisors do with machines.

use crate::cluster::Member;
use crate::process::Process;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Stands before the C library. `WALL_SHIFT` shifts the wall clock, and no other, by so many seconds. The file `CLOCKS_BEHIND` holds the
/// nanoseconds by which every clock is behind at the moment, and whether the thread that speaks to other nodes hears nothing.
const SHIM: &str = r#"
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
struct told { long long behind, deaf; };
static const volatile struct told *told(void) {
    static const struct told none;
    static const volatile struct told *told;
    if (!told) {
        const char *path = getenv("CLOCKS_BEHIND");
        int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
        void *map = file < 0 ? MAP_FAILED : mmap(0, sizeof none, PROT_READ, MAP_SHARED, file, 0);
        if (file >= 0) close(file);
        told = map == MAP_FAILED ? &none : map;
    }
    return told;
}
int epoll_wait(int epoll, struct epoll_event *events, int most, int timeout) {
    static int (*real)(int, struct epoll_event *, int, int);
    if (!real) real = (int (*)(int, struct epoll_event *, int, int))dlsym(RTLD_NEXT, "epoll_wait");
    int result = real(epoll, events, most, timeout);
    char name[16] = "";
    while (told()->deaf && prctl(PR_GET_NAME, name) == 0 && strcmp(name, "consensus") == 0) usleep(1000);
    return result;
}
int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time);
    if (result != 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID) return result;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) time->tv_sec += shift();
    long long nanos = time->tv_sec * SECOND + time->tv_nsec - told()->behind;
    time->tv_sec = nanos / SECOND;
    time->tv_nsec = nanos % SECOND;
    return 0;
}
"#;

/// What a process must load so that its clocks can be set.
#[derive(Debug)]
pub struct Shim {
    library: PathBuf,
}

impl Shim {
    /// Builds it for the test that is told; nothing where there is no C compiler.
    ///
    /// # Panics
    /// If there is no place for it.
    #[must_use]
    pub fn build(folder: &Path, test: &str) -> Option<Self> {
        let (source, library) = (folder.join("clocks.c"), folder.join("clocks.so"));
        std::fs::write(&source, SHIM).expect("a file");
        let built =
            Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).arg("-ldl").status();
        if built.is_ok_and(|status| status.success()) {
            return Some(Self { library });
        }
        crate::not_run(test, "there is no C compiler to set clocks with");
        None
    }

    /// Shifts the wall clock of a process, from its next start on.
    pub fn shift_wall(&self, member: &mut Member, seconds: i64) {
        member.set_variable("LD_PRELOAD", &self.library.display().to_string());
        member.set_variable("WALL_SHIFT", &seconds.to_string());
    }

    /// Takes all clocks of a process in hand, from its next start on. They are ahead by so much.
    ///
    /// # Panics
    /// If there is no place to tell them from.
    #[must_use]
    pub fn take_clocks(&self, member: &mut Member, ahead: Duration) -> Clocks {
        let path = self.library.with_file_name(format!("{}.behind", member.name));
        member.set_variable("LD_PRELOAD", &self.library.display().to_string());
        member.set_variable("CLOCKS_BEHIND", &path.display().to_string());
        let clocks = Clocks { told: File::create(path).expect("a file"), behind: -nanos(ahead), stopped: None };
        clocks.tell(false);
        clocks
    }
}

/// All clocks of one process.
#[derive(Debug)]
pub struct Clocks {
    told: File,
    /// Nanoseconds.
    behind: i64,
    stopped: Option<Instant>,
}

impl Clocks {
    /// Stops the process and its clocks with it.
    pub fn pause(&mut self, process: &Process) {
        process.pause();
        self.stopped = Some(Instant::now());
    }

    /// Lets the process go on, and its clocks from where they stood. Until [`Clocks::hear`] it hears nothing of other nodes, as on a machine
    /// that was moved: there the network comes back last.
    ///
    /// # Panics
    /// If they do not stand.
    pub fn go_on(&mut self, process: &Process) {
        self.behind += nanos(self.stopped.take().expect("clocks that stand").elapsed());
        self.tell(true);
        process.go_on();
    }

    /// Lets it hear other nodes again.
    pub fn hear(&self) {
        self.tell(false);
    }

    fn tell(&self, is_deaf: bool) {
        // Never shorter than it was: the process has it mapped.
        let told = [self.behind.to_ne_bytes(), i64::from(is_deaf).to_ne_bytes()].concat();
        self.told.write_all_at(&told, 0).expect("a writable file");
    }
}

fn nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).expect("not that long")
}
