//! Three distant sites as network namespaces. Needs root, iproute2 and `/dev/net/tun`.
//!
//! Packets between sites pass through a delay line, which applies each [`Link`]'s delay, rate and losses, so the kernel
//! needs no netem. The harness runs in a fourth namespace, the *hub*, which reaches every site without delay. No
//! namespace has a route to anywhere else. The namespaces have no names, so the kernel removes them even if the harness
//! is killed.

mod delay_line;
mod link;
mod vanish;

use crate::namespace::{Namespace, ip};
use delay_line::DelayLine;
pub use link::Link;
use std::array::from_fn;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The paper's round trips in milliseconds: a to b, a to c, and b to c.
pub const PAPER_ROUND_TRIPS: [u64; 3] = [38, 79, 82];
/// The number of sites.
pub const COUNT: usize = 3;
/// The addresses of the sites, which the certificates of their servers must name.
pub const ADDRESSES: [Ipv4Addr; COUNT] =
    [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2), Ipv4Addr::new(192, 0, 2, 3)];
const NAMES: [&str; COUNT] = ["a", "b", "c"];
const HUB: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 254);
/// The ports of the sites' outgoing connections, which lie above those that [`crate::ports`] reserves for servers.
const EPHEMERAL_PORTS: &str = "32768 65535";
const MAX_PROBES: usize = 100;
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const ROUND_TRIP_TOLERANCE: Duration = Duration::from_millis(3);

/// One site.
#[derive(Clone, Debug)]
pub struct Site {
    /// `a`, `b` or `c`.
    pub name: &'static str,
    /// The address on which the site's servers listen.
    pub address: Ipv4Addr,
    namespace: Namespace,
    /// The ephemeral ports of vanished servers. They are not reused, because their packets are dropped.
    retired_ports: Arc<Mutex<BTreeSet<u16>>>,
}

impl Site {
    /// Runs `action` at the site. The sockets, threads and processes that it creates stay there.
    pub fn run<T>(&self, action: impl FnOnce() -> T) -> io::Result<T> {
        self.namespace.run(action)
    }

    /// Makes the process of `command` start at the site.
    pub fn confine(&self, command: &mut Command) {
        self.namespace.confine(command);
    }

    /// Creates a site, and links it to the namespace of the calling thread.
    fn new(name: &'static str, address: Ipv4Addr) -> io::Result<Self> {
        let namespace = Namespace::new()?;
        ip(&format!("link add to-{name} up type veth peer name hub netns {}", namespace.path()))?;
        ip(&format!("address add {HUB} peer {address} dev to-{name}"))?;
        namespace.run(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", EPHEMERAL_PORTS)?;
            ip(&format!("address add {address} peer {HUB} dev hub"))?;
            ip("link set hub up")
        })??;
        Ok(Self { name, address, namespace, retired_ports: Arc::default() })
    }
}

/// The bytes that the links have carried, by the indices of source and destination. They include IP headers, and omit
/// dropped packets.
#[derive(Clone, Copy, Debug)]
pub struct Traffic(pub [[u64; COUNT]; COUNT]);

impl Traffic {
    /// Returns the bytes that were carried after `earlier`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self(from_fn(|from| from_fn(|to| self.0[from][to] - earlier.0[from][to])))
    }

    /// Returns the bytes of the busiest direction.
    #[must_use]
    pub fn busiest(self) -> u64 {
        self.0.into_iter().flatten().max().unwrap_or(0)
    }
}

/// The sites and the links between them. Several testbeds can exist at once, each in its own thread.
#[derive(Debug)]
pub struct Sites {
    sites: Vec<Site>,
    links: [Link; 3],
    line: DelayLine,
}

impl Sites {
    /// Creates the sites, checks their round trips, and runs `experiment` at the hub. `round_trips` has the order and
    /// unit of [`PAPER_ROUND_TRIPS`].
    pub fn with<T>(round_trips: [u64; 3], experiment: impl FnOnce(&Self) -> T) -> io::Result<T> {
        Self::with_links(round_trips.map(Duration::from_millis).map(Link::new), experiment)
    }

    /// Like [`Self::with`], for links that may also have a rate and losses.
    pub fn with_links<T>(links: [Link; 3], experiment: impl FnOnce(&Self) -> T) -> io::Result<T> {
        let run = || Namespace::new()?.run(|| Self::new(links).map(|sites| experiment(&sites)))?;
        run().map_err(|error| {
            io::Error::new(error.kind(), format!("creating the sites (needs root, iproute2 and /dev/net/tun): {error}"))
        })
    }

    /// Returns the three sites.
    #[must_use]
    pub fn all(&self) -> &[Site] {
        &self.sites
    }

    /// Returns the round trip between the sites with these indices.
    #[must_use]
    pub const fn round_trip(&self, one: usize, other: usize) -> Duration {
        link(self.links, one, other).round_trip
    }

    /// Returns the bytes that have passed between sites, including IP headers.
    #[must_use]
    pub fn bytes_between_sites(&self) -> u64 {
        self.traffic().0.as_flattened().iter().sum()
    }

    /// Returns the bytes that each direction of each link has carried so far.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.line.traffic()
    }

    fn new(links: [Link; 3]) -> io::Result<Self> {
        let sites = NAMES.into_iter().zip(ADDRESSES).map(|(name, address)| Site::new(name, address));
        let sites = sites.collect::<io::Result<Vec<_>>>()?;
        let line = DelayLine::start(&sites, |from, to| link(links, from, to))?;
        let sites = Self { sites, links, line };
        [(0, 1), (0, 2), (1, 2)].into_iter().try_for_each(|(one, other)| sites.check_link(one, other))?;
        sites.line.start_losses();
        Ok(sites)
    }

    /// Sends datagrams back and forth until one round trip is as long as configured.
    fn check_link(&self, one: usize, other: usize) -> io::Result<()> {
        let bind = |index: usize| self.sites[index].run(|| UdpSocket::bind((self.sites[index].address, 0)))?;
        let (near, far, expected) = (bind(one)?, bind(other)?, self.round_trip(one, other));
        let mut shortest = Duration::MAX;
        for _ in 0..MAX_PROBES {
            let sent = Instant::now();
            for (sender, receiver) in [(&near, &far), (&far, &near)] {
                sender.send_to(&[0], receiver.local_addr()?)?;
                receiver.set_read_timeout(Some(PROBE_TIMEOUT))?;
                receiver.recv(&mut [0])?;
            }
            shortest = shortest.min(sent.elapsed());
            if (expected..expected + ROUND_TRIP_TOLERANCE).contains(&shortest) {
                return Ok(());
            }
        }
        Err(io::Error::other(format!("a round trip takes {shortest:?} instead of {expected:?}")))
    }
}

const fn link(links: [Link; 3], one: usize, other: usize) -> Link {
    if one == other { Link::new(Duration::ZERO) } else { links[one + other - 1] }
}
