//! Starts the supervisor of a command, and communicates with it.

use super::supervisor::{self, Message, Setup};
use crate::error::{Exit, Failure};
use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use tokio::process::{Child, Command};

/// A running command. Dropping it kills the command and its descendants.
pub(super) struct Supervised {
    supervisor: Child,
    socket: UnixStream,
}

impl Supervised {
    pub(super) fn start(
        words: &[OsString],
        variables: &[(&str, &OsStr)],
        deadline: Duration,
        grace: Duration,
    ) -> Result<Self, Failure> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let setup = Setup { socket: other_end.as_raw_fd(), deadline, grace };
        // This path works even if the binary was replaced during the wait.
        let mut command = Command::new("/proc/self/exe");
        command.arg0(supervisor::NAME).arg(serde_json::json!(setup).to_string());
        command.args(words).envs(variables.iter().copied());
        // SAFETY: between fork and exec, the closure makes only async-signal-safe calls.
        unsafe {
            command.pre_exec(move || {
                supervisor::mask_all_signals(libc::SIG_BLOCK);
                supervisor::check(libc::fcntl(setup.socket, libc::F_SETFD, 0))
            });
        }
        let failed = |error: io::Error| Failure::new(Exit::Error, format!("cannot start the supervisor: {error}"));
        Ok(Self { supervisor: command.spawn().map_err(failed)?, socket })
    }

    pub(super) fn send(&mut self, message: &Message) {
        // A supervisor that misses a message has exited, or ends the command at its previous deadline.
        let _ = self.socket.write_all(format!("{}\n", serde_json::json!(message)).as_bytes());
    }

    /// Waits until the command and its descendants have exited. Returns the command's exit code, or `None` if the
    /// command was ended at its deadline.
    pub(super) async fn wait(&mut self) -> Result<Option<i32>, Failure> {
        let status = self.supervisor.wait().await?;
        let killed = || Failure::new(Exit::Error, format!("the command was killed with its supervisor ({status})"));
        let code = status.code().ok_or_else(killed)?;
        let has_expired = self.socket.read_exact(&mut [0]).is_ok();
        Ok((!has_expired).then_some(code))
    }
}
