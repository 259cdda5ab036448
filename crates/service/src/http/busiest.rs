//! Logs the users with the most requests while the server refuses requests because of overload.

use super::table::TICK;
use parking_lot::Mutex;
use scatter_auth::Caller;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of users that are counted at once. Any user with more than one in this many requests is among them.
const MAX_COUNTED: usize = 64;

/// The number of users in a log line.
const MAX_LOGGED: usize = 5;

/// The number of ticks from the first refusal to the log line, which is 10 s.
const REPORT_TICKS: u64 = 10_000 / TICK.as_millis() as u64;

/// Marks the response to a request that was refused because of overload.
#[derive(Clone, Copy)]
pub(crate) struct Shed;

#[derive(Default)]
struct Counts {
    /// A Misra-Gries summary: the name and a lower bound on the requests of each user, by [`Caller::flow`].
    users: HashMap<u32, (String, u64)>,
    refused: u64,
}

/// Counts requests from the first refusal to the next log line.
#[derive(Default)]
pub(super) struct BusiestUsers {
    /// The tick at which the log line is due, or zero if nothing is being counted.
    due: AtomicU64,
    counts: Mutex<Counts>,
}

impl BusiestUsers {
    pub(super) fn on_request(&self, caller: &Caller) {
        if self.due.load(Ordering::Relaxed) != 0 {
            self.counts.lock().add(caller.flow(), || match caller.identity() {
                (name, None) => name.to_owned(),
                (name, Some(address)) => format!("{name} at {address}"),
            });
        }
    }

    pub(super) fn on_shed(&self, tick: u64) {
        let mut counts = self.counts.lock();
        if counts.refused == 0 {
            self.due.store(tick + REPORT_TICKS, Ordering::Relaxed);
        }
        counts.refused += 1;
    }

    /// Writes the log line if it is due.
    pub(super) fn report(&self, tick: u64) {
        if (1..=tick).contains(&self.due.load(Ordering::Relaxed)) {
            let counts = {
                let mut counts = self.counts.lock();
                self.due.store(0, Ordering::Relaxed);
                std::mem::take(&mut *counts)
            };
            let (refused, busiest_users) = (counts.refused, counts.busiest());
            tracing::warn!(refused, ?busiest_users, "requests were refused because of overload in the last 10 s");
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
