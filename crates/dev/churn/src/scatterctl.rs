//! Runs `scatterctl` and reads its output line by line.

use scatter_testbed::process::Process;
use scatter_testbed::programs;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Exit codes of `scatterctl`.
pub(crate) const UNAVAILABLE: i32 = 6;
pub(crate) const LOCK_LOST: i32 = 9;

const READ_TIMEOUT: Duration = Duration::from_millis(100);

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

impl Scatterctl {
    /// Starts the process in `dir`, and appends its errors to `scatterctl.log` there.
    pub(crate) fn start(gateway: SocketAddr, dir: &Path, arguments: &[&str]) -> Self {
        let (output, other_end) = UnixStream::pair().expect("a socket pair");
        output.set_read_timeout(Some(READ_TIMEOUT)).expect("a valid timeout");
        let program = std::path::absolute(programs::path("scatterctl")).expect("a working directory");
        let mut command = Command::new("sh");
        command.current_dir(dir).args(["-c", SWAP_STREAMS]).arg(program);
        command.args(["--gateway", &gateway.to_string()]).args(arguments);
        let (log, stderr) = (dir.join("scatterctl.log"), OwnedFd::from(other_end).into());
        let process = Process::spawn("scatterctl", command, &log, Some(stderr)).expect("the program starts");
        Self { process, output: BufReader::new(output), line: Vec::new() }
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
