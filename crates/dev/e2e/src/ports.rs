//! Port reservations that last across server restarts.
//!
//! The ports are below the ephemeral range, so an outgoing connection cannot take a port while its server is down. A
//! lock file for each port keeps other test processes from choosing it.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

const RANGE: Range<u16> = 12_000..30_000;

/// A loopback port that stays reserved until this value is dropped.
#[derive(Debug)]
pub struct Port {
    /// The loopback address and port.
    pub address: SocketAddr,
    /// Dropping the file releases the lock.
    _lock: File,
}

/// Reserves a free port.
///
/// # Panics
/// If no port is free or a lock file cannot be created.
#[must_use]
pub fn reserve() -> Port {
    let dir = std::env::temp_dir().join("scatter-e2e-ports");
    std::fs::create_dir_all(&dir).expect("a directory for lock files");
    let count = RANGE.end - RANGE.start;
    // Each process starts its search at a different port, to reduce collisions.
    let first = (std::process::id().wrapping_mul(2_654_435_761) % u32::from(count)) as u16;
    for step in 0..count {
        let port = RANGE.start + (first + step) % count;
        let lock = OpenOptions::new().write(true).create(true).truncate(false).open(dir.join(port.to_string()));
        let lock = lock.expect("a lock file");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if lock.try_lock().is_ok() && TcpListener::bind(address).is_ok() {
            return Port { address, _lock: lock };
        }
    }
    panic!("no port is free from {} to {}", RANGE.start, RANGE.end);
}
