//! The process through which `scatterctl lock` passes its signals to the supervisor.
//!
//! A signal to the process group has already reached the command, but its receiver cannot tell it from a signal to one
//! process. The relay is in the same group and blocks all signals, so it has a signal pending if the group got it.
//! Linux signals a group's newest members first, and thus the relay before `scatterctl`.

use super::supervisor::Message;
use super::system;
use std::io::{self, Read as _};

/// The program name under which this binary acts as the relay.
pub(super) const NAME: &str = "scatter-lock-relay";

/// Reads one byte per signal from standard input, and writes the supervisor's messages to standard output.
pub(super) fn run() -> io::Result<()> {
    system::die_with_parent()?;
    for byte in io::stdin().lock().bytes() {
        let number = byte?.into();
        Message::Signal { number, reached_relay: system::take_pending(number) }.write(io::stdout())?;
    }
    Ok(())
}
