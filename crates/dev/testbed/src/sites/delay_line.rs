//! A thread that copies packets between the sites' TUN devices, as their links allow.

use super::link::{Direction, Link};
use super::{COUNT, Site, Traffic};
use crate::namespace::{check, ip};
use std::array::from_fn;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const DEVICE: &str = "wan";
const MTU: usize = 1_500;
const DEVICE_QUEUE: usize = 10_000;
/// The position of the destination address in an IPv4 header.
const DESTINATION: std::ops::Range<usize> = 16..20;
/// The number of packets that are read from one device before those that have arrived are delivered.
const MAX_BATCH: usize = 64;
/// The longest sleep of the thread, which ends when it finds the line dropped.
const MAX_SLEEP: Duration = Duration::from_millis(100);
/// The thread's scheduling priority. A real network does not slow down when its hosts are busy.
const NICENESS: libc::c_int = -15;

#[derive(Debug)]
pub(super) struct DelayLine {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The bytes that the links have accepted, by source and destination.
    bytes: [[AtomicU64; COUNT]; COUNT],
    has_losses: AtomicBool,
}

struct Port {
    device: File,
    address: [u8; 4],
}

impl DelayLine {
    /// Connects the sites. `link` maps the indices of a packet's source and destination to its link.
    pub(super) fn start(sites: &[Site], link: impl Fn(usize, usize) -> Link) -> io::Result<Self> {
        let ports = sites.iter().map(|site| site.run(|| open(site))?).collect::<io::Result<Vec<_>>>()?;
        let directions = from_fn(|from| from_fn(|to| Direction::new(link(from, to), Instant::now())));
        let shared = Arc::default();
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new().name("delay-line".into()).spawn(move || forward(&ports, directions, &weak))?;
        Ok(Self { shared })
    }

    /// Starts the random losses, which are off at first so that the round trips can be checked.
    pub(super) fn start_losses(&self) {
        self.shared.has_losses.store(true, Ordering::Relaxed);
    }

    pub(super) fn traffic(&self) -> Traffic {
        Traffic(from_fn(|from| from_fn(|to| self.shared.bytes[from][to].load(Ordering::Relaxed))))
    }
}

fn open(site: &Site) -> io::Result<Port> {
    let device = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name.iter_mut().zip(DEVICE.bytes()).for_each(|(slot, byte)| *slot = byte as libc::c_char);
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: TUNSETIFF reads and writes one `ifreq`.
    check(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    ip(&format!("address add {}/24 dev {DEVICE}", site.address))?;
    ip(&format!("link set {DEVICE} mtu {MTU} txqueuelen {DEVICE_QUEUE} up"))?;
    Ok(Port { device, address: site.address.octets() })
}

fn forward(ports: &[Port], mut directions: [[Direction; COUNT]; COUNT], shared: &Weak<Shared>) {
    // SAFETY: the call takes no pointer. On Linux, it affects only this thread.
    unsafe { libc::nice(NICENESS) };
    let interest = |port: &Port| libc::pollfd { fd: port.device.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let mut polls: Vec<_> = ports.iter().map(interest).collect();
    let mut buffer = [0; MTU];
    while let Some(shared) = shared.upgrade() {
        let next = directions.as_flattened().iter().filter_map(Direction::next_arrival).min();
        let next = next.map(|arrival| arrival.saturating_duration_since(Instant::now()));
        let sleep = libc::timespec { tv_sec: 0, tv_nsec: next.unwrap_or(MAX_SLEEP).min(MAX_SLEEP).as_nanos() as _ };
        // SAFETY: the pointers and the length describe live values. After an interruption, the loop polls again.
        unsafe { libc::ppoll(polls.as_mut_ptr(), polls.len() as _, &raw const sleep, std::ptr::null()) };
        for from in (0..ports.len()).filter(|from| polls[*from].revents != 0) {
            for _ in 0..MAX_BATCH {
                let Ok(length) = (&ports[from].device).read(&mut buffer) else { break };
                let packet = &buffer[..length];
                let to = ports.iter().position(|port| packet.get(DESTINATION) == Some(&port.address));
                let Some(to) = to else { continue };
                let is_lost = shared.has_losses.load(Ordering::Relaxed) && directions[from][to].draw_loss();
                if !is_lost && directions[from][to].send(packet, Instant::now()) {
                    shared.bytes[from][to].fetch_add(length as u64, Ordering::Relaxed);
                }
            }
        }
        let now = Instant::now();
        for (index, direction) in directions.as_flattened_mut().iter_mut().enumerate() {
            while let Some(packet) = direction.receive(now) {
                // A failed write is a lost packet.
                let _ = (&ports[index % COUNT].device).write(&packet);
            }
        }
    }
}
