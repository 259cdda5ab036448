//! Writes keys with new names, each with a TTL or an abandoned session, and checks that they expire in time.

use super::context::{Context, every};
use crate::client::Shared;
use scatter_testbed::http::{Connection, Request};
use std::time::{Duration, Instant};

pub(super) const KEYS: &str = "TTL keys expired";
pub(super) const SESSIONS: &str = "abandoned sessions expired";
pub(super) const PREFIX: &str = "expiring-";
const PERIOD: Duration = Duration::from_millis(200);
const TTL: Duration = Duration::from_secs(3);
/// One in this many keys has a session.
const SESSION_EVERY: u64 = 4;
/// The time after its write by which a key must be gone. Outages delay an expiry.
const MAX_LIFETIME: Duration = Duration::from_secs(120);
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// No key is written while this many have not expired.
const MAX_KEYS: usize = 100;

pub(super) struct Expiry<'a> {
    context: &'a Context<'a>,
    connection: Connection,
    keys: Vec<Key>,
}

struct Key {
    path: String,
    /// The row of the report that counts the key.
    row: &'static str,
    earliest: Instant,
    latest: Instant,
    next_read: Instant,
}

impl Key {
    /// Judges a read, whose status is `None` if it failed. Returns true if the key has expired.
    fn has_expired(&self, status: Option<u16>, sent: Instant, answered: Instant) -> Result<bool, String> {
        match status {
            Some(404) if answered < self.earliest => Err(format!("expired {:?} early", self.earliest - answered)),
            Some(404) => Ok(true),
            _ if sent <= self.latest => Ok(false),
            Some(_) => Err(format!("still exists after {MAX_LIFETIME:?}")),
            None => Err(format!("is still unreadable after {MAX_LIFETIME:?}")),
        }
    }
}

impl<'a> Expiry<'a> {
    pub(super) fn new(context: &'a Context<'a>) -> Self {
        Self { context, connection: Connection::new(context.gateway()), keys: Vec::new() }
    }

    pub(super) fn run(&mut self, shared: &Shared) {
        every(PERIOD, shared, |number| {
            if self.keys.len() < MAX_KEYS
                && let Some(key) = self.write(number)
            {
                self.keys.push(key);
            }
            self.read_due();
        });
    }

    /// Waits until the remaining keys have expired.
    pub(super) fn finish(mut self) {
        // The server may have closed the idle connection during the other workloads' final checks.
        self.connection = Connection::new(self.context.gateway());
        while !self.keys.is_empty() {
            std::thread::sleep(PERIOD);
            self.read_due();
        }
    }

    fn write(&mut self, number: u64) -> Option<Key> {
        let mut call = |method, path: &str, expected: &[u16]| {
            self.context.call(&mut self.connection, Request::new(method, path), expected)
        };
        let (path, sent) = (format!("/v1/kv/{PREFIX}{number}"), Instant::now());
        let (row, earliest) = if number.is_multiple_of(SESSION_EVERY) {
            let session = call("POST", &format!("/v1/sessions?ttl={TTL:?}"), &[201])?.json();
            // If the session has already ended, the key is absent, and the first read judges the time.
            call("PUT", &format!("{path}?session={}", session["id"].as_str()?), &[201, 404])?;
            // A client may trust a session for 90 % of its TTL.
            (SESSIONS, sent + TTL * 9 / 10)
        } else {
            call("PUT", &format!("{path}?ttl={TTL:?}"), &[201])?;
            (KEYS, sent + TTL)
        };
        // The first read is in the last period before the key may expire.
        Some(Key { path, row, earliest, latest: Instant::now() + MAX_LIFETIME, next_read: earliest - PERIOD * 3 / 2 })
    }

    fn read_due(&mut self) {
        self.keys.retain_mut(|key| {
            let sent = Instant::now();
            if sent < key.next_read {
                return true;
            }
            key.next_read = sent + READ_INTERVAL;
            let reply = self.context.call(&mut self.connection, Request::new("GET", &key.path), &[200, 404]);
            match key.has_expired(reply.map(|reply| reply.status), sent, Instant::now()) {
                Ok(false) => return true,
                Ok(true) => self.context.count(key.row),
                Err(problem) => self.context.violation(format!("{} {problem}", key.path)),
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_and_missing_expiries_are_violations() {
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let key = Key { path: String::new(), row: KEYS, earliest: at(3), latest: at(9), next_read: now };
        for (status, sent, answered, expected) in [
            (Some(404), 1, 2, None),
            (Some(404), 2, 4, Some(true)),
            (Some(200), 8, 10, Some(false)),
            (Some(200), 10, 11, None),
            (None, 1, 2, Some(false)),
            (None, 10, 11, None),
        ] {
            assert_eq!(key.has_expired(status, at(sent), at(answered)).ok(), expected, "{status:?} at {sent}");
        }
    }
}
