//! Keeps a session alive, and tracks how long it can be trusted.

use crate::error::{Exit, Failure};
use crate::notices;
use crate::remote::Remote;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use reqwest::StatusCode;
use scatter_wire::platform::uptime;
use std::time::Duration;
use tokio::sync::watch;

/// The share of the time to live for which a session is trusted. The rest allows for clock drift.
const TRUSTED_PERCENT: u32 = 90;
const KEEP_ALIVES_PER_TTL: u32 = 3;
const RETRIES_PER_TTL: u32 = 10;
const MAX_IN_FLIGHT: usize = 16;

pub(crate) struct Session {
    pub(crate) id: String,
    pub(crate) ttl: Duration,
    /// The [`uptime`] at which the latest confirmed keep-alive was sent.
    pub(crate) renewed: watch::Sender<Duration>,
}

impl Session {
    pub(super) fn new(id: String, ttl: Duration, sent: Duration) -> Self {
        Self { id, ttl, renewed: watch::Sender::new(sent) }
    }

    /// Returns the [`uptime`] before which the session cannot expire.
    pub(crate) fn trusted_until(&self) -> Duration {
        *self.renewed.borrow() + self.ttl * TRUSTED_PERCENT / 100
    }

    fn is_ended_by(&self, failure: &Failure) -> bool {
        // A new token can still arrive in time to renew the session.
        let awaits_token = failure.status == Some(StatusCode::UNAUTHORIZED) && uptime() < self.trusted_until();
        matches!(failure.exit, Exit::NotFound | Exit::Denied) && !awaits_token
    }

    /// Sends keep-alives until the server reports that the session has ended or that the user has lost the right to it.
    pub(crate) async fn keep_alive(&self, remote: &Remote) -> Failure {
        // A retry does not cancel earlier requests: a silent connection delays nothing, and a slow reply still counts.
        let mut in_flight = FuturesUnordered::new();
        let (mut next_retry, mut is_failing) = (Duration::ZERO, false);
        // The number of the latest keep-alive, and its server for as long as it is unanswered.
        let (mut latest, mut silent_server) = (0_u64, None);
        loop {
            let due = next_retry.max(*self.renewed.borrow() + self.ttl / KEEP_ALIVES_PER_TTL);
            tokio::select! {
                () = tokio::time::sleep(due.saturating_sub(uptime())), if in_flight.len() < MAX_IN_FLIGHT => {
                    next_retry = uptime() + self.ttl / RETRIES_PER_TTL;
                    if let Some(server) = silent_server {
                        remote.leave_server(server);
                    }
                    latest += 1;
                    silent_server = Some(remote.current_server());
                    in_flight.push(async move { (latest, super::renew(remote, &self.id).await) });
                }
                Some((number, result)) = in_flight.next() => {
                    silent_server = silent_server.filter(|_| number != latest);
                    match result {
                        Ok(session) => {
                            is_failing = false;
                            self.renewed.send_modify(|renewed| *renewed = (*renewed).max(*session.renewed.borrow()));
                        }
                        Err(failure) if self.is_ended_by(&failure) => return failure,
                        Err(failure) => {
                            if !std::mem::replace(&mut is_failing, true) {
                                notices::post(&format!("a keep-alive failed: {}; retrying", failure.text));
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_is_trusted_for_nine_tenths_of_its_ttl() {
        let session = Session::new(String::new(), Duration::from_secs(20), Duration::from_secs(100));
        assert_eq!(session.trusted_until(), Duration::from_secs(118));
    }
}
