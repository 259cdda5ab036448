//! The supervisor's view of a command while the lock is held. It decides which processes get a forwarded signal.
//!
//! A signal goes to the command, and after the command's exit to the orphans that it has left. A process that dies of
//! the signal, as a shell does, cannot pass it on, so its orphans get the signal too. No process gets a signal twice.

use super::descendants;
use crate::signals;
use libc::{c_int, pid_t};
use scatter_wire::platform::{self, Process};
use std::collections::{BTreeMap, HashSet};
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
    /// The latest delivery of each signal. A process can die of one signal after the next has arrived.
    deliveries: BTreeMap<c_int, Delivery>,
}

impl Job {
    pub(super) fn new(command: pid_t, group: pid_t) -> Self {
        Self { command, group, ..Self::default() }
    }

    pub(super) fn exit_code(&self) -> Option<u8> {
        self.exit.map(|(code, _)| code)
    }

    pub(super) fn on_signal(&mut self, number: c_int, reached_group: bool) {
        let mut delivery = Delivery { number, group: reached_group.then_some(self.group), orphans: HashSet::new() };
        if self.exit.is_some() {
            // Shells make their background processes ignore SIGINT, but Ctrl-C must be able to end the wait for them.
            let ignores = |orphan: &Process| orphan.ignores_interrupt;
            if number == libc::SIGINT && self.has_reported_wait && descendants::children().iter().all(ignores) {
                (delivery.number, delivery.group) = (libc::SIGTERM, None);
            }
            delivery.signal_orphans();
        } else if let Some(command) = platform::process(self.command).filter(|command| delivery.has_missed(command)) {
            command.signal(number);
        }
        self.deliveries.insert(delivery.number, delivery);
    }

    pub(super) fn on_exit(&mut self, pid: pid_t, status: ExitStatus) {
        let is_command = pid == self.command && self.exit.is_none();
        if is_command {
            let code = status.code().or(status.signal().map(signals::exit_code));
            self.exit = code.map(|code| (code as u8, Instant::now()));
        }
        for delivery in self.deliveries.values_mut() {
            if (delivery.orphans.remove(&pid) || is_command) && status.signal() == Some(delivery.number) {
                delivery.signal_orphans();
            }
        }
    }

    /// Tells the user once why the lock is still held after the command's exit.
    pub(super) fn report_long_wait(&mut self) {
        if !self.has_reported_wait && self.exit.is_some_and(|(_, time)| time.elapsed() >= super::NOTICE_DELAY) {
            self.has_reported_wait = true;
            descendants::report("the command has exited; still holding the lock for", &descendants::all(&[]));
        }
    }
}

/// A signal, the process group that got it directly, and the orphans that have it.
struct Delivery {
    number: c_int,
    group: Option<pid_t>,
    orphans: HashSet<pid_t>,
}

impl Delivery {
    fn has_missed(&self, process: &Process) -> bool {
        self.group != Some(process.group)
    }

    fn signal_orphans(&mut self) {
        let (missed, reached): (_, Vec<_>) =
            descendants::children().into_iter().partition(|orphan| self.has_missed(orphan));
        self.orphans.extend(reached.iter().map(|orphan| orphan.pid));
        descendants::signal_once(missed, self.number, &mut self.orphans);
    }
}
