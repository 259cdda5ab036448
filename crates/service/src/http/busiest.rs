//! Logs the users with the most requests while the server refuses requests because of overload.

use parking_lot::Mutex;
use scatter_auth::Caller;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The number of users that are counted at once. Any user with more than one in this many requests is among them.
const MAX_COUNTED: usize = 64;

/// The number of users in a log line.
const MAX_LOGGED: usize = 5;

/// The time from the first refusal to the log line.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// Marks the response to a request that was refused because of overload.
#[derive(Clone, Copy)]
pub(crate) struct Shed;

#[derive(Default, Debug)]
struct Counts {
    /// A Misra-Gries summary: the name and a lower bound on the requests of each user, by [`Caller::flow`].
    users: HashMap<u32, (String, u64)>,
    refused: u64,
    first_refusal: Option<Instant>,
}

/// Counts the requests on one port from the first refusal to the next log line.
#[derive(Default, Debug)]
pub struct BusiestUsers {
    is_counting: AtomicBool,
    counts: Mutex<Counts>,
}

impl BusiestUsers {
    /// Records a request.
    pub fn on_request(&self, caller: &Caller) {
        if self.is_counting.load(Ordering::Relaxed) {
            self.counts.lock().add(caller.flow(), || match caller.identity() {
                (name, None) => name.to_owned(),
                (name, Some(address)) => format!("{name} at {address}"),
            });
        }
    }

    /// Records that a request was refused because of overload.
    pub fn on_shed(&self) {
        let mut counts = self.counts.lock();
        counts.first_refusal.get_or_insert_with(Instant::now);
        counts.refused += 1;
        self.is_counting.store(true, Ordering::Relaxed);
    }

    /// Writes the log line if it is due. Call this about once per second.
    pub fn report(&self, port: &str) {
        let mut guard = self.counts.lock();
        if guard.first_refusal.is_some_and(|at| at.elapsed() >= REPORT_AFTER) {
            self.is_counting.store(false, Ordering::Relaxed);
            let counts = std::mem::take(&mut *guard);
            drop(guard);
            let (refused, busiest_users) = (counts.refused, counts.busiest());
            tracing::warn!(port, refused, ?busiest_users, "requests were refused because of overload in the last 10 s");
        }
    }
}

impl Counts {
    fn add(&mut self, flow: u32, name: impl FnOnce() -> String) {
        if self.users.len() < MAX_COUNTED || self.users.contains_key(&flow) {
            self.users.entry(flow).or_insert_with(|| (name(), 0)).1 += 1;
        } else {
            self.users.values_mut().for_each(|(_, count)| *count -= 1);
            self.users.retain(|_, (_, count)| *count > 0);
        }
    }

    fn busiest(self) -> Vec<(String, u64)> {
        let mut users: Vec<_> = self.users.into_values().collect();
        users.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        users.truncate(MAX_LOGGED);
        users
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_user_is_found_among_many_light_ones() {
        let mut counts = Counts::default();
        for flow in (1..100_000).map(|flow| if flow % 10 == 0 { 0 } else { flow }) {
            counts.add(flow, || format!("user {flow}"));
            assert!(counts.users.len() <= MAX_COUNTED);
        }
        assert_eq!(counts.busiest()[0].0, "user 0");
    }
}
