//! The fallback for macOS and other Unix systems.

use super::{Process, read_clock};
use crate::socket::{Backlog, RoundTrip};
use libc::pid_t;
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::net::TcpStream;

/// Reads a monotonic clock that all processes share. It includes a suspend of the host on macOS, but not everywhere.
#[must_use]
pub fn uptime() -> Duration {
    read_clock(libc::CLOCK_MONOTONIC)
}

/// Returns the path from which this program was started.
pub fn own_program() -> io::Result<PathBuf> {
    std::env::current_exe()
}

/// Only checks that descendants can be listed. A process whose parent has exited is no longer a descendant.
pub fn adopt_orphans() -> io::Result<()> {
    let own = process(std::process::id().cast_signed());
    own.map(drop).ok_or_else(|| io::Error::other("cannot list processes with `ps`"))
}

/// Does nothing, so this process can outlive its parent.
pub fn die_with_parent() -> io::Result<()> {
    Ok(())
}

/// Returns the process with this ID.
#[must_use]
pub fn process(pid: pid_t) -> Option<Process> {
    run_ps(&["-p", &pid.to_string()])?.pop()
}

/// Returns all processes.
#[must_use]
pub fn processes() -> Vec<Process> {
    run_ps(&["-A"]).unwrap_or_default()
}

fn run_ps(selection: &[&str]) -> Option<Vec<Process>> {
    let mut command = Command::new("ps");
    command.args(selection).args(["-ww", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat=", "-o", "ucomm="]);
    // In its own process group, `ps` survives a Ctrl-C.
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0);
    let (mut ps, mut table) = (command.spawn().ok()?, Vec::new());
    let read = ps.stdout.take()?.read_to_end(&mut table);
    // The wait fails if another thread reaps all children, as in the supervisor of `scatterctl lock`.
    let _ = ps.wait();
    read.ok()?;
    let table = String::from_utf8_lossy(&table);
    Some(table.lines().filter_map(parse_row).filter(|process| process.pid != ps.id().cast_signed()).collect())
}

fn parse_row(row: &str) -> Option<Process> {
    let mut fields = row.split_whitespace();
    let mut number = || fields.next()?.parse().ok();
    let (pid, parent, group) = (number()?, number()?, number()?);
    let has_exited = fields.next()?.starts_with('Z');
    let name = fields.collect::<Vec<_>>().join(" ");
    Some(Process { pid, parent, group, name, ignores_interrupt: false, has_exited })
}

/// Does nothing, so the system's own limit on retransmissions applies.
pub fn set_user_timeout(_: &TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Does nothing, so the system's own tuning applies.
pub fn widen_send_buffer(_: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// Returns `None`, because no portable call reports the unsent bytes.
#[must_use]
pub fn backlog(_: &TcpStream) -> Option<Backlog> {
    None
}

/// Returns `None`, because no portable call reports the round-trip time.
#[must_use]
pub fn round_trip(_: &TcpStream) -> Option<RoundTrip> {
    None
}
