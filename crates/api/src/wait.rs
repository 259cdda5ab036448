//! `?wait=`: how long a request may wait, how many may, and when they are sent away.

use crate::request::{Headers, malformed};
use crate::settings::ApiSettings;
use scatter_auth::Caller;
use scatter_service::http::{Budget, HttpSettings, Lease, SMALL_REQUEST_BYTES};
use scatter_service::{Problem, Shutdown};
use std::time::{Duration, Instant};

/// The most of a `Request-Timeout` that is kept for the last read or write.
const LAST_WORD: Duration = Duration::from_secs(1);

/// Room for requests that wait.
pub(crate) struct WaitingRoom {
    places: Budget,
    /// Half of what all bodies may take: writes that do not wait have the rest.
    bodies: Budget,
    settings: ApiSettings,
    shutdown: Shutdown,
    linger: Duration,
}

/// One request's share of the room.
pub(crate) struct Seat {
    /// When the wait ends.
    pub(crate) until: Instant,
    /// When the request does.
    pub(crate) deadline: Instant,
    place: Lease,
    body: Option<Lease>,
}

impl Seat {
    /// Resolves when the seat was given to a client with a smaller share.
    pub(crate) async fn revoked(&self) -> Problem {
        let Some(body) = &self.body else { return self.place.revoked().await };
        tokio::select! {
            problem = self.place.revoked() => problem,
            problem = body.revoked() => problem,
        }
    }
}

impl WaitingRoom {
    pub(crate) fn new(settings: &ApiSettings, http: &HttpSettings, shutdown: Shutdown) -> Self {
        let bodies = (settings.maximum_buffered_bytes / 2).max(settings.maximum_value_bytes);
        Self {
            places: Budget::new(
                settings.maximum_waiting_requests,
                "too many requests wait (`api.maximum_waiting_requests`)",
            ),
            bodies: Budget::new(bodies, "waiting writes hold too many bytes (half of `api.maximum_buffered_bytes`)"),
            settings: settings.clone(),
            shutdown,
            linger: Duration::from_millis(http.linger_ms),
        }
    }

    /// Lets a request wait with a body of so many bytes. The default timeout comes on top of the wait; a `Request-Timeout` bounds both.
    pub(crate) fn seat(
        &self,
        caller: &Caller,
        wait: Duration,
        headers: &Headers,
        started: Instant,
        bytes: usize,
    ) -> Result<Seat, Problem> {
        // Else a lock whose header was forgotten would be taken from its holder.
        if !headers.has_condition() {
            return Err(malformed("`wait` needs something to wait for: `If-None-Match` or `If-Match`"));
        }
        let most = self.settings.maximum_wait_ms;
        if wait > Duration::from_millis(most) {
            return Err(malformed(format!("the query parameter `wait` is over {most}ms (`api.maximum_wait_ms`)")));
        }
        let timeout = headers.timeout(&self.settings)?;
        let whole = if headers.has_timeout() { timeout } else { wait + timeout };
        let wait = wait.min(whole - LAST_WORD.min(timeout / 2));
        let place = self.places.take_now(caller, 1)?;
        let body = (bytes > SMALL_REQUEST_BYTES).then(|| self.bodies.take_now(caller, bytes)).transpose()?;
        Ok(Seat { until: started + wait, deadline: started + whole, place, body })
    }

    /// Resolves when the program takes no more connections: those who wait are to come again, and find another.
    pub(crate) async fn closes(&self) {
        self.shutdown.after(self.linger).await;
    }
}
