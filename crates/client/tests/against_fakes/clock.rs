//! A clock for tests in which something must happen on a socket before a short timeout.

use std::time::Duration;
use tokio::task::{spawn_blocking, yield_now};

const STEP: Duration = Duration::from_millis(1);
/// The runtime polls its sockets once per turn, so a request and its reply fit between two steps.
const TURNS_PER_STEP: usize = 16;

/// Makes Tokio's clock advance only while the test's thread runs. A stall of the host then counts as one step.
pub(super) fn ignore_host_stalls() {
    // A paused clock does not jump to the next timer while a blocking task runs.
    let (keep, blocked) = std::sync::mpsc::channel::<()>();
    spawn_blocking(move || blocked.recv());
    tokio::time::pause();
    tokio::spawn(async move {
        let _keep = keep;
        while spawn_blocking(|| std::thread::sleep(STEP)).await.is_ok() {
            for _ in 0..TURNS_PER_STEP {
                yield_now().await;
            }
            tokio::time::advance(STEP).await;
        }
    });
}
