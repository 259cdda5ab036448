//! Measures the effects of three kinds of load: many idle connections, a user who floods the gateway, and a flood of
//! TLS handshakes.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::files::{Files, LIMITED_RATE};
use super::{gateway, median, plan};
use crate::cluster::Cluster;
use crate::error::BoxError;
use crate::gap::{self, LeaderFault};
use crate::load::{self, Length};
use crate::socket::Credentials;
use crate::{interrupt, probe, process};

const IDLE: usize = 10_000;
const FLOOD_CONNECTIONS: usize = 200;
const GAPS: usize = 3;

/// Connections opened per batch. The pause after each batch lets idle connections release their buffers, as in a
/// long-running server.
const BATCH: usize = 1000;
const PAUSE: Duration = Duration::from_millis(2500);

/// Opens many connections, sends one request on each and leaves them idle. Returns the gateway's CPU time per
/// connection in microseconds, and its memory for all the connections in MiB.
pub(super) fn connections(cluster: &Cluster, credentials: &Credentials) -> Result<(f64, f64), BoxError> {
    let gateway = cluster.gateway.as_ref().ok_or("there is no gateway")?;
    let (to, pid) = (gateway.http, gateway.pid());
    rlimit::increase_nofile_limit(u64::MAX)?;
    let (memory, mut used, mut open) = (process::memory(pid)?.resident, Duration::ZERO, Vec::new());
    while open.len() < IDLE {
        let before = process::cpu_time(pid)?;
        for _ in 0..BATCH {
            let socket = TcpStream::connect(to)?;
            socket.set_nodelay(true)?;
            let mut socket = credentials.wrap(socket, to)?;
            socket.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")?;
            socket.read_exact(&mut [0])?;
            open.push(socket);
        }
        used += process::cpu_time(pid)? - before;
        interrupt::sleep(PAUSE)?;
    }
    let more = process::memory(pid)?.resident.saturating_sub(memory);
    Ok((used.as_secs_f64() * 1e6 / IDLE as f64, more as f64 / f64::from(1 << 20)))
}

/// Measures the writes of a user with 4 connections, with and without a competing user who has 256 connections.
pub(super) fn competing_user(
    cluster: &Cluster,
    files: &Files,
    rounds: usize,
    duration: Duration,
) -> Result<String, BoxError> {
    let limited = format!("limited to {LIMITED_RATE} requests/s");
    let others = [("none", None), ("unlimited", Some(&files.greedy[0])), (&limited, Some(&files.greedy[1]))];
    let run = |token: &String, connections| {
        let (credentials, length) =
            (Credentials { tls: None, token: Some(token.clone()) }, Length::Timed { warm_up: duration / 2, duration });
        load::start(plan(gateway(cluster), &credentials, connections, 100, length))
    };
    let mut results = [const { (Vec::new(), Vec::new(), 0) }; 3];
    for _ in 0..rounds.min(3) {
        for ((_, other), (rates, latencies, failed)) in others.iter().zip(&mut results) {
            let other = other.map(|token| run(token, 256)).transpose()?;
            let own = run(&files.token, 4)?.finish()?.summary(duration);
            other.map(load::LoadHandle::finish).transpose()?;
            *failed += own.failures();
            let put = own.put.ok_or("no write succeeded")?;
            rates.push(put.operations_per_second);
            latencies.push(put.p99_us / 1000.0);
        }
    }
    let mut text =
        "\n### Competing users\n\n| competing user | PUT/s | p99, ms | failed |\n| --- | ---: | ---: | ---: |\n"
            .to_owned();
    for ((name, _), (rates, latencies, failed)) in others.iter().zip(results) {
        text += &format!("| {name} | {:.0} | {:.1} | {failed} |\n", median(rates), median(latencies));
    }
    Ok(text)
}

/// Measures the failover time with and without a flood of TLS handshakes at the peer ports.
pub(super) fn handshake_flood(cluster: &mut Cluster, files: &Files) -> Result<String, BoxError> {
    let peer_port = |node: SocketAddr| -> Result<SocketAddr, BoxError> {
        let status = probe::status(node)?;
        Ok(status["node"]["peer"].as_str().ok_or("the node's status has no peer address")?.parse()?)
    };
    let ports = cluster.endpoints().into_iter().map(peer_port).collect::<Result<Vec<_>, _>>()?;
    let mut hello = Vec::new();
    rustls::ClientConnection::new(files.tls.clone(), ports[0].ip().into())?.write_tls(&mut hello)?;
    let mut gaps = [Vec::new(), Vec::new()];
    for _ in 0..GAPS {
        for (count, gaps) in [0, FLOOD_CONNECTIONS].into_iter().zip(&mut gaps) {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            for port in ports.iter().cycle().take(count) {
                runtime.spawn(repeat_handshake(*port, hello.clone()));
            }
            gaps.extend(
                gap::trials(cluster, LeaderFault::Kill, 1)?.iter().map(|trial| format!("{:.2}", trial.seconds)),
            );
        }
    }
    let [without, with] = gaps.map(|gaps| gaps.join(", "));
    Ok(format!(
        "\nFailover times in seconds: {without}.\n\
             With {FLOOD_CONNECTIONS} connections flooding the peer ports with TLS handshakes: {with}.\n"
    ))
}

/// Repeatedly sends a TLS ClientHello, waits for the node's reply and disconnects.
async fn repeat_handshake(port: SocketAddr, hello: Vec<u8>) {
    loop {
        let handshake = async {
            let mut socket = tokio::net::TcpStream::connect(port).await?;
            socket.write_all(&hello).await?;
            socket.read_u8().await
        };
        if handshake.await.is_err() {
            tokio::time::sleep(load::PAUSE_AFTER_FAILURE).await;
        }
    }
}
