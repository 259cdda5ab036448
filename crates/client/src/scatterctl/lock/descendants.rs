//! Signals the descendants of this process, including those in other process groups.

use libc::{c_int, pid_t};
use std::collections::HashMap;

pub(super) fn signal(pid: pid_t, number: c_int) {
    // SAFETY: `kill` takes only integers. The call fails harmlessly if the process has just exited.
    unsafe { libc::kill(pid, number) };
}

/// Signals parents before their children, so that a script does not proceed to its next command.
pub(super) fn signal_all(number: c_int) {
    let mut children = children_by_parent();
    let mut parents = vec![std::process::id().cast_signed()];
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            signal(child, number);
            parents.push(child);
        }
    }
}

fn children_by_parent() -> HashMap<pid_t, Vec<pid_t>> {
    let mut children = HashMap::<_, Vec<_>>::new();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
        if let Some(parent) = parent(pid) {
            children.entry(parent).or_default().push(pid);
        }
    }
    children
}

fn parent(pid: pid_t) -> Option<pid_t> {
    // The format is `PID (NAME) STATE PARENT …`, and the name can contain any byte.
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}
