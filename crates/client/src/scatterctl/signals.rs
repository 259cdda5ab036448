//! Receives the signals that end `watch` and that `lock` passes on to its command.
//!
//! Tokio's signal streams do not suffice: they hide a signal's origin, and they override `nohup`.

use libc::c_int;
use std::io;
use std::os::fd::IntoRawFd as _;
use std::sync::atomic::{AtomicI32, Ordering};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

const CAUGHT: [c_int; 6] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGUSR1, libc::SIGUSR2];

/// The handler writes each signal as one byte. This bit marks a signal from the keyboard.
const FROM_KEYBOARD: u8 = 0x80;

/// The socket to which the handler writes. It stays open until the process exits.
static SOCKET: AtomicI32 = AtomicI32::new(-1);

pub(crate) struct Signal {
    pub(crate) number: c_int,
    /// True for a key such as Ctrl-C, whose signal the terminal sends to the whole process group.
    pub(crate) is_from_keyboard: bool,
}

pub(crate) struct SignalStream(UnixStream);

impl SignalStream {
    /// Catches the signals in `CAUGHT`, except those that the parent process has set to be ignored.
    pub(crate) fn install() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        SOCKET.store(writer.into_std()?.into_raw_fd(), Ordering::SeqCst);
        for number in CAUGHT {
            // SAFETY: all zeros are a valid `sigaction`, and the handler is async-signal-safe.
            unsafe {
                let mut action: libc::sigaction = std::mem::zeroed();
                libc::sigaction(number, std::ptr::null(), &raw mut action);
                if action.sa_sigaction != libc::SIG_IGN {
                    action.sa_sigaction = handle as *const () as usize;
                    action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
                    libc::sigaction(number, &raw const action, std::ptr::null_mut());
                }
            }
        }
        Ok(Self(reader))
    }

    /// Waits for a signal. Cancelling the future loses no signal.
    pub(crate) async fn next(&mut self) -> io::Result<Signal> {
        let byte = self.0.read_u8().await?;
        Ok(Signal { number: (byte & !FROM_KEYBOARD).into(), is_from_keyboard: byte & FROM_KEYBOARD != 0 })
    }
}

extern "C" fn handle(number: c_int, info: *mut libc::siginfo_t, _context: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `info`. `write` is async-signal-safe, and the socket does not block.
    unsafe {
        let errno = *libc::__errno_location();
        let is_from_keyboard = (*info).si_code == libc::SI_KERNEL && number != libc::SIGHUP;
        let byte = number as u8 | if is_from_keyboard { FROM_KEYBOARD } else { 0 };
        libc::write(SOCKET.load(Ordering::SeqCst), (&raw const byte).cast(), 1);
        *libc::__errno_location() = errno;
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
