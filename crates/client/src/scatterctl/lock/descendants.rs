//! Finds and signals the descendants of this process, including those in other process groups.

use crate::{notices, signals};
use libc::{c_int, pid_t};
use std::collections::{HashMap, HashSet};

/// The maximum number of processes that one message names.
const MAX_NAMED: usize = 10;

pub(super) struct Process {
    pub(super) pid: pid_t,
    pub(super) group: pid_t,
    pub(super) ignores_interrupt: bool,
    parent: pid_t,
    name: String,
    has_exited: bool,
}

impl Process {
    pub(super) fn read(pid: pid_t) -> Option<Self> {
        // The format is `PID (NAME) STATE …`, and the name can contain any byte. proc(5) numbers the fields from 1.
        let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<i32>().ok();
        let (parent, group, threads, ignored) = (field(4)?, field(5)?, field(20)?, field(33).unwrap_or(0));
        let ignores_interrupt = ignored & (1 << (libc::SIGINT - 1)) != 0;
        let has_exited = rest.starts_with('Z') && threads <= 1;
        Some(Self { pid, group, ignores_interrupt, parent, name: name.to_owned(), has_exited })
    }

    /// Returns true if the process got the signal.
    pub(super) fn signal(&self, number: c_int) -> bool {
        // SAFETY: `kill` takes only integers. The call fails harmlessly if the process has just exited.
        !self.has_exited && unsafe { libc::kill(self.pid, number) } == 0
    }
}

fn processes() -> impl Iterator<Item = Process> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Process::read(entry.file_name().to_str()?.parse().ok()?))
}

pub(super) fn children() -> Vec<Process> {
    processes().filter(|process| process.parent == std::process::id().cast_signed()).collect()
}

/// Returns the descendants, without the subtrees of `excluded`. Parents come before their children, so that a script
/// that is signalled in this order does not proceed to its next command.
pub(super) fn all(excluded: &[pid_t]) -> Vec<Process> {
    let mut children = HashMap::<_, Vec<_>>::new();
    for process in processes().filter(|process| !excluded.contains(&process.pid)) {
        children.entry(process.parent).or_default().push(process);
    }
    let (mut found, mut parents) = (Vec::new(), vec![std::process::id().cast_signed()]);
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            parents.push(child.pid);
            found.push(child);
        }
    }
    found
}

/// Signals the processes that are not yet in `signalled`, adds them to it, and reports them.
pub(super) fn signal_once(mut processes: Vec<Process>, number: c_int, signalled: &mut HashSet<pid_t>) {
    processes.retain(|process| signalled.insert(process.pid) && process.signal(number));
    report(&format!("sent {} to", signals::name(number)), &processes);
}

/// Prints `action` followed by the processes, if there are any.
pub(super) fn report(action: &str, processes: &[Process]) {
    let count = match processes.len() {
        0 => return,
        1 => "1 process".to_owned(),
        count => format!("{count} processes"),
    };
    let mut names: Vec<_> = processes.iter().take(MAX_NAMED).map(|one| format!("{} ({})", one.pid, one.name)).collect();
    names.extend((processes.len() > MAX_NAMED).then(|| "…".to_owned()));
    notices::post(&format!("{action} {count}: {}", names.join(", ")));
}
