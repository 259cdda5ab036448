//! Finds and signals the descendants of this process, including those in other process groups.

use crate::{notices, signals};
use libc::{c_int, pid_t};
use scatter_wire::platform::{Process, processes};
use std::collections::{HashMap, HashSet};

/// The maximum number of processes that one message names.
const MAX_NAMED: usize = 10;

pub(super) fn children() -> Vec<Process> {
    processes().into_iter().filter(|process| process.parent == std::process::id().cast_signed()).collect()
}

/// Returns the descendants, without the subtrees of `excluded`. Parents come before their children, so that a script
/// that is signalled in this order does not proceed to its next command.
pub(super) fn all(excluded: &[pid_t]) -> Vec<Process> {
    let mut children = HashMap::<_, Vec<_>>::new();
    for process in processes().into_iter().filter(|process| !excluded.contains(&process.pid)) {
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
