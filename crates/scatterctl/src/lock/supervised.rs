//! Starts the supervisor of a command and the relay, and communicates with them.

use super::supervisor::{self, Message, Setup};
use super::{descendants, relay, system};
use crate::error::{Exit, Failure};
use libc::{c_int, pid_t};
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// A running command. Dropping it kills the command and its descendants.
pub(super) struct Supervised {
    supervisor: Child,
    socket: UnixStream,
    relay: Option<Child>,
    relay_socket: UnixStream,
    /// The children of this process that do not belong to the command, such as those inherited from a shell.
    unrelated: Vec<pid_t>,
    killed: HashSet<pid_t>,
}

impl Supervised {
    pub(super) fn start(
        words: &[OsString],
        variables: &[(&str, &OsStr)],
        deadline: Duration,
        grace: Duration,
    ) -> Result<Self, Failure> {
        system::adopt_orphans()?;
        let unrelated = descendants::all(&[]).iter().map(|process| process.pid).collect();
        let ((socket, supervisor_end), (relay_socket, relay_end)) = (socket_pair()?, socket_pair()?);
        let setup = Setup { socket: supervisor_end.as_raw_fd(), deadline, grace };
        let (mut supervisor, mut relay) = (helper(supervisor::NAME)?, helper(relay::NAME)?);
        supervisor.arg(serde_json::json!(setup).to_string()).args(words).envs(variables.iter().copied());
        // SAFETY: between fork and exec, the closure makes only async-signal-safe calls.
        unsafe { supervisor.pre_exec(move || system::check(libc::fcntl(setup.socket, libc::F_SETFD, 0))) };
        relay.stdin(relay_end).stdout(OwnedFd::from(socket.try_clone()?)).stderr(Stdio::null());
        let failed = |error: io::Error| Failure::new(Exit::Error, format!("cannot start the supervisor: {error}"));
        let supervisor = supervisor.spawn().map_err(failed)?;
        // The relay starts last, so that each signal to the group that it sees also reaches the supervisor or command.
        Ok(Self { supervisor, socket, relay: relay.spawn().ok(), relay_socket, unrelated, killed: HashSet::new() })
    }

    pub(super) fn set_deadline(&self, deadline: Duration) {
        // A supervisor that misses a message has exited, or ends the command at its previous deadline.
        let _ = Message::Deadline(deadline).write(&self.socket);
    }

    pub(super) fn forward(&mut self, number: c_int) {
        if self.relay_socket.write_all(&[number as u8]).is_err() {
            // Without the relay, a duplicate signal is better than none.
            let _ = Message::Signal { number, reached_relay: false }.write(&self.socket);
        }
    }

    /// Waits until the command and its descendants have exited. Returns the command's exit code, or `None` if they were
    /// ended at the deadline. The future may be cancelled.
    pub(super) async fn wait(&mut self) -> Result<Option<i32>, Failure> {
        let status = self.supervisor.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string());
        if let Some(relay) = &mut self.relay {
            let _ = relay.kill().await;
        }
        let mut outcome = [0; 2];
        if self.socket.read_exact(&mut outcome).is_ok() {
            let [has_code, code] = outcome;
            return Ok((has_code != 0).then_some(code.into()));
        }
        self.kill_orphans().await;
        Err(Failure::new(Exit::Error, format!("the command was killed with its supervisor ({status})")))
    }

    /// Kills the processes that a dead supervisor has left to this process, and waits until they are gone.
    async fn kill_orphans(&mut self) {
        loop {
            let orphans = descendants::all(&self.unrelated);
            if orphans.is_empty() {
                return;
            }
            for orphan in &orphans {
                // SAFETY: the call accepts a null pointer. It has no effect unless the process is an exited child.
                unsafe { libc::waitpid(orphan.pid, std::ptr::null_mut(), libc::WNOHANG) };
            }
            descendants::signal_once(orphans, libc::SIGKILL, &mut self.killed);
            tokio::time::sleep(supervisor::TICK).await;
        }
    }
}

/// Returns a non-blocking socket, and its other end for a helper process.
fn socket_pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (socket, other_end) = UnixStream::pair()?;
    socket.set_nonblocking(true)?;
    Ok((socket, other_end.into()))
}

/// Returns a command that runs this binary under another name, with all signals blocked.
fn helper(name: &str) -> io::Result<Command> {
    let mut command = Command::new(system::own_program()?);
    // SAFETY: between fork and exec, the closure makes only async-signal-safe calls.
    unsafe { command.arg0(name).pre_exec(|| system::mask_all_signals(libc::SIG_BLOCK)) };
    Ok(command)
}
