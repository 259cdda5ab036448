//! Checks the memory cost of 10,000 idle connections. The test has its own binary because it measures process memory.

use scatter_service::http::{CommonHandler, HttpSettings, ServerMetrics, bind, serve};
use scatter_service::{Program, Shutdown, metrics};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The allocator that the shipped programs use.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PROGRAM: Program = Program { name: "scatter-test", about: "A test.", version: "9.8.7", flags: &[] };

const CONNECTIONS: u64 = 10_000;

/// File descriptors reserved for uses other than connections.
const RESERVED_FILES: u64 = 200;

/// A generous timeout, so that slow hosts do not fail the test.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum memory that a connection may use before its first request. The memory use after requests is printed but
/// not asserted, because the allocator decides when to return freed pages to the OS.
const MAX_BYTES_PER_CONNECTION: u64 = 4096;

/// Returns the resident memory of this process. The client sockets use only kernel memory, so they do not count.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/statm").expect("statm");
    status.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("a number") * 4096
}

fn start() -> SocketAddr {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let settings =
                HttpSettings { listen: "127.0.0.1:0".parse().expect("an address"), ..HttpSettings::default() };
            let registry = metrics::registry();
            let server_metrics = ServerMetrics::register(&registry).expect("metrics");
            let common = CommonHandler::new(&PROGRAM, registry, Arc::new(|| Ok(())), "{}", Shutdown::new());
            let listener = bind(&settings.listen, "http.listen").await.expect("bound");
            sender.send(listener.local_address()).expect("the receiver is alive");
            serve(listener, &settings, server_metrics, Arc::new(common), Shutdown::new()).await;
        });
    });
    receiver.recv().expect("an address")
}

fn send_raw(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("connected");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set");
    write!(stream, "GET {path} HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n").expect("sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("a reply");
    text
}

#[test]
fn ten_thousand_idle_connections_are_cheap() {
    let limit = rlimit::increase_nofile_limit(u64::MAX).expect("a limit");
    let count = CONNECTIONS.min(limit.saturating_sub(RESERVED_FILES) / 2);
    if count < CONNECTIONS {
        println!("only {count} connections: the limit on open files is {limit} and both ends are in this process");
    }
    let address = start();
    send_raw(address, "/metrics");
    let before = resident_bytes();
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(TcpStream::connect(address).expect("connected"));
    }
    let open = format!("scatter_http_connections {}\n", count + 1);
    let started = Instant::now();
    while !send_raw(address, "/metrics").contains(&open) {
        assert!(started.elapsed() < TIMEOUT, "not all connections are accepted");
    }
    let silent = resident_bytes().saturating_sub(before) / count;
    println!("{silent} bytes per connection before its first request");
    assert!(silent < MAX_BYTES_PER_CONNECTION, "{silent} bytes per connection before its first request");
    assert!(send_raw(address, "/livez").ends_with("ok\n"), "a new client is served");

    for client in &mut clients {
        client.write_all(b"GET /livez HTTP/1.1\r\nhost: t\r\n\r\n").expect("sent");
    }
    let mut reply = [0; 512];
    for client in &mut clients {
        client.set_read_timeout(Some(TIMEOUT)).expect("set");
        assert!(client.read(&mut reply).expect("a reply") > 0);
    }
    let active = resident_bytes().saturating_sub(before) / count;
    println!("{active} bytes per connection after one request");
    let parked = format!("scatter_http_connections_parked {count}\n");
    let started = Instant::now();
    while !send_raw(address, "/metrics").contains(&parked) {
        assert!(started.elapsed() < TIMEOUT, "not all connections were parked");
        std::thread::sleep(Duration::from_millis(50));
    }
    println!("{} bytes per parked connection", resident_bytes().saturating_sub(before) / count);
    // A parked connection still serves requests.
    clients[0].write_all(b"GET /livez HTTP/1.1\r\nhost: t\r\n\r\n").expect("sent");
    assert!(clients[0].read(&mut reply).expect("a reply") > 0);
}
