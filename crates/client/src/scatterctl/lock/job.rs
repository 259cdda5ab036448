//! The supervisor's view of a command while the lock is held. It decides which processes get a forwarded signal.
//!
//! A signal goes to the command, and after the command's exit to the orphans that it has left. A process that dies of
//! the signal, as a shell does, cannot pass it on, so its orphans get the signal too. No process gets a signal twice.

use super::descendants::{self, Process};
use crate::signals;
use libc::{c_int, pid_t};
use std::collections::HashSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Instant;

#[derive(Default)]
pub(super) struct Job {
    command: pid_t,
    /// The process group of `scatterctl`.
    group: pid_t,
    /// The command's exit code and the time of its exit.
    exit: Option<(u8, Instant)>,
    has_reported_wait: bool,
    /// The latest signal, the process group that got it directly, and the orphans that have it.
    signal: c_int,
    signalled_group: Option<pid_t>,
    signalled: HashSet<pid_t>,
}

impl Job {
    pub(super) fn new(command: pid_t, group: pid_t) -> Self {
        Self { command, group, ..Self::default() }
    }

    pub(super) fn exit_code(&self) -> Option<u8> {
        self.exit.map(|(code, _)| code)
    }

    pub(super) fn on_signal(&mut self, number: c_int, reached_group: bool) {
        (self.signal, self.signalled_group) = (number, reached_group.then_some(self.group));
        self.signalled.clear();
        if self.exit.is_some() {
            // Shells make their background processes ignore SIGINT, but Ctrl-C must be able to end the wait for them.
            let ignores = |orphan: &Process| orphan.ignores_interrupt;
            if number == libc::SIGINT && self.has_reported_wait && descendants::children().iter().all(ignores) {
                (self.signal, self.signalled_group) = (libc::SIGTERM, None);
            }
            self.signal_orphans();
        } else if let Some(command) = Process::read(self.command).filter(|command| self.has_missed_signal(command)) {
            command.signal(number);
        }
    }

    pub(super) fn on_exit(&mut self, pid: pid_t, status: ExitStatus) {
        let mut was_signalled = self.signalled.remove(&pid);
        if pid == self.command && self.exit.is_none() {
            let code = status.code().or(status.signal().map(signals::exit_code));
            (self.exit, was_signalled) = (code.map(|code| (code as u8, Instant::now())), true);
        }
        if was_signalled && status.signal() == Some(self.signal) {
            self.signal_orphans();
        }
    }

    /// Tells the user once why the lock is still held after the command's exit.
    pub(super) fn report_long_wait(&mut self) {
        if !self.has_reported_wait && self.exit.is_some_and(|(_, time)| time.elapsed() >= super::NOTICE_DELAY) {
            self.has_reported_wait = true;
            descendants::report("the command has exited; still holding the lock for", &descendants::all(&[]));
        }
    }

    fn has_missed_signal(&self, process: &Process) -> bool {
        self.signalled_group != Some(process.group)
    }

    fn signal_orphans(&mut self) {
        let (missed, reached): (_, Vec<_>) =
            descendants::children().into_iter().partition(|orphan| self.has_missed_signal(orphan));
        self.signalled.extend(reached.iter().map(|orphan| orphan.pid));
        descendants::signal_once(missed, self.signal, &mut self.signalled);
    }
}
