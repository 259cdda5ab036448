//! Starts, probes and signals the processes of a local cluster.

use super::cluster_dir::ClusterDir;
use super::layout::Member;
use crate::error::{Exit, Failure};
use scatter_wire::platform;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The timeout and the maximum response size of a readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_PROBE_BYTES: u64 = 4096;

/// The common prefix of the names of Scatter's server binaries.
const PROGRAM_PREFIX: &str = "scatter-";

/// A child process.
pub(super) struct ChildProcess {
    pub(super) name: String,
    child: Child,
}

impl ChildProcess {
    pub(super) fn start(dir: &ClusterDir, member: &Member) -> Result<Self, Failure> {
        let log = dir.new_log(&member.name)?;
        let mut command = member.command(dir)?;
        // Use a separate process group, so that Ctrl-C reaches only `scatterctl`, which then stops its children.
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let started = command.spawn();
        let child =
            started.map_err(|error| Failure::new(Exit::Error, format!("{} failed to start: {error}", member.name)))?;
        dir.write_pid(&member.name, child.id())?;
        Ok(Self { name: member.name.clone(), child })
    }

    /// Returns the name and exit status of the process if it has exited.
    pub(super) fn exit_status(&mut self) -> Option<(String, String)> {
        // `try_wait` fails only for a process that is not a child of this process.
        let status = self.child.try_wait().ok().flatten()?;
        Some((self.name.clone(), describe(status)))
    }
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("with exit code {code}"),
        (None, Some(signal)) => format!("on signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// Returns the PID of the named process if it is running, even if it was restarted manually. Zombies and PIDs reused by
/// other programs do not count.
pub(super) fn running_pid(dir: &ClusterDir, name: &str) -> Option<u32> {
    let pid = dir.pid(name)?;
    let process = platform::process(pid.try_into().ok()?)?;
    (process.name.starts_with(PROGRAM_PREFIX) && !process.has_exited).then_some(pid)
}

/// Sends a signal to the named process if it is running.
pub(super) fn terminate(dir: &ClusterDir, name: &str, signal: libc::c_int) {
    let Some(pid) = running_pid(dir, name).and_then(|pid| libc::pid_t::try_from(pid).ok()) else { return };
    // SAFETY: `kill` takes only integers. The call fails harmlessly if the process has just exited.
    unsafe { libc::kill(pid, signal) };
}

/// The error contains the reason why the program is not ready.
pub(super) async fn probe_readyz(port: u16) -> Result<(), String> {
    let probe = async {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
        let mut answer = Vec::new();
        stream.take(MAX_PROBE_BYTES).read_to_end(&mut answer).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&answer).into_owned())
    };
    match tokio::time::timeout(PROBE_TIMEOUT, probe).await {
        Ok(Ok(answer)) if answer.starts_with("HTTP/1.1 200") => Ok(()),
        Ok(Ok(answer)) => Err(answer.lines().last().unwrap_or_default().to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no answer".to_owned()),
    }
}
