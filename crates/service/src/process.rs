//! A program's life: settings, logs, runtime, signals, end.

use crate::check::{Probe, check};
use crate::configuration::{self, Loaded, Program, Settings};
use crate::{log, trace};
use std::future::Future;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// How much longer than its drain a program may take to end before it is ended. With the drain that is set by default it stays
/// below the ten seconds after which Docker kills.
pub const GRACE: Duration = Duration::from_secs(4);

/// Exit code for wrong settings or a wrong command line.
const EXIT_USAGE: u8 = 2;

/// Tells everybody in the process that it is about to end. Clones share one state.
#[derive(Clone, Default, Debug)]
pub struct Shutdown(CancellationToken, std::sync::Arc<std::sync::OnceLock<std::time::Instant>>);

impl Shutdown {
    /// A process that goes on.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Asks for the end. Repeats change nothing.
    pub fn request(&self) {
        self.1.get_or_init(std::time::Instant::now);
        self.0.cancel();
    }

    /// How long ago the end was asked for; zero if it was not.
    #[must_use]
    pub fn requested_ago(&self) -> Duration {
        self.1.get().map(std::time::Instant::elapsed).unwrap_or_default()
    }

    /// Whether the end was asked for.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Resolves once the end was asked for.
    pub async fn requested(&self) {
        self.0.cancelled().await;
    }

    /// Resolves `delay` after the shutdown was requested.
    pub async fn after(&self, delay: Duration) {
        self.requested().await;
        let left = delay.saturating_sub(self.requested_ago());
        // Even a timer of zero is pending until the next tick, and would lose against work that is always ready.
        if !left.is_zero() {
            tokio::time::sleep(left).await;
        }
    }
}

/// What a program's main function is handed beside its settings.
#[derive(Clone, Debug)]
pub struct Process {
    /// Who the program is.
    pub program: Program,
    /// Requested by SIGTERM and SIGINT.
    pub shutdown: Shutdown,
}

/// Signals that would end or stop a program, and are ignored: a closed terminal, tools that rotate logs and reload
/// services, a terminal that stops whoever writes in the background, and a limit on the size of files, which is an
/// error of the write that meets it. (SIGPIPE is ignored by every program in Rust.) A [`crate::Guard`] with files to read takes SIGHUP.
const IGNORED: [libc::c_int; 5] = [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2, libc::SIGTTOU, libc::SIGXFSZ];

/// Runs a program: loads its settings from the real command line and environment, starts logs, a multi-threaded runtime
/// and the watch on signals, then `main`. To be returned from the binary's `fn main`.
///
/// The exit code is 0 after `main` succeeds, and after a signal even if `main` does not end within its drain; 1 after
/// `main` fails, 2 for wrong settings or files that they name. A second signal ends the process at once.
pub fn run<T, F>(program: Program, main: impl FnOnce(T, Process) -> F) -> ExitCode
where
    T: Settings,
    F: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>,
{
    ignore_signals();
    close_files_to_others();
    let code = match configuration::load::<T>(&program, std::env::args_os(), std::env::vars_os()) {
        Ok(Loaded::Run(settings)) => run_with(program, *settings, main),
        Ok(Loaded::Check(settings, probe)) => ask(program, &*settings, probe),
        Ok(Loaded::Print(text)) => print(program, &text),
        Err(error) => {
            log::say(&format!("{}: {error}", program.name));
            ExitCode::from(EXIT_USAGE)
        }
    };
    log::flush();
    code
}

fn ignore_signals() {
    for signal in IGNORED {
        // SAFETY: no handler is installed, and none of ours is replaced: nothing else runs yet. It fails for unknown
        // signals alone.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

fn close_files_to_others() {
    // SAFETY: umask takes a number and cannot fail. Nothing else runs yet, so no file is made between the two calls.
    unsafe { libc::umask(libc::umask(0) | 0o027) };
}

/// Asks the running program that these settings describe, for `--check`.
fn ask(program: Program, settings: &impl Settings, probe: Probe) -> ExitCode {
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
        // A reader that has gone away wants no more of it.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            log::say(&format!("{}: cannot write to standard output: {error}", program.name));
            ExitCode::FAILURE
        }
    }
}

fn run_with<T, F>(program: Program, settings: T, main: impl FnOnce(T, Process) -> F) -> ExitCode
where
    T: Settings,
    F: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>,
{
    log::start(settings.log());
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start the runtime");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(live(program, settings, main));
    // Work that is stuck in a blocking call does not keep the process.
    runtime.shutdown_background();
    code
}

async fn live<T, F>(program: Program, settings: T, main: impl FnOnce(T, Process) -> F) -> ExitCode
where
    T: Settings,
    F: Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>,
{
    let shutdown = Shutdown::new();
    let signalled = Arc::new(AtomicBool::new(false));
    if let Err(error) = watch_signals(shutdown.clone(), signalled.clone()) {
        tracing::error!(%error, "cannot watch for signals");
        return ExitCode::FAILURE;
    }
    if let Some(settings) = settings.trace() {
        trace::start(settings, &program);
    }
    let drain = settings.drain();
    let overdue = async {
        shutdown.requested().await;
        tokio::time::sleep(drain + GRACE).await;
    };
    let process = Process { program, shutdown: shutdown.clone() };
    tokio::select! {
        ended = main(settings, process) => {
            trace::finish().await;
            match ended {
                Ok(()) => {
                    tracing::info!("ended");
                    ExitCode::SUCCESS
                }
                Err(error) => {
                    tracing::error!("{error}");
                    if error.is::<scatter_tls::FileError>() { ExitCode::from(EXIT_USAGE) } else { ExitCode::FAILURE }
                }
            }
        }
        () = overdue => {
            tracing::warn!(?drain, "ended with work under way: it took longer than the drain");
            // One that ends by itself does so because it failed, and whoever watches it is to start it again.
            if signalled.load(Ordering::Relaxed) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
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
                tracing::warn!(signal = name, "ended by a second signal");
                log::flush();
                std::process::exit(1);
            }
            tracing::info!(signal = name, "draining; a second signal ends at once");
            signalled.store(true, Ordering::Relaxed);
            shutdown.request();
        }
    });
    Ok(())
}
