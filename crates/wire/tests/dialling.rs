//! Tests dialling with slow DNS lookups, changing DNS records and unresponsive addresses.

use scatter_wire::{ConnectError, Dialler, DnsLookup, Resolver};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, watch};

const NAME: &str = "node-1.example:7000";

/// A timeout that a passing test never reaches.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of a fake resolver. Each lookup consumes a permit from `answers` and returns `found`.
#[derive(Debug)]
struct DnsState {
    found: watch::Sender<Vec<SocketAddr>>,
    answers: Semaphore,
    /// The delay of each lookup after it has acquired a permit.
    delay: Duration,
    lookups: AtomicUsize,
}

#[derive(Clone, Debug)]
struct FakeResolver(Arc<DnsState>);

impl Resolver for FakeResolver {
    fn look_up(&self, address: String) -> DnsLookup {
        assert_eq!(address, NAME);
        let dns = Arc::clone(&self.0);
        dns.lookups.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            dns.answers.acquire().await.expect("never closed").forget();
            tokio::time::sleep(dns.delay).await;
            let found = dns.found.borrow().clone();
            if found.is_empty() { Err(io::Error::other("no such name")) } else { Ok(found) }
        })
    }
}

fn fake_dns(found: &[SocketAddr], answers: usize, delay: Duration) -> (Arc<DnsState>, Dialler) {
    let dns = Arc::new(DnsState {
        found: watch::Sender::new(found.to_vec()),
        answers: Semaphore::new(answers),
        delay,
        lookups: AtomicUsize::new(0),
    });
    (Arc::clone(&dns), Dialler::new(Arc::new(FakeResolver(dns))))
}

/// Starts a server that sends one byte on every connection.
async fn byte_server(byte: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.write_all(&[byte]).await);
        }
    });
    address
}

async fn read_byte(mut stream: scatter_tls::Stream) -> Result<u8, ConnectError> {
    let byte = stream.read_u8().await;
    byte.map_err(|error| ConnectError::Io { address: NAME.to_owned(), error })
}

async fn dial_and_read(dialler: &Dialler, limit: Duration) -> Result<u8, ConnectError> {
    dialler.connect(NAME, limit, read_byte).await
}

/// Returns an address that drops all SYN packets, because its accept queue is full.
async fn black_hole() -> (SocketAddr, TcpListener, Vec<tokio::task::JoinHandle<()>>) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let listener = socket.listen(1).expect("listening");
    let address = listener.local_addr().expect("bound");
    let mut waiting = Vec::new();
    loop {
        let attempt = tokio::spawn(async move {
            let stream = TcpStream::connect(address).await;
            std::future::pending::<()>().await;
            drop(stream);
        });
        waiting.push(attempt);
        if tokio::time::timeout(Duration::from_millis(100), TcpStream::connect(address)).await.is_err() {
            return (address, listener, waiting);
        }
    }
}

#[tokio::test]
async fn connect_timeout_excludes_dns_lookup() {
    let limit = Duration::from_millis(50);
    let (_, dialler) = fake_dns(&[byte_server(b'a').await], Semaphore::MAX_PERMITS, limit * 5);
    // Retry, because a slow host may exceed the short timeout for reasons unrelated to the DNS lookup.
    while dial_and_read(&dialler, limit).await.is_err() {}
}

#[tokio::test]
async fn lookup_survives_cancellation_and_is_shared() {
    let (dns, dialler) = fake_dns(&[byte_server(b'a').await], 0, Duration::ZERO);
    for _ in 0..10 {
        tokio::time::timeout(Duration::from_millis(1), dial_and_read(&dialler, LONG_TIMEOUT))
            .await
            .expect_err("the lookup is still pending");
    }
    let waiting = futures::future::join_all((0..10).map(|_| dial_and_read(&dialler, LONG_TIMEOUT)));
    let (answers, ()) = tokio::join!(waiting, async { dns.answers.add_permits(1) });
    assert!(answers.iter().all(|answer| matches!(answer, Ok(b'a'))), "{answers:?}");
    assert_eq!(dns.lookups.load(Ordering::Relaxed), 1, "all callers share one lookup");
}

#[test]
fn lookup_restarts_after_runtime_shutdown() {
    let runtime =
        || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let (first, second) = (runtime(), runtime());
    second.block_on(async {
        let (dns, dialler) = fake_dns(&[byte_server(b'a').await], 0, Duration::ZERO);
        let lookups = first.spawn({
            let dialler = dialler.clone();
            async move {
                tokio::time::timeout(Duration::from_millis(1), dial_and_read(&dialler, LONG_TIMEOUT)).await.is_err()
            }
        });
        assert!(lookups.await.expect("no panic"), "the lookup is still pending");
        let mut waiting = Box::pin(dial_and_read(&dialler, LONG_TIMEOUT));
        assert!(futures::poll!(&mut waiting).is_pending());
        first.shutdown_background();
        let answered = tokio::spawn(async move {
            while dns.lookups.load(Ordering::Relaxed) < 2 {
                tokio::task::yield_now().await;
            }
            dns.answers.add_permits(Semaphore::MAX_PERMITS / 2);
        });
        assert_eq!(waiting.await.expect("the lookup was restarted"), b'a');
        answered.await.expect("no panic");
    });
}

#[tokio::test]
async fn failed_lookup_uses_cached_addresses() {
    let (dns, dialler) = fake_dns(&[byte_server(b'a').await], 1, Duration::ZERO);
    assert_eq!(dial_and_read(&dialler, LONG_TIMEOUT).await.expect("found"), b'a');
    // First the name servers stop responding. Then they report that the name does not exist.
    assert_eq!(dial_and_read(&dialler, LONG_TIMEOUT).await.expect("known"), b'a');
    dns.found.send_replace(Vec::new());
    dns.answers.add_permits(Semaphore::MAX_PERMITS / 2);
    assert_eq!(dial_and_read(&dialler, LONG_TIMEOUT).await.expect("known"), b'a');
    assert_eq!(dial_and_read(&dialler, LONG_TIMEOUT).await.expect("known"), b'a');
}

#[tokio::test]
async fn follows_changed_dns_record() {
    let (dns, dialler) = fake_dns(&[byte_server(b'a').await], Semaphore::MAX_PERMITS, Duration::ZERO);
    assert_eq!(dial_and_read(&dialler, LONG_TIMEOUT).await.expect("found"), b'a');
    dns.found.send_replace(vec![byte_server(b'b').await]);
    // Retry until the new address is used. If a lookup is slow, the dialler uses the cached old address, which still
    // accepts connections.
    while dial_and_read(&dialler, LONG_TIMEOUT).await.expect("a server replies") != b'b' {}
}

#[tokio::test]
async fn black_hole_does_not_block_next_address() {
    let (silent, _listener, _waiting) = black_hole().await;
    let (_, dialler) = fake_dns(&[silent, byte_server(b'b').await], Semaphore::MAX_PERMITS, Duration::ZERO);
    assert_eq!(dial_and_read(&dialler, LONG_TIMEOUT).await.expect("the second address replies"), b'b');
}

#[tokio::test]
async fn timeout_names_its_step_and_backs_off_only_after_the_tcp_connection() {
    let ((black_hole, _listener, _waiting), limit) = (black_hole().await, Duration::from_millis(200));
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    for (address, step, timeouts) in [
        (black_hole, "the TCP connection", [200, 200]),
        (silent.local_addr().expect("bound"), "the Scatter handshake", [200, 400]),
    ] {
        let (_, dialler) = fake_dns(&[address], Semaphore::MAX_PERMITS, Duration::ZERO);
        for ms in timeouts {
            let error = dial_and_read(&dialler, limit).await.expect_err("no answer").to_string();
            let (start, end) = error.split_once(" after ").expect("a timeout");
            assert_eq!(start, format!("cannot connect to {NAME}: {step} timed out"));
            // A pause of the host can only lengthen the handshake's timeout.
            let reported: u64 = end.trim_end_matches(" ms").parse().expect("a number");
            assert!(reported == ms || address != black_hole && reported > ms, "{error}");
        }
    }
}

#[tokio::test]
async fn unresponsive_address_is_retried_last() {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let addresses = [silent.local_addr().expect("bound"), byte_server(b'b').await];
    let (_, dialler) = fake_dns(&addresses, Semaphore::MAX_PERMITS, Duration::ZERO);
    // The test cancels each dial attempt after 50 ms, long before the connect timeout.
    let dial_briefly = || tokio::time::timeout(Duration::from_millis(50), dial_and_read(&dialler, LONG_TIMEOUT));
    dial_briefly().await.expect_err("the first address does not reply");
    while dial_briefly().await.is_err() {}
    assert_eq!(dial_and_read(&dialler, LONG_TIMEOUT).await.expect("the working address is tried first"), b'b');
}

#[tokio::test]
async fn errors_report_their_cause() {
    let (dns, dialler) = fake_dns(&[], Semaphore::MAX_PERMITS, Duration::ZERO);
    let error = dial_and_read(&dialler, LONG_TIMEOUT).await.expect_err("the name does not resolve").to_string();
    assert!(error.contains(NAME) && error.contains("no such name"), "{error}");
    let closed_port = TcpListener::bind("127.0.0.1:0").await.expect("a free port").local_addr().expect("bound");
    dns.found.send_replace(vec![closed_port]);
    let error = dial_and_read(&dialler, LONG_TIMEOUT).await.expect_err("the port is closed");
    assert!(
        matches!(&error, ConnectError::Io { error, .. } if error.kind() == io::ErrorKind::ConnectionRefused),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn lookup_times_out() {
    let (_, dialler) = fake_dns(&[], 0, Duration::ZERO);
    let error =
        dial_and_read(&dialler, Duration::from_millis(500)).await.expect_err("the name does not resolve").to_string();
    assert!(error.contains("was not resolved within 30 s"), "{error}");
}

#[tokio::test]
async fn connects_if_either_hint_or_name_is_valid() {
    let (silent, _listener, _waiting) = black_hole().await;
    let right = byte_server(b'a').await;
    for (found, hint) in [(vec![silent], right), (vec![], right), (vec![right], silent)] {
        let (_, dialler) = fake_dns(&found, Semaphore::MAX_PERMITS, Duration::ZERO);
        let connected = tokio::time::timeout(
            LONG_TIMEOUT,
            dialler.connect_with_hint(NAME, Some(hint), LONG_TIMEOUT * 2, read_byte),
        );
        assert_eq!(connected.await.expect("no timeout").expect("connected"), b'a');
    }
}
