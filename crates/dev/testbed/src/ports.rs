//! Port reservations that last across server restarts.
//!
//! The ports are below the ephemeral range, so an outgoing connection cannot take a port while its server is down. A
//! lock file for each port keeps other test processes from choosing it.

use std::fs::{self, File, Permissions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicU32, Ordering};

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
pub fn reserve() -> io::Result<Port> {
    search(take)
}

/// Reserves all of `defaults`, shifted by a common offset, for `scatterctl dev --ports`. Returns the offset too.
pub fn reserve_shifted(defaults: &[u16]) -> io::Result<(u16, Vec<Port>)> {
    let lowest = defaults.iter().min().ok_or(io::ErrorKind::InvalidInput)?;
    search(|first| {
        let offset = first - lowest;
        Ok((offset, defaults.iter().map(|port| take(port + offset)).collect::<io::Result<_>>()?))
    })
}

/// Tries ports until `attempt` succeeds. Each search continues after the previous one, because the peers of a removed
/// server may still connect to its port.
fn search<T>(attempt: impl Fn(u16) -> io::Result<T>) -> io::Result<T> {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Each process starts at a different port, to reduce collisions.
    let first = std::process::id().wrapping_mul(2_654_435_761);
    let next = || {
        let index = first.wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed)) % RANGE.len() as u32;
        attempt(RANGE.start + index as u16)
    };
    let found = RANGE.into_iter().find_map(|_| next().ok());
    found.map_or_else(next, Ok).map_err(|error| io::Error::other(format!("reserving a port in {RANGE:?}: {error}")))
}

fn take(port: u16) -> io::Result<Port> {
    let dir = std::env::temp_dir().join("scatter-e2e-ports");
    // All users share the lock files, because some tests and benchmarks run as root.
    if fs::create_dir(&dir).is_ok() {
        fs::set_permissions(&dir, Permissions::from_mode(0o1777))?;
    }
    let path = dir.join(port.to_string());
    let lock = File::open(&path).or_else(|_| File::create_new(&path))?;
    lock.try_lock()?;
    let probe = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    let address = probe.local_addr()?;
    // A child that another thread has just forked holds a copy of the socket, which would keep listening.
    // SAFETY: the descriptor is open, and the call takes no pointer.
    unsafe { libc::shutdown(probe.as_raw_fd(), libc::SHUT_RDWR) };
    Ok(Port { address, _lock: lock })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_ports_cannot_be_taken() {
        let (single, (offset, _shifted)) = (reserve().unwrap(), reserve_shifted(&[8080, 7001]).unwrap());
        for port in [single.address.port(), 7001 + offset, 8080 + offset] {
            assert!(take(port).is_err(), "{port}");
        }
    }
}
