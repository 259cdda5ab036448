//! Reads a token from standard input without showing it on the terminal.

use crate::credentials::parse_token;
use crate::error::{Exit, Failure};
use crate::output::print_stderr;
use crate::signals::{self, SignalStream};
use std::io::{self, BufRead as _, Read as _};

const MAX_LINE_BYTES: u64 = 64 << 10;

pub(super) fn ask() -> Result<String, Failure> {
    let (settings, mut line) = (terminal_settings(), Vec::new());
    if let Some(settings) = settings {
        let mut signals = SignalStream::install()?;
        apply(&libc::termios { c_lflag: settings.c_lflag & !libc::ECHO, ..settings });
        // The task outlives the prompt, because the signals stay caught.
        tokio::spawn(async move {
            let signal = signals.next().await;
            apply(&settings);
            signals::exit_by(signal);
        });
        print_stderr("paste the token, which is not shown, and press Enter");
    }
    let read = io::stdin().lock().take(MAX_LINE_BYTES + 1).read_until(b'\n', &mut line);
    if let Some(settings) = &settings {
        apply(settings);
    }
    if read? as u64 > MAX_LINE_BYTES {
        return Err(Failure::new(Exit::Usage, format!("the token exceeds {MAX_LINE_BYTES} bytes")));
    }
    parse_token(&line, "standard input")
}

fn terminal_settings() -> Option<libc::termios> {
    // SAFETY: all zeros are a valid `termios`, and the pointer is valid.
    unsafe {
        let mut settings = std::mem::zeroed();
        (libc::tcgetattr(libc::STDIN_FILENO, &raw mut settings) == 0).then_some(settings)
    }
}

fn apply(settings: &libc::termios) {
    // SAFETY: the pointer is valid, and the call only reads from it.
    unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, settings) };
}
