//! The DNS cache, which also deduplicates concurrent lookups and ranks each name's addresses.

use super::Resolver;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

/// The maximum number of concurrent lookups. Each lookup blocks a thread for an unbounded time.
const MAX_CONCURRENT_LOOKUPS: usize = 64;

/// The maximum number of cached names. At the limit, all names that are not in use are evicted.
const MAX_NAMES: usize = 4096;

/// The maximum number of cached addresses per name.
const MAX_ADDRESSES: usize = 16;

/// The cache entries of all host names.
#[derive(Debug)]
pub(super) struct DnsCache {
    resolver: Arc<dyn Resolver>,
    known: Mutex<HashMap<String, Arc<DnsEntry>>>,
    permits: Arc<Semaphore>,
}

/// The cache entry of one host name.
#[derive(Default, Debug)]
pub(super) struct DnsEntry {
    state: Mutex<State>,
}

#[derive(Default, Debug)]
struct State {
    /// The addresses from the last lookup that returned any.
    candidates: Vec<Candidate>,
    /// The number of connection attempts, used to order addresses by their last attempt.
    attempts: u64,
    /// The error of the last lookup, if it failed.
    failure: Option<io::Error>,
    /// A channel that is notified and then closed when the current DNS lookup completes. It is closed without a
    /// notification if the lookup's task is dropped.
    look_up: Option<watch::Receiver<()>>,
}

/// One address of a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Candidate {
    socket: SocketAddr,
    rank: Rank,
}

/// The connection history of an address. The variants are in order of preference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Rank {
    /// The most recent successful connection used this address.
    LastSuccessful,
    Untried,
    /// The last attempt to connect to this address has failed or is still running. The value is that attempt's sequence
    /// number.
    Tried(u64),
}

impl DnsCache {
    pub(super) fn new(resolver: Arc<dyn Resolver>) -> Self {
        Self { resolver, known: Mutex::default(), permits: Arc::new(Semaphore::new(MAX_CONCURRENT_LOOKUPS)) }
    }

    /// Starts a lookup unless one is running for this name. The returned `watch::Receiver` is notified when the lookup
    /// completes. The lookup runs in its own task and continues even if nobody waits for it, so later connection
    /// attempts can use its result.
    pub(super) fn look_up(&self, address: &str) -> (Arc<DnsEntry>, watch::Receiver<()>) {
        let name = self.name(address);
        let mut state = name.state.lock();
        if let Some(running) = state.look_up.as_ref().filter(|look_up| look_up.has_changed().is_ok()) {
            let running = running.clone();
            drop(state);
            return (name, running);
        }
        let (ended, look_up) = watch::channel(());
        state.look_up = Some(look_up.clone());
        drop(state);
        let (resolver, permits) = (Arc::clone(&self.resolver), Arc::clone(&self.permits));
        let (address, entry) = (address.to_owned(), Arc::clone(&name));
        tokio::spawn(async move {
            let _permit = permits.acquire().await;
            entry.store_lookup(resolver.look_up(address).await);
            ended.send_replace(());
        });
        (name, look_up)
    }

    fn name(&self, address: &str) -> Arc<DnsEntry> {
        let mut known = self.known.lock();
        if let Some(name) = known.get(address) {
            return Arc::clone(name);
        }
        if known.len() >= MAX_NAMES {
            known.retain(|_, name| Arc::strong_count(name) > 1);
        }
        let name = Arc::<DnsEntry>::default();
        known.insert(address.to_owned(), Arc::clone(&name));
        name
    }
}

impl DnsEntry {
    /// Returns the cached addresses, in order of preference.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.state.lock().candidates.iter().map(|candidate| candidate.socket).collect()
    }

    /// Returns the error to report when the name has no address.
    pub(super) fn failure(&self) -> io::Error {
        let state = self.state.lock();
        match &state.failure {
            Some(error) => io::Error::new(error.kind(), error.to_string()),
            None => io::Error::other("the host name has no address"),
        }
    }

    /// Records a connection attempt. The address ranks last until the attempt is reported as successful.
    pub(super) fn record_attempt(&self, socket: SocketAddr) {
        let mut state = self.state.lock();
        state.attempts += 1;
        let rank = Rank::Tried(state.attempts);
        state.set_rank(socket, rank);
    }

    /// Records a successful handshake at `socket`.
    pub(super) fn record_success(&self, socket: SocketAddr) {
        self.state.lock().set_rank(socket, Rank::LastSuccessful);
    }

    /// Stores the result of a lookup. Addresses that were already cached keep their `Rank`, which orders the connection
    /// attempts. After a failed or empty lookup the cached addresses stay, because they may still be valid.
    fn store_lookup(&self, found: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state.lock();
        match found {
            Ok(found) if !found.is_empty() => {
                let rank = |socket| {
                    let known = state.candidates.iter().find(|known| known.socket == socket);
                    known.map_or(Rank::Untried, |known| known.rank)
                };
                let mut candidates: Vec<Candidate> = interleave_families(found)
                    .into_iter()
                    .map(|socket| Candidate { socket, rank: rank(socket) })
                    .collect();
                candidates.sort_by_key(|candidate| candidate.rank);
                candidates.truncate(MAX_ADDRESSES);
                state.candidates = candidates;
                state.failure = None;
            }
            Ok(_) => state.failure = None,
            Err(error) => state.failure = Some(error),
        }
    }
}

impl State {
    fn set_rank(&mut self, socket: SocketAddr, rank: Rank) {
        for candidate in &mut self.candidates {
            if candidate.socket == socket {
                candidate.rank = rank;
            } else if rank == Rank::LastSuccessful && candidate.rank == Rank::LastSuccessful {
                candidate.rank = Rank::Untried;
            }
        }
        self.candidates.sort_by_key(|candidate| candidate.rank);
    }
}

/// Deduplicates the addresses and interleaves IPv4 with IPv6, starting with the family of the first address. If one
/// family is unreachable, the second connection attempt already uses the other family.
fn interleave_families(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let Some(first) = found.first().map(SocketAddr::is_ipv6) else { return found };
    let mut ranked: Vec<(usize, bool, SocketAddr)> = Vec::with_capacity(found.len());
    for socket in found {
        let is_first = socket.is_ipv6() == first;
        if ranked.iter().all(|(_, _, known)| *known != socket) {
            let index = ranked.iter().filter(|(_, same_family, _)| *same_family == is_first).count();
            ranked.push((index, is_first, socket));
        }
    }
    ranked.sort_by_key(|(index, is_first, _)| (*index, Reverse(*is_first)));
    ranked.into_iter().map(|(_, _, socket)| socket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sockets(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn interleaves_families_and_removes_duplicates() {
        let found = sockets(&["[::1]:1", "[::2]:1", "[::1]:1", "[::3]:1", "1.1.1.1:1", "1.1.1.2:1"]);
        assert_eq!(interleave_families(found), sockets(&["[::1]:1", "1.1.1.1:1", "[::2]:1", "1.1.1.2:1", "[::3]:1"]));
        assert_eq!(interleave_families(Vec::new()), []);
    }

    #[test]
    fn ranks_successful_address_first_and_failed_last() {
        let name = DnsEntry::default();
        let all = sockets(&["1.1.1.1:1", "1.1.1.2:1", "1.1.1.3:1"]);
        name.store_lookup(Ok(all.clone()));
        name.record_attempt(all[0]);
        name.record_attempt(all[1]);
        assert_eq!(name.addresses(), sockets(&["1.1.1.3:1", "1.1.1.1:1", "1.1.1.2:1"]));
        name.record_success(all[1]);
        assert_eq!(name.addresses(), sockets(&["1.1.1.2:1", "1.1.1.3:1", "1.1.1.1:1"]));
        // The lookup adds one address and removes another. The remaining addresses keep their rank.
        name.store_lookup(Ok(sockets(&["1.1.1.1:1", "1.1.1.4:1", "1.1.1.2:1"])));
        assert_eq!(name.addresses(), sockets(&["1.1.1.2:1", "1.1.1.4:1", "1.1.1.1:1"]));
        name.store_lookup(Err(io::ErrorKind::NotFound.into()));
        assert_eq!(name.addresses().len(), 3, "a failed lookup keeps the cached addresses");
        name.store_lookup(Ok(sockets(&["1.1.1.5:1"])));
        assert_eq!(name.addresses(), sockets(&["1.1.1.5:1"]));
    }
}
