//! Repeats S3 operations. The retries of `object_store` are off, because they are silent, miss interrupted listings,
//! and reuse credentials that may have expired.

use crate::backoff::Backoff;
use crate::backup::error;
use object_store::client::{HttpError, HttpErrorKind};
use std::error::Error;
use std::time::Duration;
use tokio::time::Instant;

/// The longest outage that an operation outlasts.
const MAX_OUTAGE: Duration = Duration::from_secs(300);

/// The kind of the errors that are retried.
pub(super) const TEMPORARY: HttpErrorKind = HttpErrorKind::Request;

pub(super) async fn retry<T, F: Future<Output = object_store::Result<T>>>(
    max_attempts: usize,
    operation: impl Fn() -> F,
) -> object_store::Result<T> {
    let (mut backoff, mut retries, mut deadline) = (Backoff::default(), 1..max_attempts, None);
    loop {
        // The last attempt begins after the outage, because an earlier one can hang beyond its end.
        let is_last = retries.next().is_none() || deadline.is_some_and(|deadline| Instant::now() > deadline);
        let cause = match operation().await {
            Err(cause) if !is_last && is_temporary(&cause) => cause,
            result => return result,
        };
        deadline.get_or_insert_with(|| Instant::now() + MAX_OUTAGE);
        backoff.pause(&error(cause.to_string())).await;
    }
}

pub(crate) fn is_temporary(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    causes.any(|cause| cause.downcast_ref::<HttpError>().is_some_and(|cause| cause.kind() == TEMPORARY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn operation_outlasts_five_minutes_of_errors_or_hangs_but_not_an_hour() {
        for (outage, hang, succeeds) in [(300, 0, true), (300, 120, true), (3600, 0, false), (3600, 120, false)] {
            let started = Instant::now();
            let operation = || async {
                let elapsed = started.elapsed();
                if elapsed > Duration::from_secs(outage) {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_secs(if elapsed.is_zero() { 0 } else { hang })).await;
                let source = HttpError::new_boxed(TEMPORARY, "down".into()).into();
                Err(object_store::Error::Generic { store: "S3", source })
            };
            assert_eq!(retry(usize::MAX, operation).await.is_ok(), succeeds, "{outage} {hang}");
        }
    }
}
