//! Catches the signals that would end this process, for commands that must clean up or pass them on.

use libc::c_int;
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use tokio::signal::unix::{Signal, signal};

const CAUGHT: [c_int; 6] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGUSR1, libc::SIGUSR2];

pub(crate) struct SignalStream(Vec<(c_int, Signal)>);

impl SignalStream {
    /// Catches the signals in `CAUGHT`, except those that the parent process has set to be ignored, as `nohup` does.
    pub(crate) fn install() -> io::Result<Self> {
        Self::install_overriding(&[])
    }

    /// Like [`Self::install`], but catches the signals in `always` even if they are ignored.
    pub(crate) fn install_overriding(always: &[c_int]) -> io::Result<Self> {
        let numbers = CAUGHT.into_iter().filter(|number| always.contains(number) || !is_ignored(*number));
        numbers.map(|number| Ok((number, signal(number.into())?))).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for a signal. Cancelling the future loses no signal.
    pub(crate) async fn next(&mut self) -> c_int {
        poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let caught = streams.find_map(|(number, stream)| stream.poll_recv(context).is_ready().then_some(*number));
            caught.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn is_ignored(signal: c_int) -> bool {
    // SAFETY: all zeros are a valid `sigaction`, and the call only writes to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}

pub(crate) const fn name(signal: c_int) -> &'static str {
    match signal {
        libc::SIGHUP => "SIGHUP",
        libc::SIGINT => "SIGINT",
        libc::SIGQUIT => "SIGQUIT",
        libc::SIGKILL => "SIGKILL",
        libc::SIGTERM => "SIGTERM",
        libc::SIGUSR1 => "SIGUSR1",
        libc::SIGUSR2 => "SIGUSR2",
        _ => "a signal",
    }
}

/// Returns the exit code with which shells report that a signal has ended a process.
pub(crate) const fn exit_code(signal: c_int) -> i32 {
    128 + signal
}

/// Ends this process as if it had not caught the signal. A shell leaves a loop after Ctrl-C only in that case.
pub(crate) fn exit_by(signal: c_int) -> ! {
    // SAFETY: both calls take only integers.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
    // The first process of a container survives its own signals.
    std::process::exit(exit_code(signal))
}
