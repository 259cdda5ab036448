//! A proxy with a delay and a rate. Like a sidecar, it accepts TCP connections at once.

use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// Each direction of each connection carries this many bytes per millisecond.
const RATE: usize = 1000;

/// Returns an address that leads to `target` with this round trip, at 8 Mbit/s.
pub(super) async fn slow_link(target: String, round_trip_ms: u64) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (address, delay) = (listener.local_addr().expect("bound"), Duration::from_millis(round_trip_ms / 2));
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(&target).await else { return };
            let [(near_in, near_out), (far_in, far_out)] = [near, far].map(|stream| {
                stream.set_nodelay(true).expect("a socket");
                stream.into_split()
            });
            tokio::spawn(carry(near_in, far_out, delay));
            tokio::spawn(carry(far_in, near_out, delay));
        }
    });
    address.to_string()
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut packets) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let (mut packet, mut free_at) = ([0; RATE], Instant::now());
        while let Ok(length @ 1..) = from.read(&mut packet).await {
            free_at = free_at.max(Instant::now()) + Duration::from_millis(1) * length as u32 / RATE as u32;
            drop(sender.send((free_at + delay, packet[..length].to_vec())));
        }
    });
    while let Some((due, packet)) = packets.recv().await {
        sleep_until(due).await;
        if to.write_all(&packet).await.is_err() {
            return;
        }
    }
}
