//! The process between `scatterctl lock` and its command. It ends the command and all its descendants when the lock's
//! deadline passes or `scatterctl` dies, which a paused or killed `scatterctl` cannot do itself.
//!
//! The command stays in the process group of `scatterctl`, so terminals, pipelines and job control work as usual. The
//! supervisor leaves that group and blocks all signals. It exits with the command's exit code, and first writes one
//! byte to its socket if the command was still running at the deadline.

use super::descendants;
use crate::error::{Exit, Failure};
use crate::output::print_stderr;
use crate::sessions::uptime;
use crate::signals;
use libc::{c_int, pid_t};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::{FromRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// The program name under which this binary acts as the supervisor.
pub(super) const NAME: &str = "scatter-lock-supervisor";

/// The maximum time between two readings of the clock. A timer alone would not count a suspend of the host.
const TICK: Duration = Duration::from_millis(100);

/// The exit codes that shells use for a command that does not start.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// The supervisor's first argument, in JSON. The command follows it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) socket: RawFd,
    /// The [`uptime`] at which the command gets SIGTERM.
    pub(super) deadline: Duration,
    /// The time from SIGTERM to SIGKILL.
    pub(super) grace: Duration,
}

/// A line of JSON from `scatterctl`.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// Replaces the deadline.
    Deadline(Duration),
    /// Passes a signal on to the command.
    Signal(c_int),
}

enum Event {
    Message(Message),
    ParentDied,
    CommandExited(ExitStatus),
    AllExited,
}

/// Runs the supervisor and returns its exit code, if this process was started as one.
pub(crate) fn run_if_supervisor() -> Option<Result<u8, Failure>> {
    let mut arguments = std::env::args_os();
    arguments.next().filter(|name| name == NAME)?;
    let setup = serde_json::from_str(arguments.next()?.to_str()?).ok()?;
    Some(run(setup, arguments.next()?, arguments).map_err(Failure::from))
}

fn run(setup: Setup, program: OsString, arguments: impl Iterator<Item = OsString>) -> io::Result<u8> {
    // SAFETY: the calls take only integers. `fcntl` proves that the inherited descriptor is open.
    let mut socket = unsafe {
        // Adopt orphans, so that daemons remain descendants.
        check(libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1))?;
        // An inherited SIG_IGN would discard the command's exit status.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        check(libc::fcntl(setup.socket, libc::F_SETFD, libc::FD_CLOEXEC))?;
        UnixStream::from_raw_fd(setup.socket)
    };
    let reader = socket.try_clone()?;
    let code = match (uptime() < setup.deadline).then(|| start(Command::new(&program).args(arguments))) {
        Some(Ok(command)) => supervise(command, setup, &listen(reader, command)),
        Some(Err(error)) => {
            print_stderr(&format!("scatterctl: cannot run {}: {error}", program.display()));
            Some(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
        }
        None => None,
    };
    if code.is_none() {
        // The write fails only if `scatterctl` has died.
        let _ = socket.write_all(&[0]);
    }
    Ok(code.unwrap_or(Exit::LockLost as u8))
}

fn start(command: &mut Command) -> io::Result<pid_t> {
    // SAFETY: between fork and exec, the closure makes only async-signal-safe calls.
    unsafe {
        command.pre_exec(|| {
            mask_all_signals(libc::SIG_UNBLOCK);
            check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL))
        });
    }
    let pid = command.spawn()?.id().cast_signed();
    // SAFETY: the call takes only integers.
    check(unsafe { libc::setpgid(0, 0) })?;
    Ok(pid)
}

/// Starts the threads that read messages and reap children.
fn listen(socket: UnixStream, command: pid_t) -> Receiver<Event> {
    let (messages, events) = mpsc::sync_channel(1);
    let exits = messages.clone();
    std::thread::spawn(move || {
        for message in BufReader::new(socket).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
            messages.send(Event::Message(message))?;
        }
        messages.send(Event::ParentDied)
    });
    std::thread::spawn(move || {
        let mut status = 0;
        // SAFETY: the pointer is valid. All signals are blocked, so the call fails only if no child is left.
        while let pid @ 1.. = unsafe { libc::wait(&raw mut status) } {
            if pid == command {
                exits.send(Event::CommandExited(ExitStatus::from_raw(status)))?;
            }
        }
        exits.send(Event::AllExited)
    });
    events
}

/// Returns when no descendant is left. The result is the command's exit code, unless the command had to be ended.
fn supervise(command: pid_t, Setup { mut deadline, grace, .. }: Setup, events: &Receiver<Event>) -> Option<u8> {
    let (code, kill_at) = loop {
        let event = events.recv_timeout(deadline.saturating_sub(uptime()).min(TICK));
        match event {
            Ok(Event::Message(Message::Deadline(next))) => deadline = next,
            _ if uptime() >= deadline => break (None, deadline + grace),
            Ok(Event::Message(Message::Signal(signal))) => descendants::signal(command, signal),
            Ok(Event::CommandExited(status)) => {
                break (status.code().or(status.signal().map(signals::exit_code)), uptime() + grace);
            }
            Ok(Event::ParentDied) => break (None, Duration::ZERO),
            Ok(Event::AllExited) => return None,
            Err(_) => {}
        }
    };
    descendants::signal_all(libc::SIGTERM);
    loop {
        let left = kill_at.saturating_sub(uptime());
        if left.is_zero() {
            // This repeats, because a process can fork between being listed and being killed.
            descendants::signal_all(libc::SIGKILL);
        }
        if let Ok(Event::AllExited) = events.recv_timeout(if left.is_zero() { TICK } else { left.min(TICK) }) {
            return code.map(|code| code as u8);
        }
    }
}

/// Blocks or unblocks all signals. The function is async-signal-safe.
pub(super) fn mask_all_signals(how: c_int) {
    // SAFETY: all zeros are a valid signal set, and the pointers are valid.
    unsafe {
        let mut all = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::sigprocmask(how, &raw const all, std::ptr::null_mut());
    }
}

/// Converts the result of a system call.
pub(super) fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
