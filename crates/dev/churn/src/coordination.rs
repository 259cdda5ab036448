//! The coordination workloads: watchers and lock holders. Both are real `scatterctl` processes.

mod locks;
mod mirror;
mod results;
mod watches;

pub(crate) use results::CoordinationResults;

use crate::options::Options;
use crate::txn::retry;
use locks::Locks;
use scatter_sim::random::Random;
use scatter_testbed::http;
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::Instant;
use watches::Watches;

/// State shared by the watchers, their writers and the lock holders.
pub(crate) struct Coordination<'a> {
    options: &'a Options,
    watches: Option<Watches>,
    locks: Option<Locks>,
}

impl<'a> Coordination<'a> {
    /// Waits until the cluster accepts sessions, if there are lock holders. The processes write their logs to `dir`.
    pub(crate) fn prepare(options: &'a Options, gateway: SocketAddr, dir: &Path) -> Self {
        Self {
            options,
            watches: (options.watchers > 0).then(|| Watches::new(gateway, dir, options)),
            locks: (options.lock_holders > 0).then(|| Locks::prepare(gateway, dir)),
        }
    }

    /// Starts the threads, which run until `stop` is set.
    pub(crate) fn spawn<'s>(&'s self, scope: &'s Scope<'s, '_>, random: &mut Random, stop: &'s AtomicBool) {
        let is_over = || stop.load(Ordering::Relaxed);
        if let Some(watches) = &self.watches {
            for number in 0..self.options.watchers {
                let random = random.fork();
                scope.spawn(move || watches.run_watcher(number, random, is_over));
            }
            for prefix in watches::WRITER_PREFIXES {
                let random = random.fork();
                scope.spawn(move || watches.run_writer(prefix, self.options.pace, random, is_over));
            }
        }
        if let Some(locks) = &self.locks {
            for _ in 0..self.options.lock_holders {
                let random = random.fork();
                scope.spawn(move || locks.run_holders(random, is_over));
            }
        }
    }

    /// Describes the first violations so far.
    pub(crate) fn violations(&self) -> Vec<String> {
        let locks = self.locks.iter().flat_map(|locks| locks.results(Ok(())).violations.details);
        self.watches.iter().flat_map(Watches::violations).chain(locks).collect()
    }

    /// Runs the final checks.
    pub(crate) fn finish(self) -> CoordinationResults {
        let deadline = || Instant::now() + self.options.patience;
        CoordinationResults {
            watches: self.watches.map(|watches| watches.finish(deadline())),
            locks: self.locks.map(|locks| locks.results(retry(deadline(), || locks.check_leftovers()))),
        }
    }
}

/// Returns the items in `field` of all pages of a listing. `path` must have a query.
fn list(gateway: SocketAddr, path: &str, field: &str) -> Result<Vec<Value>, String> {
    let (mut items, mut next) = (Vec::new(), Some(path.to_owned()));
    while let Some(request) = next {
        let page = http::get(gateway, &request).map_err(|error| format!("{path} failed: {error:?}"))?.json();
        items.extend_from_slice(page[field].as_array().ok_or_else(|| format!("{path} failed: {page}"))?);
        next = page["cursor"].as_str().map(|cursor| format!("{path}&cursor={cursor}"));
    }
    Ok(items)
}
