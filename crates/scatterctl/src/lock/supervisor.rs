//! The process between `scatterctl lock` and its command. It ends the command and all its descendants when the lock's
//! deadline passes or `scatterctl` dies, which a paused or killed `scatterctl` cannot do itself.
//!
//! The command stays in the process group of `scatterctl`, so terminals, pipelines and job control work as usual. The
//! supervisor leaves that group and blocks all signals. When no descendant is left, it writes two bytes to its socket:
//! whether they all exited before the deadline, and the command's exit code.

use super::job::Job;
use super::{descendants, system};
use crate::notices;
use crate::sessions::uptime;
use libc::{c_int, pid_t};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write};
use std::os::fd::{FromRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// The program name under which this binary acts as the supervisor.
pub(super) const NAME: &str = "scatter-lock-supervisor";

/// The maximum time between two readings of the clock. A timer alone would not count a suspend of the host.
pub(super) const TICK: Duration = Duration::from_millis(100);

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

/// A line of JSON from `scatterctl` or the relay.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// Replaces the deadline.
    Deadline(Duration),
    /// Passes a signal on to the command.
    Signal { number: c_int, reached_relay: bool },
}

impl Message {
    /// Writes the line in one piece, because two processes share the socket.
    pub(super) fn write(&self, mut socket: impl Write) -> io::Result<()> {
        socket.write_all(format!("{}\n", serde_json::json!(self)).as_bytes())
    }
}

enum Event {
    Message(Message),
    ParentDied,
    Exited(pid_t, ExitStatus),
    AllExited,
}

pub(super) fn run(mut arguments: impl Iterator<Item = OsString>) -> io::Result<()> {
    let setup: Setup = serde_json::from_slice(arguments.next().unwrap_or_default().as_encoded_bytes())?;
    let program = arguments.next().unwrap_or_default();
    system::adopt_orphans()?;
    // SAFETY: the calls take only integers. `fcntl` proves that the inherited descriptor is open.
    let mut socket = unsafe {
        // An inherited SIG_IGN would discard the command's exit status.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        system::check(libc::fcntl(setup.socket, libc::F_SETFD, libc::FD_CLOEXEC))?;
        UnixStream::from_raw_fd(setup.socket)
    };
    let reader = socket.try_clone()?;
    let code = match (uptime() < setup.deadline).then(|| start(Command::new(&program).args(arguments))) {
        Some(Ok(job)) => supervise(job, setup, &listen(reader)),
        Some(Err(error)) => {
            notices::post(&format!("cannot run {}: {error}", program.display()));
            Some(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
        }
        None => None,
    };
    // The write fails only if `scatterctl` has died.
    let _ = socket.write_all(&[code.is_some().into(), code.unwrap_or_default()]);
    notices::flush();
    Ok(())
}

fn start(command: &mut Command) -> io::Result<Job> {
    // SAFETY: between fork and exec, the closure makes only async-signal-safe calls. The others take only integers.
    unsafe {
        command.pre_exec(|| system::mask_all_signals(libc::SIG_UNBLOCK).and(system::die_with_parent()));
        let job = Job::new(command.spawn()?.id().cast_signed(), libc::getpgrp());
        system::check(libc::setpgid(0, 0))?;
        Ok(job)
    }
}

/// Starts the threads that read messages and reap children.
fn listen(socket: UnixStream) -> Receiver<Event> {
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
            exits.send(Event::Exited(pid, ExitStatus::from_raw(status)))?;
        }
        exits.send(Event::AllExited)
    });
    events
}

/// Returns when no descendant is left. The result is the command's exit code, unless the lock was lost before.
fn supervise(mut job: Job, Setup { mut deadline, grace, .. }: Setup, events: &Receiver<Event>) -> Option<u8> {
    let kill_at = loop {
        match events.recv_timeout(deadline.saturating_sub(uptime()).min(TICK)) {
            Ok(Event::Message(Message::Deadline(next))) => deadline = next,
            Ok(Event::AllExited) => return job.exit_code().filter(|_| uptime() < deadline),
            _ if uptime() >= deadline => {
                descendants::signal_once(descendants::all(&[]), libc::SIGTERM, &mut HashSet::new());
                break deadline + grace;
            }
            Ok(Event::Message(Message::Signal { number, reached_relay })) => {
                // A signal that also reached this process predates the command, or went to each process of this binary.
                job.on_signal(number, !system::take_pending(number) && reached_relay);
            }
            Ok(Event::Exited(pid, status)) => job.on_exit(pid, status),
            Ok(Event::ParentDied) => {
                notices::post("the process that renews the lock has died");
                break Duration::ZERO;
            }
            Err(_) => job.report_long_wait(),
        }
    };
    let mut killed = HashSet::new();
    loop {
        let left = kill_at.saturating_sub(uptime());
        if left.is_zero() {
            // This repeats, because a process can fork between being listed and being killed.
            descendants::signal_once(descendants::all(&[]), libc::SIGKILL, &mut killed);
        }
        if let Ok(Event::AllExited) = events.recv_timeout(if left.is_zero() { TICK } else { left.min(TICK) }) {
            return None;
        }
    }
}
