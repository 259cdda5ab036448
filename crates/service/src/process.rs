//! The process lifecycle: loads settings, starts logging and the runtime, handles signals, and sets the exit code.

use crate::check::{Probe, check};
use crate::configuration::{self, Invocation, Settings};
use crate::security::UnsetModes;
use crate::{Program, Shutdown, log, trace};
use std::future::Future;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The extra time that the process gets after the drain timeout, before it is forced to exit. This period plus the
/// default drain timeout is less than the 10 s after which Docker sends SIGKILL.
pub const EXIT_GRACE_PERIOD: Duration = Duration::from_secs(4);

const EXIT_SUCCESS: u8 = 0;
const EXIT_FAILURE: u8 = 1;
/// The exit code for invalid settings or an invalid command line.
const EXIT_USAGE: u8 = 2;

/// The context passed to a program's main function.
#[derive(Clone, Debug)]
pub struct Process {
    /// The program's name, version and flags.
    pub program: Program,
    /// The shutdown signal, triggered by SIGTERM or SIGINT.
    pub shutdown: Shutdown,
}

/// Signals that are ignored because their default action would terminate or stop the process.
///
/// - SIGHUP, SIGUSR1 and SIGUSR2 come from closed terminals, log rotation and service reloads.
///   [`crate::SecurityContext`] later installs a SIGHUP handler if it has files to reload.
/// - SIGTTOU stops a background process that writes to the terminal.
/// - SIGXFSZ reports the file size limit. With the signal ignored, the write returns an error.
///
/// The Rust runtime already ignores SIGPIPE.
const IGNORED_SIGNALS: [libc::c_int; 5] = [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2, libc::SIGTTOU, libc::SIGXFSZ];

/// Loads the settings, starts logging, a multi-threaded runtime and signal handling, and then runs `main`. `commit`
/// is the commit that the executable was built from.
///
/// The exit code is:
///
/// - 0 if `main` succeeds, or if draining times out after a signal.
/// - 1 if `main` fails.
/// - 2 if the settings, or the files that they name, are invalid.
///
/// A second SIGTERM or SIGINT makes the process exit immediately. Once the settings ask to run `main`, this function
/// ends the process instead of returning, and no exit handler runs.
pub fn run<T, F>(program: Program, commit: Option<&'static str>, main: impl FnOnce(T, Process) -> F) -> ExitCode
where
    T: Settings,
    F: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>,
{
    if let Some(commit) = commit {
        crate::program::COMMIT.get_or_init(|| commit);
    }
    ignore_signals();
    restrict_umask();
    let code = match configuration::load::<T>(&program, std::env::args_os(), std::env::vars_os()) {
        Ok(Invocation::Run(settings)) => exit(run_with(program, *settings, main)),
        Ok(Invocation::Check(settings, probe)) => run_check(program, &*settings, probe),
        Ok(Invocation::Print(text)) => print(program, &text),
        Err(error) => {
            log::write_raw(&format!("{}: {error}", program.name));
            ExitCode::from(EXIT_USAGE)
        }
    };
    log::flush();
    code
}

/// Flushes the log, and ends the process without running exit handlers. RocksDB's handler joins its threads, so it
/// would wait for a compaction or a hung disk.
fn exit(code: u8) -> ! {
    log::flush();
    // SAFETY: `_exit` takes an integer, and runs none of this process's code.
    unsafe { libc::_exit(code.into()) }
}

/// Turns transparent huge pages off for this process, or restores the host's policy.
pub fn set_huge_pages_disabled(is_disabled: bool) {
    let unused: libc::c_ulong = 0;
    // SAFETY: the call takes only integers. If it fails, the process keeps its setting.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, libc::c_ulong::from(is_disabled), unused, unused, unused) };
}

fn ignore_signals() {
    for signal in IGNORED_SIGNALS {
        // SAFETY: `SIG_IGN` runs no code, and no handler has been installed yet. The call fails only for invalid signal
        // numbers.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

fn restrict_umask() {
    // SAFETY: `umask` cannot fail. No other thread is running yet, so no file is created between the two calls.
    unsafe { libc::umask(libc::umask(0) | 0o027) };
}

/// Runs `--check` against the program that listens on `http.listen`, and prints the result.
fn run_check(program: Program, settings: &impl Settings, probe: Probe) -> ExitCode {
    let answer = match settings.http() {
        Some(http) => check(&program, &http.listen, probe),
        None => Err(format!("{} serves no HTTP", program.name)),
    };
    let (Ok(line) | Err(line)) = &answer;
    let printed = print(program, &format!("{line}\n"));
    if answer.is_ok() { printed } else { ExitCode::FAILURE }
}

fn print(program: Program, text: &str) -> ExitCode {
    let mut out = io::stdout();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        // It is not an error if the process that reads standard output, such as `head`, exits early.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            log::write_raw(&format!("{}: cannot write to standard output: {error}", program.name));
            ExitCode::FAILURE
        }
    }
}

fn run_with<T, F>(program: Program, settings: T, main: impl FnOnce(T, Process) -> F) -> u8
where
    T: Settings,
    F: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>,
{
    log::start(settings.log());
    tracing::info!(version = %program.version, commit = %crate::commit(), "starting {}", program.name);
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start the runtime");
            return EXIT_FAILURE;
        }
    };
    let code = runtime.block_on(supervise(program, settings, main));
    // Do not wait for tasks that are stuck in blocking calls.
    runtime.shutdown_background();
    code
}

async fn supervise<T, F>(program: Program, settings: T, main: impl FnOnce(T, Process) -> F) -> u8
where
    T: Settings,
    F: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>,
{
    let shutdown = Shutdown::new();
    let signalled = Arc::new(AtomicBool::new(false));
    if let Err(error) = watch_signals(shutdown.clone(), signalled.clone()) {
        tracing::error!(%error, "cannot watch for signals");
        return EXIT_FAILURE;
    }
    if let Some(settings) = settings.trace() {
        trace::start(settings, &program);
    }
    let drain = settings.drain();
    let overdue = async {
        shutdown.requested().await;
        tokio::time::sleep(drain + EXIT_GRACE_PERIOD).await;
    };
    let process = Process { program, shutdown: shutdown.clone() };
    tokio::select! {
        ended = main(settings, process) => {
            trace::finish().await;
            match ended {
                Ok(()) => {
                    tracing::info!("shutdown complete");
                    EXIT_SUCCESS
                }
                Err(error) => {
                    tracing::error!("{error}");
                    let is_usage = error.is::<scatter_tls::FileError>() || error.is::<UnsetModes>();
                    if is_usage { EXIT_USAGE } else { EXIT_FAILURE }
                }
            }
        }
        () = overdue => {
            tracing::warn!(?drain, "shutdown timed out; exiting with work still in progress");
            // If no signal requested the shutdown, the program requested it because of a failure. Exit with code 1 in
            // that case, so that the supervisor restarts the program.
            if signalled.load(Ordering::Relaxed) { EXIT_SUCCESS } else { EXIT_FAILURE }
        }
    }
}

fn watch_signals(shutdown: Shutdown, signalled: Arc<AtomicBool>) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::spawn(async move {
        for nth in 1.. {
            let name = tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            };
            if nth > 1 {
                tracing::warn!(signal = name, "exiting on a second signal");
                exit(EXIT_FAILURE);
            }
            tracing::info!(signal = name, "draining; a second signal exits immediately");
            signalled.store(true, Ordering::Relaxed);
            shutdown.request();
        }
    });
    Ok(())
}
