//! All Linux-only calls of the client library and `scatterctl`, with a fallback for other Unix systems.
//!
//! `linux.rs` and `portable.rs` define the same functions. On Linux, the tests run against both.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", allow(unreachable_pub))]
mod portable;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(not(target_os = "linux"))]
pub use portable::*;

use libc::{c_int, pid_t};
use std::io;
use std::time::Duration;

/// An entry of the process table.
#[derive(Debug)]
pub struct Process {
    /// The process ID.
    pub pid: pid_t,
    /// The parent's process ID.
    pub parent: pid_t,
    /// The process group.
    pub group: pid_t,
    /// The program's file name, which may be truncated.
    pub name: String,
    /// True if the process is known to ignore SIGINT.
    pub ignores_interrupt: bool,
    /// True for a zombie.
    pub has_exited: bool,
}

impl Process {
    /// Sends a signal, and returns true if the process got it.
    pub fn signal(&self, number: c_int) -> bool {
        // SAFETY: `kill` takes only integers. The call fails harmlessly if the process has just exited.
        !self.has_exited && unsafe { libc::kill(self.pid, number) } == 0
    }
}

/// Converts the result of a system call.
pub fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn read_clock(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec for the call to fill.
    assert_eq!(unsafe { libc::clock_gettime(clock, &raw mut time) }, 0, "clock_gettime failed");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    macro_rules! test_platform {
        ($platform:ident) => {
            mod $platform {
                use crate::platform::$platform::*;
                use std::io::{Read as _, Write as _};
                use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
                use std::process::{Command, Stdio};
                use std::time::Duration;

                #[test]
                fn uptime_counts_a_sleep() {
                    let start = uptime();
                    std::thread::sleep(Duration::from_millis(10));
                    assert!(uptime() - start >= Duration::from_millis(10));
                }

                #[test]
                fn own_program_is_this_binary() {
                    let expected = std::env::current_exe().unwrap().canonicalize().unwrap();
                    assert_eq!(own_program().unwrap().canonicalize().unwrap(), expected);
                }

                #[test]
                fn a_child_is_listed_until_it_is_reaped() {
                    adopt_orphans().unwrap();
                    let mut command = Command::new("cat");
                    command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
                    // SAFETY: the function is async-signal-safe.
                    let mut child = unsafe { command.pre_exec(die_with_parent) }.spawn().unwrap();
                    // The echo proves that the child has its final name.
                    child.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
                    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

                    let (pid, parent) = (child.id().cast_signed(), std::process::id().cast_signed());
                    let listed = processes().into_iter().find(|process| process.pid == pid).unwrap();
                    assert_eq!((listed.name.as_str(), listed.parent, listed.group), ("cat", parent, pid));
                    assert!(listed.signal(libc::SIGKILL));
                    let options = libc::WEXITED | libc::WNOWAIT;
                    // SAFETY: all zeros are a valid `siginfo_t`. `WNOWAIT` leaves the child a zombie.
                    unsafe { libc::waitid(libc::P_PID, pid as _, &mut std::mem::zeroed(), options) };
                    assert!(process(pid).unwrap().has_exited);
                    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
                    assert!(process(pid).is_none());
                }

                #[tokio::test]
                async fn socket_calls_accept_a_connection() {
                    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
                    let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
                    set_user_timeout(&stream, Duration::from_secs(1)).unwrap();
                    let buffer = || socket2::SockRef::from(&stream).send_buffer_size().unwrap();
                    let before = buffer();
                    widen_send_buffer(&stream).unwrap();
                    assert!(buffer() >= before && backlog(&stream).is_none());
                    assert!(round_trip(&stream).is_none_or(|measured| measured.minimum <= measured.smoothed));
                }
            }
        };
    }

    #[cfg(target_os = "linux")]
    test_platform!(linux);
    test_platform!(portable);
}
