//! The transaction workloads: bank transfers and list appends.
//!
//! No key contains a slash, so each key is hashed separately and most transactions span several groups.

mod bank;
mod gateway;
mod history;
mod lists;
mod results;
#[cfg(test)]
mod tests;

pub(crate) use results::TxnResults;

use crate::client::{PAUSE, TIMEOUT_MS};
use crate::options::Options;
use bank::Bank;
use gateway::{Failure, Gateway};
use lists::Lists;
use scatter_e2e::{http, wait};
use scatter_sim::random::Random;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Timeout of the requests before and after the churn.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a final check is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Delay between two cuts.
const CUT_INTERVAL: Duration = Duration::from_secs(1);
/// The node gauges that must return to zero after the clients have stopped.
const GAUGES: [&str; 2] = ["scatter_txn_intents", "scatter_txn_commit_records"];

/// State shared by the transaction clients.
pub(crate) struct Transactions<'a> {
    options: &'a Options,
    address: SocketAddr,
    bank: Bank,
    lists: Lists,
}

impl<'a> Transactions<'a> {
    /// Opens the accounts through the gateway at `address`, as soon as the cluster accepts transactions.
    ///
    /// # Panics
    /// If the cluster does not accept a transaction in time.
    pub(crate) fn prepare(options: &'a Options, address: SocketAddr) -> Self {
        let mut gateway = Gateway::connect(address, TIMEOUT, None);
        let bank = wait::until("the cluster accepts transactions", || match Bank::open(&mut gateway) {
            Err(Failure::Unexpected(reply)) => panic!("the accounts were not opened: {reply}"),
            bank => bank.ok(),
        });
        Self { options, address, bank, lists: Lists::default() }
    }

    /// Runs one client until `stop` is set. The client alternates between the two workloads.
    pub(crate) fn run_client(&self, mut random: Random, stop: &AtomicBool) {
        let pace_us = u64::try_from(self.options.pace.as_micros()).expect("--pace is at most a second");
        let mut gateway = Gateway::connect(self.address, TIMEOUT, self.options.plant);
        while !stop.load(Ordering::Relaxed) {
            gateway.timeout =
                Duration::from_millis(random.spread(TIMEOUT_MS.0, TIMEOUT_MS.1)) + self.options.travel_time;
            self.bank.step(&mut gateway, &mut random);
            if let Some(snapshot) = self.lists.read(&mut gateway, &mut random) {
                self.lists.append(&mut gateway, &mut random, snapshot);
            }
            let pause = if gateway.unavailable { PAUSE } else { Duration::ZERO };
            std::thread::sleep(pause + Duration::from_micros(random.below(pace_us * 2)));
        }
    }

    /// Checks the accounts in one cut after another until `stop` is set.
    pub(crate) fn audit_cuts(&self, stop: &AtomicBool) {
        let mut gateway = Gateway::connect(self.address, TIMEOUT, None);
        while !stop.load(Ordering::Relaxed) {
            // The churn may prevent a cut or destroy it. The bank records all other failures.
            let _ = self.bank.audit_cut(&mut gateway);
            std::thread::sleep(CUT_INTERVAL);
        }
    }

    /// Checks the accounts among the rows of a backup.
    pub(crate) fn audit_backup(&self, rows: &[Value]) {
        self.bank.audit_backup(rows);
    }

    /// Describes the first violations so far.
    pub(crate) fn violations(&self) -> Vec<String> {
        [self.bank.results().details, self.lists.violations()].concat()
    }

    /// Runs the final checks. `nodes` are the HTTP addresses of all running nodes.
    pub(crate) fn finish(self, nodes: &[SocketAddr]) -> TxnResults {
        let mut gateway = Gateway::connect(self.address, TIMEOUT, None);
        let deadline = Instant::now() + self.options.patience;
        let no_leftovers = || nodes.iter().try_for_each(|node| check_gauges(*node, http::metric));
        // Check the gauges first, because the nodes must clean up even if no request touches the keys again.
        let leftovers = retry(deadline, no_leftovers).err();
        let accounts = retry(deadline, || self.bank.finish(&mut gateway));
        let lists = retry(deadline, || self.lists.finish(&mut gateway));
        let cut = if self.options.cuts { retry(deadline, || self.bank.audit_cut(&mut gateway)) } else { Ok(()) };
        TxnResults {
            bank: self.bank.results(),
            lists: self.lists.results(),
            unreadable: accounts.is_err() || lists.is_err() || cut.is_err(),
            leftovers: leftovers.or_else(|| retry(deadline, no_leftovers).err()),
        }
    }
}

/// Checks that a node reports no intents and no commit records.
fn check_gauges(node: SocketAddr, metric: impl Fn(SocketAddr, &str) -> Option<u64>) -> Result<(), String> {
    GAUGES.into_iter().try_for_each(|gauge| match metric(node, gauge) {
        Some(0) => Ok(()),
        Some(count) => Err(format!("{gauge} is {count} at {node}")),
        None => Err(format!("{node} does not report {gauge}")),
    })
}

/// Repeats `attempt` until it succeeds or the deadline has passed, but runs it at least once.
pub(crate) fn retry<E>(deadline: Instant, mut attempt: impl FnMut() -> Result<(), E>) -> Result<(), E> {
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
