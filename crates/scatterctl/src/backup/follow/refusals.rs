//! Decides when the follower gives up. Its supervisor then restarts it, which also loads rotated credentials.

use crate::error::Failure;
use reqwest::StatusCode;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// Permanent errors are retried for this long, because a change of permissions takes time to spread.
const PATIENCE: Duration = Duration::from_secs(60);

/// A lost cut is not permanent, because the next chain takes another one.
pub(super) fn is_permanent(failure: &Failure) -> bool {
    !failure.is_temporary() && failure.status != Some(StatusCode::GONE)
}

/// The time of the first permanent error since the last progress.
#[derive(Default)]
pub(super) struct Refusals(Cell<Option<Instant>>);

impl Refusals {
    /// Records a failure. Returns true if it is permanent, and the time for retries has passed.
    pub(super) fn is_final(&self, failure: &Failure) -> bool {
        if !is_permanent(failure) {
            return false;
        }
        let first = self.0.get().unwrap_or_else(Instant::now);
        self.0.set(Some(first));
        first.elapsed() >= PATIENCE
    }

    pub(super) fn clear(&self) {
        self.0.set(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Exit;

    #[tokio::test(start_paused = true)]
    async fn only_permanent_errors_without_progress_are_final() {
        let (refusals, [denied, outage]) =
            (Refusals::default(), [Exit::Denied, Exit::Unavailable].map(|it| Failure::new(it, "")));
        for (failure, is_final) in [(&outage, false), (&denied, false), (&outage, false), (&denied, true)] {
            assert_eq!(refusals.is_final(failure), is_final);
            tokio::time::advance(PATIENCE).await;
        }
        refusals.clear();
        assert!(!refusals.is_final(&denied));
    }
}
