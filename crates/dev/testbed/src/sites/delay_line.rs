//! A thread that copies packets between the sites' TUN devices after a delay.

use super::Site;
use crate::namespace::{check, ip};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const DEVICE: &str = "wan";
const MTU: usize = 1_500;
const DEVICE_QUEUE: usize = 10_000;
/// The position of the destination address in an IPv4 header.
const DESTINATION: std::ops::Range<usize> = 16..20;
/// The number of packets in transit at which further packets are dropped.
const MAX_PACKETS: usize = 100_000;
/// The longest sleep of the thread, which ends when it finds the line dropped.
const MAX_SLEEP: Duration = Duration::from_millis(100);
/// The thread's scheduling priority. A real network does not slow down when its hosts are busy.
const NICENESS: libc::c_int = -15;

#[derive(Debug)]
pub(super) struct DelayLine {
    bytes: Arc<AtomicU64>,
}

struct Port {
    device: File,
    address: [u8; 4],
}

impl DelayLine {
    /// Connects the sites. `delay` maps the indices of a packet's source and destination to its time in transit.
    pub(super) fn start(sites: &[Site], delay: impl Fn(usize, usize) -> Duration + Send + 'static) -> io::Result<Self> {
        let ports = sites.iter().map(|site| site.run(|| open(site))?).collect::<io::Result<Vec<_>>>()?;
        let bytes = Arc::default();
        let counter = Arc::downgrade(&bytes);
        std::thread::Builder::new().name("delay-line".into()).spawn(move || forward(&ports, delay, &counter))?;
        Ok(Self { bytes })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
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

fn forward(ports: &[Port], delay: impl Fn(usize, usize) -> Duration, bytes: &Weak<AtomicU64>) {
    // SAFETY: the call takes no pointer. On Linux, it affects only this thread.
    unsafe { libc::nice(NICENESS) };
    let interest = |port: &Port| libc::pollfd { fd: port.device.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let mut polls: Vec<_> = ports.iter().map(interest).collect();
    // The key is the time of arrival, and the byte count as a sequence number.
    let mut in_transit = BTreeMap::<(Instant, u64), (usize, Vec<u8>)>::new();
    let mut buffer = [0; MTU];
    while let Some(bytes) = bytes.upgrade() {
        let next = in_transit.keys().next().map(|(arrival, _)| arrival.saturating_duration_since(Instant::now()));
        let sleep = libc::timespec { tv_sec: 0, tv_nsec: next.unwrap_or(MAX_SLEEP).min(MAX_SLEEP).as_nanos() as _ };
        // SAFETY: the pointers and the length describe live values. After an interruption, the loop polls again.
        unsafe { libc::ppoll(polls.as_mut_ptr(), polls.len() as _, &raw const sleep, std::ptr::null()) };
        for from in (0..ports.len()).filter(|from| polls[*from].revents != 0) {
            let Ok(length) = (&ports[from].device).read(&mut buffer) else { continue };
            let packet = &buffer[..length];
            let to = ports.iter().position(|port| packet.get(DESTINATION) == Some(&port.address));
            if let Some(to) = to.filter(|_| in_transit.len() < MAX_PACKETS) {
                let sequence = bytes.fetch_add(length as u64, Ordering::Relaxed);
                in_transit.insert((Instant::now() + delay(from, to), sequence), (to, packet.to_vec()));
            }
        }
        while let Some(entry) = in_transit.first_entry().filter(|entry| entry.key().0 <= Instant::now()) {
            let (to, packet) = entry.remove();
            // A failed write is a lost packet.
            let _ = (&ports[to].device).write(&packet);
        }
    }
}
