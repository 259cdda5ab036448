//! Retries and adaptive concurrency for the requests of bulk commands.

use super::MAX_CONCURRENT_WRITES;
use crate::error::{Exit, Failure};
use crate::output;
use crate::remote::Remote;
use crate::response::{HttpResponse, header};
use crate::server::Effect;
use reqwest::header::RETRY_AFTER;
use reqwest::{RequestBuilder, StatusCode};
use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;

/// The minimum backoff before each retry while the cluster is unavailable, in milliseconds.
const BACKOFF_MS: [u64; 5] = [100, 300, 600, 1_000, 2_000];
/// After `BACKOFF_MS`, a persistent pacer retries at this interval until a request has failed for this long.
const PERSISTENT_PAUSE: Duration = Duration::from_secs(2);
const PERSISTENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of retries of one request that is shed or rejected with 429. With the `Retry-After` delay that
/// Scatter sends, this many retries take at least 10 minutes.
const MAX_THROTTLED_RETRIES: usize = 600;
/// The pause after a 429 response that has no `Retry-After` header. If the header is present, its value is clamped
/// between `MIN_PAUSE` and `MAX_PAUSE`.
const DEFAULT_PAUSE: Duration = Duration::from_secs(1);
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// The limit on concurrent requests grows by one each time this many requests have been served.
const GROWTH_INTERVAL: u64 = 16;

/// Sends requests, and limits how many are in flight at once. Each rejection lowers that limit (`window`) by one, so
/// that requests do not starve each other under the server's rate limit.
pub(crate) struct Pacer<'a> {
    pub(crate) remote: &'a Remote,
    permits: Semaphore,
    window: Cell<usize>,
    served: Cell<u64>,
    has_warned: Cell<bool>,
    pub(super) is_persistent: bool,
}

impl<'a> Pacer<'a> {
    pub(crate) fn new(remote: &'a Remote) -> Self {
        let (permits, window) = (Semaphore::new(MAX_CONCURRENT_WRITES), Cell::new(MAX_CONCURRENT_WRITES));
        Self { remote, permits, window, served: Cell::new(0), has_warned: Cell::new(false), is_persistent: false }
    }

    /// Creates a pacer for requests that are safe to repeat. It waits out longer outages, and also retries unknown
    /// outcomes and lock conflicts.
    pub(crate) fn persistent(remote: &'a Remote) -> Self {
        Self { is_persistent: true, ..Self::new(remote) }
    }

    /// Sends a request until it is served or its retries are used up. Only a persistent pacer retries a write with an
    /// unknown outcome. If the write was in fact applied, a retry could overwrite another client's later write.
    pub(crate) async fn send(
        &self,
        request: impl Fn() -> RequestBuilder,
        effect: Effect,
    ) -> Result<HttpResponse, Failure> {
        let mut may_apply = false;
        let result = self.retry(request, effect, &mut may_apply).await;
        result.map_err(|failure| {
            if !may_apply || effect == Effect::Read {
                return failure;
            }
            // The status is dropped, because the rejection of a retry does not show that nothing has changed.
            Failure::new(Exit::Unknown, format!("{}; an earlier attempt has an unknown outcome", failure.text))
        })
    }

    /// Sets `may_apply` if it repeats an attempt whose outcome is unknown.
    async fn retry(
        &self,
        request: impl Fn() -> RequestBuilder,
        effect: Effect,
        may_apply: &mut bool,
    ) -> Result<HttpResponse, Failure> {
        let (mut backoff, mut throttled) =
            (BACKOFF_MS.into_iter().map(Duration::from_millis), 0..MAX_THROTTLED_RETRIES);
        let (mut permit, mut first_failure) = (None, None);
        loop {
            if permit.is_none() {
                permit = self.permits.acquire().await.ok();
            }
            let response = self.remote.begin(request().header("Scatter-Priority", "bulk"), effect).await;
            let head = response.as_ref().ok();
            let is_throttled = head.is_some_and(|head| head.status() == StatusCode::TOO_MANY_REQUESTS);
            let server_delay =
                head.and_then(|head| retry_after(header(head.headers(), &RETRY_AFTER)?, SystemTime::now()));
            let failure = match async { self.remote.finish(response?, effect).await }.await {
                // The caller replaces such a batch with single writes.
                Err(failure) if failure.lacks_transactions() && failure.exit == Exit::Unavailable => {
                    return Err(failure);
                }
                Err(failure) if self.is_persistent && is_temporary(&failure) => failure,
                Err(failure) if failure.status == Some(StatusCode::CONFLICT) => return Err(failure),
                Err(failure) if is_throttled || failure.exit == Exit::Unavailable => failure,
                result => {
                    self.on_served();
                    return result;
                }
            };
            // A busy cluster sheds bulk requests first, so the command has to outlast the overload.
            let is_shed = failure.problem.as_ref().is_some_and(|problem| problem.is_overloaded());
            let pause = if is_throttled || is_shed {
                first_failure = None;
                throttled.next().map(|_| server_delay.unwrap_or(DEFAULT_PAUSE))
            } else if self.is_persistent {
                let has_time = first_failure.get_or_insert_with(Instant::now).elapsed() < PERSISTENT_TIMEOUT;
                has_time.then(|| backoff.next().unwrap_or(PERSISTENT_PAUSE).max(server_delay.unwrap_or_default()))
            } else if effect == Effect::Read && server_delay.is_none() && self.served.get() == 0 {
                // No request has been served yet, so the server's address could be wrong. Report the failed read
                // immediately instead of retrying it.
                None
            } else {
                backoff.next().map(|pause| pause.max(server_delay.unwrap_or_default()))
            };
            let Some(pause) = pause else { return Err(failure) };
            *may_apply |= failure.exit == Exit::Unknown && !is_throttled;
            if (is_throttled || server_delay.is_some() || self.is_persistent) && !self.has_warned.replace(true) {
                output::print_stderr(&format!("waiting to retry: {}", failure.text));
            }
            // Lower the limit on concurrent requests by discarding this request's semaphore permit. If the limit is
            // already one, hold the permit until the retry instead, so that no other request is sent meanwhile.
            if let Some(permit) = permit.take_if(|_| self.window.get() > 1) {
                permit.forget();
                self.window.update(|window| window - 1);
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn on_served(&self) {
        self.served.update(|served| served + 1);
        if self.served.get().is_multiple_of(GROWTH_INTERVAL) && self.window.get() < MAX_CONCURRENT_WRITES {
            self.window.update(|window| window + 1);
            self.permits.add_permits(1);
        }
    }
}

/// Returns true if repeating the request can succeed. A proxy's 4xx response has an unknown outcome, but is permanent.
fn is_temporary(failure: &Failure) -> bool {
    failure.exit == Exit::Unavailable
        || (failure.exit == Exit::Unknown && failure.status.is_none_or(|status| status.is_server_error()))
}

/// Parses `Retry-After`. Scatter sends seconds; a proxy may send a date.
fn retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    let until_date = || Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default());
    Some(text.parse().ok().map(Duration::from_secs).or_else(until_date)?.clamp(MIN_PAUSE, MAX_PAUSE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_within_bounds() {
        let texts = ["7", "Thu, 01 Jan 1970 00:00:07 GMT", "0", "99999999999", "soon"];
        let seven = Some(Duration::from_secs(7));
        let pauses = texts.map(|text| retry_after(text, SystemTime::UNIX_EPOCH));
        assert_eq!(pauses, [seven, seven, Some(MIN_PAUSE), Some(MAX_PAUSE), None]);
    }
}
