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
const MOST_LOOK_UPS: usize = 64;

/// The maximum number of cached names. At the limit, all names that are not in use are evicted.
const MOST_NAMES: usize = 4096;

/// The maximum number of cached addresses per name.
const MOST_ADDRESSES: usize = 16;

/// The cache entries of all host names.
#[derive(Debug)]
pub(super) struct Names {
    resolver: Arc<dyn Resolver>,
    known: Mutex<HashMap<String, Arc<Name>>>,
    free: Arc<Semaphore>,
}

/// The cache entry of one host name.
#[derive(Default, Debug)]
pub(super) struct Name {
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
    /// Notified and then closed when the current lookup completes. Closed without a notification if the lookup's task
    /// is dropped.
    look_up: Option<watch::Receiver<()>>,
}

/// One address of a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Candidate {
    socket: SocketAddr,
    standing: Standing,
}

/// The connection history of an address. The variants are in order of preference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Standing {
    /// The most recent successful connection used this address.
    Worked,
    Untried,
    /// The attempt with this number used the address and has not succeeded.
    Tried(u64),
}

impl Names {
    pub(super) fn new(resolver: Arc<dyn Resolver>) -> Self {
        Self { resolver, known: Mutex::default(), free: Arc::new(Semaphore::new(MOST_LOOK_UPS)) }
    }

    /// Starts a lookup unless one is running for this name. The receiver is notified when the lookup completes. The
    /// lookup continues if the caller is cancelled, so later callers can use its result.
    pub(super) fn look_up(&self, address: &str) -> (Arc<Name>, watch::Receiver<()>) {
        let name = self.name(address);
        let mut state = name.state.lock();
        if let Some(under_way) = state.look_up.as_ref().filter(|look_up| look_up.has_changed().is_ok()) {
            let under_way = under_way.clone();
            drop(state);
            return (name, under_way);
        }
        let (ended, look_up) = watch::channel(());
        state.look_up = Some(look_up.clone());
        drop(state);
        let (resolver, free) = (Arc::clone(&self.resolver), Arc::clone(&self.free));
        let (address, asked) = (address.to_owned(), Arc::clone(&name));
        tokio::spawn(async move {
            let _taken = free.acquire().await;
            asked.found(resolver.look_up(address).await);
            ended.send_replace(());
        });
        (name, look_up)
    }

    fn name(&self, address: &str) -> Arc<Name> {
        let mut known = self.known.lock();
        if let Some(name) = known.get(address) {
            return Arc::clone(name);
        }
        if known.len() >= MOST_NAMES {
            known.retain(|_, name| Arc::strong_count(name) > 1);
        }
        let name = Arc::<Name>::default();
        known.insert(address.to_owned(), Arc::clone(&name));
        name
    }
}

impl Name {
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
    pub(super) fn tries(&self, socket: SocketAddr) {
        let mut state = self.state.lock();
        state.attempts += 1;
        let standing = Standing::Tried(state.attempts);
        state.judge(socket, standing);
    }

    /// Records a successful handshake at `socket`.
    pub(super) fn worked(&self, socket: SocketAddr) {
        self.state.lock().judge(socket, Standing::Worked);
    }

    /// Stores the result of a lookup. Known addresses keep their rank. After a failed or empty lookup the cached
    /// addresses stay, because they may still be valid.
    fn found(&self, found: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state.lock();
        match found {
            Ok(found) if !found.is_empty() => {
                let standing = |socket| {
                    let known = state.candidates.iter().find(|known| known.socket == socket);
                    known.map_or(Standing::Untried, |known| known.standing)
                };
                let mut candidates: Vec<Candidate> = alternate(found)
                    .into_iter()
                    .map(|socket| Candidate { socket, standing: standing(socket) })
                    .collect();
                candidates.sort_by_key(|candidate| candidate.standing);
                candidates.truncate(MOST_ADDRESSES);
                state.candidates = candidates;
                state.failure = None;
            }
            Ok(_) => state.failure = None,
            Err(error) => state.failure = Some(error),
        }
    }
}

impl State {
    fn judge(&mut self, socket: SocketAddr, standing: Standing) {
        for candidate in &mut self.candidates {
            if candidate.socket == socket {
                candidate.standing = standing;
            } else if standing == Standing::Worked && candidate.standing == Standing::Worked {
                candidate.standing = Standing::Untried;
            }
        }
        self.candidates.sort_by_key(|candidate| candidate.standing);
    }
}

/// Deduplicates the addresses and interleaves IPv4 with IPv6, starting with the family of the first address. An
/// unreachable family then delays the connection by only one head start.
fn alternate(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let Some(first) = found.first().map(SocketAddr::is_ipv6) else { return found };
    let mut places: Vec<(usize, bool, SocketAddr)> = Vec::with_capacity(found.len());
    for socket in found {
        let is_first = socket.is_ipv6() == first;
        if places.iter().all(|(_, _, known)| *known != socket) {
            let place = places.iter().filter(|(_, alike, _)| *alike == is_first).count();
            places.push((place, is_first, socket));
        }
    }
    places.sort_by_key(|(place, is_first, _)| (*place, Reverse(*is_first)));
    places.into_iter().map(|(_, _, socket)| socket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sockets(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn families_take_turns_and_nobody_comes_twice() {
        let found = sockets(&["[::1]:1", "[::2]:1", "[::1]:1", "[::3]:1", "1.1.1.1:1", "1.1.1.2:1"]);
        assert_eq!(alternate(found), sockets(&["[::1]:1", "1.1.1.1:1", "[::2]:1", "1.1.1.2:1", "[::3]:1"]));
        assert_eq!(alternate(Vec::new()), []);
    }

    #[test]
    fn what_worked_goes_first_and_what_was_tried_in_vain_last() {
        let name = Name::default();
        let all = sockets(&["1.1.1.1:1", "1.1.1.2:1", "1.1.1.3:1"]);
        name.found(Ok(all.clone()));
        name.tries(all[0]);
        name.tries(all[1]);
        assert_eq!(name.addresses(), sockets(&["1.1.1.3:1", "1.1.1.1:1", "1.1.1.2:1"]));
        name.worked(all[1]);
        assert_eq!(name.addresses(), sockets(&["1.1.1.2:1", "1.1.1.3:1", "1.1.1.1:1"]));
        // The lookup adds one address and removes another. The remaining addresses keep their rank.
        name.found(Ok(sockets(&["1.1.1.1:1", "1.1.1.4:1", "1.1.1.2:1"])));
        assert_eq!(name.addresses(), sockets(&["1.1.1.2:1", "1.1.1.4:1", "1.1.1.1:1"]));
        name.found(Err(io::ErrorKind::NotFound.into()));
        assert_eq!(name.addresses().len(), 3, "a failed lookup keeps the cached addresses");
        name.found(Ok(sockets(&["1.1.1.5:1"])));
        assert_eq!(name.addresses(), sockets(&["1.1.1.5:1"]));
    }
}
