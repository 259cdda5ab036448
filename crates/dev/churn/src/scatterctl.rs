//! Runs `scatterctl` and reads its output line by line.

use crate::fleet::SECURITY_DIR;
use scatter_e2e::secure::AUTHORITY;
use scatter_testbed::process::Process;
use scatter_testbed::programs;
use serde_json::Value;
use std::io::{self, BufRead as _, BufReader};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Exit codes of `scatterctl`.
pub(crate) const UNAVAILABLE: i32 = 6;
pub(crate) const LOCK_LOST: i32 = 9;

const READ_TIMEOUT: Duration = Duration::from_millis(100);
/// The restore of several GiB takes many minutes on a small host.
const RUN_TIMEOUT: Duration = Duration::from_secs(1800);

/// `Process` logs standard output and redirects standard error, so this script swaps the two.
const SWAP_STREAMS: &str = r#"exec "$0" "$@" 3>&1 1>&2 2>&3 3>&-"#;

/// A process that gets SIGKILL on drop.
pub(crate) struct Scatterctl {
    process: Process,
    output: BufReader<UnixStream>,
    line: Vec<u8>,
}

pub(crate) enum Output {
    Line(String),
    Pending,
    Exited(Option<i32>),
}

/// Returns a path of the program that is valid in every working directory.
pub(crate) fn program() -> PathBuf {
    std::path::absolute(programs::path("scatterctl")).expect("a working directory")
}

/// Makes `command` run in the cluster's directory `dir`, and adds the arguments that reach `gateway`.
pub(crate) fn connect(command: &mut Command, gateway: SocketAddr, dir: &Path) {
    let security = dir.join(SECURITY_DIR);
    command.current_dir(dir).env("XDG_STATE_HOME", dir);
    if security.is_dir() {
        command.env("SCATTER_AUTHORITY", security.join(AUTHORITY));
        command.env("SCATTER_TOKEN_FILE", security.join("operator.token"));
    }
    command.arg(format!("--gateway={}://{gateway}", if security.is_dir() { "https" } else { "http" }));
}

impl Scatterctl {
    /// Starts the process in `dir`, and appends its errors to `scatterctl.log` there.
    pub(crate) fn start(gateway: SocketAddr, dir: &Path, arguments: &[&str]) -> Self {
        let (output, other_end) = UnixStream::pair().expect("a socket pair");
        output.set_read_timeout(Some(READ_TIMEOUT)).expect("a valid timeout");
        let mut command = Command::new("sh");
        connect(command.args(["-c", SWAP_STREAMS]).arg(program()), gateway, dir);
        command.args(arguments);
        let (log, stderr) = (dir.join("scatterctl.log"), OwnedFd::from(other_end).into());
        let process = Process::spawn("scatterctl", command, &log, Some(stderr)).expect("the program starts");
        Self { process, output: BufReader::new(output), line: Vec::new() }
    }

    /// Runs a command to its end, and returns its output. The error is `ResourceBusy` if the cluster was unavailable.
    pub(crate) fn json(gateway: SocketAddr, dir: &Path, arguments: &[&str]) -> io::Result<Value> {
        let mut process = Self::start(gateway, dir, &[arguments, &["-o", "json"]].concat());
        let (began, mut output) = (Instant::now(), String::new());
        while began.elapsed() < RUN_TIMEOUT {
            match process.read() {
                Output::Line(line) => output.push_str(&line),
                Output::Pending => {}
                Output::Exited(Some(0)) => return Ok(serde_json::from_str(&output)?),
                Output::Exited(Some(UNAVAILABLE)) => return Err(io::ErrorKind::ResourceBusy.into()),
                Output::Exited(code) => {
                    return Err(io::Error::other(format!("{arguments:?} exited with {code:?}; see scatterctl.log")));
                }
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Waits briefly for the next line.
    pub(crate) fn read(&mut self) -> Output {
        match self.output.read_until(b'\n', &mut self.line) {
            Ok(_) if self.line.ends_with(b"\n") => {
                Output::Line(String::from_utf8_lossy(&std::mem::take(&mut self.line)).trim_end().to_owned())
            }
            Ok(_) => Output::Exited(self.process.wait().code()),
            Err(_) => Output::Pending,
        }
    }
}
