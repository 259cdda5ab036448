//! Restores the terminal after an interactive command was ended without a chance to do so itself.

use libc::STDIN_FILENO;

pub(super) struct TerminalSettings(libc::termios);

impl TerminalSettings {
    /// Returns `None` unless standard input is a terminal with this process in the foreground.
    pub(super) fn save() -> Option<Self> {
        // SAFETY: all zeros are a valid `termios`, and the pointer is valid.
        unsafe {
            let mut settings = std::mem::zeroed();
            let is_foreground = libc::tcgetpgrp(STDIN_FILENO) == libc::getpgrp();
            (is_foreground && libc::tcgetattr(STDIN_FILENO, &raw mut settings) == 0).then_some(Self(settings))
        }
    }

    /// Does nothing if another job is now running in the foreground.
    pub(super) fn restore(&self) {
        // SAFETY: the pointer is valid, and the signal 0 only checks that a process group exists.
        unsafe {
            let foreground = libc::tcgetpgrp(STDIN_FILENO);
            // A killed shell leaves the terminal to a process group that no longer exists.
            if foreground == libc::getpgrp() || (foreground > 1 && libc::killpg(foreground, 0) != 0) {
                libc::signal(libc::SIGTTOU, libc::SIG_IGN);
                libc::tcsetpgrp(STDIN_FILENO, libc::getpgrp());
                libc::tcsetattr(STDIN_FILENO, libc::TCSANOW, &raw const self.0);
            }
        }
    }
}
