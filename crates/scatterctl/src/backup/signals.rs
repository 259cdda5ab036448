//! Turns Ctrl-C and SIGTERM into errors, so that a command can clean up.

use super::error;
use crate::error::Failure;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(super) fn install() -> Result<Self, Failure> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Runs `work` until a signal arrives. A signal that arrived since the previous call counts too.
    pub(super) async fn guard<T>(&mut self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => Err(error("interrupted")),
            _ = self.terminate.recv() => Err(error("interrupted by SIGTERM")),
            result = work => result,
        }
    }
}
