//! Tests dialling with slow DNS lookups, changing DNS records and unresponsive addresses.

use scatter_wire::{ConnectError, Dialler, LookUp, Resolver};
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
const PATIENT: Duration = Duration::from_secs(60);

/// The state of a fake resolver. Each lookup consumes a permit from `answers` and returns `found`.
#[derive(Debug)]
struct Names {
    found: watch::Sender<Vec<SocketAddr>>,
    answers: Semaphore,
    /// The delay of each lookup after it has acquired a permit.
    slowness: Duration,
    asked: AtomicUsize,
}

#[derive(Clone, Debug)]
struct Handle(Arc<Names>);

impl Resolver for Handle {
    fn look_up(&self, address: String) -> LookUp {
        assert_eq!(address, NAME);
        let names = Arc::clone(&self.0);
        names.asked.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            names.answers.acquire().await.expect("never closed").forget();
            tokio::time::sleep(names.slowness).await;
            let found = names.found.borrow().clone();
            if found.is_empty() { Err(io::Error::other("no such name")) } else { Ok(found) }
        })
    }
}

fn names(found: &[SocketAddr], answers: usize, slowness: Duration) -> (Arc<Names>, Dialler) {
    let names = Arc::new(Names {
        found: watch::Sender::new(found.to_vec()),
        answers: Semaphore::new(answers),
        slowness,
        asked: AtomicUsize::new(0),
    });
    (Arc::clone(&names), Dialler::new(Arc::new(Handle(names))))
}

/// Starts a server that sends one byte on every connection.
async fn speaker(word: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.write_all(&[word]).await);
        }
    });
    address
}

async fn listen(mut stream: scatter_tls::Stream) -> Result<u8, ConnectError> {
    let said = stream.read_u8().await;
    said.map_err(|error| ConnectError::Io { address: NAME.to_owned(), error })
}

async fn heard(dialler: &Dialler, limit: Duration) -> Result<u8, ConnectError> {
    dialler.connect(NAME, limit, listen).await
}

/// Returns an address that drops all SYN packets, because its accept queue is full.
async fn swallower() -> (SocketAddr, TcpListener, Vec<tokio::task::JoinHandle<()>>) {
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
async fn the_limit_on_connecting_does_not_cover_the_look_up() {
    let limit = Duration::from_millis(50);
    let (_, dialler) = names(&[speaker(b'a').await], Semaphore::MAX_PERMITS, limit * 5);
    // Retry, because a slow host may exceed the short timeout for other reasons.
    while heard(&dialler, limit).await.is_err() {}
}

#[tokio::test]
async fn a_look_up_goes_on_for_whoever_comes_later() {
    let (names, dialler) = names(&[speaker(b'a').await], 0, Duration::ZERO);
    for _ in 0..10 {
        tokio::time::timeout(Duration::from_millis(1), heard(&dialler, PATIENT))
            .await
            .expect_err("the lookup is still pending");
    }
    let waiting = futures::future::join_all((0..10).map(|_| heard(&dialler, PATIENT)));
    let (answers, ()) = tokio::join!(waiting, async { names.answers.add_permits(1) });
    assert!(answers.iter().all(|answer| matches!(answer, Ok(b'a'))), "{answers:?}");
    assert_eq!(names.asked.load(Ordering::Relaxed), 1, "all callers share one lookup");
}

#[test]
fn a_look_up_outlives_the_runtime_of_who_asked_first() {
    let runtime =
        || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let (first, second) = (runtime(), runtime());
    second.block_on(async {
        let (names, dialler) = names(&[speaker(b'a').await], 0, Duration::ZERO);
        let asked = first.spawn({
            let dialler = dialler.clone();
            async move { tokio::time::timeout(Duration::from_millis(1), heard(&dialler, PATIENT)).await.is_err() }
        });
        assert!(asked.await.expect("no panic"), "the lookup is still pending");
        let mut waiting = Box::pin(heard(&dialler, PATIENT));
        assert!(futures::poll!(&mut waiting).is_pending());
        first.shutdown_background();
        let answered = tokio::spawn(async move {
            while names.asked.load(Ordering::Relaxed) < 2 {
                tokio::task::yield_now().await;
            }
            names.answers.add_permits(Semaphore::MAX_PERMITS / 2);
        });
        assert_eq!(waiting.await.expect("the lookup was restarted"), b'a');
        answered.await.expect("no panic");
    });
}

#[tokio::test]
async fn without_an_answer_what_was_found_last_is_tried() {
    let (names, dialler) = names(&[speaker(b'a').await], 1, Duration::ZERO);
    assert_eq!(heard(&dialler, PATIENT).await.expect("found"), b'a');
    // First the name servers stop responding. Then they report that the name does not exist.
    assert_eq!(heard(&dialler, PATIENT).await.expect("known"), b'a');
    names.found.send_replace(Vec::new());
    names.answers.add_permits(Semaphore::MAX_PERMITS / 2);
    assert_eq!(heard(&dialler, PATIENT).await.expect("known"), b'a');
    assert_eq!(heard(&dialler, PATIENT).await.expect("known"), b'a');
}

#[tokio::test]
async fn a_name_that_moved_is_found_again() {
    let (names, dialler) = names(&[speaker(b'a').await], Semaphore::MAX_PERMITS, Duration::ZERO);
    assert_eq!(heard(&dialler, PATIENT).await.expect("found"), b'a');
    names.found.send_replace(vec![speaker(b'b').await]);
    // The old address still accepts connections. Retry, because a slow lookup only affects the next attempt.
    while heard(&dialler, PATIENT).await.expect("a server replies") != b'b' {}
}

#[tokio::test]
async fn an_address_that_swallows_packets_does_not_hide_the_next() {
    let (silent, _listener, _waiting) = swallower().await;
    let (_, dialler) = names(&[silent, speaker(b'b').await], Semaphore::MAX_PERMITS, Duration::ZERO);
    assert_eq!(heard(&dialler, PATIENT).await.expect("the second address replies"), b'b');
}

#[tokio::test]
async fn who_connects_and_says_nothing_is_the_last_to_be_tried_again() {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let addresses = [silent.local_addr().expect("bound"), speaker(b'b').await];
    let (_, dialler) = names(&addresses, Semaphore::MAX_PERMITS, Duration::ZERO);
    // The caller cancels the attempt before the connect timeout.
    let impatient = || tokio::time::timeout(Duration::from_millis(50), heard(&dialler, PATIENT));
    impatient().await.expect_err("the first address does not reply");
    while impatient().await.is_err() {}
    assert_eq!(heard(&dialler, PATIENT).await.expect("the working address is tried first"), b'b');
}

#[tokio::test]
async fn what_is_wrong_is_told() {
    let (names, dialler) = names(&[], Semaphore::MAX_PERMITS, Duration::ZERO);
    let error = heard(&dialler, PATIENT).await.expect_err("the name does not resolve").to_string();
    assert!(error.contains(NAME) && error.contains("no such name"), "{error}");
    let nobody = TcpListener::bind("127.0.0.1:0").await.expect("a free port").local_addr().expect("bound");
    names.found.send_replace(vec![nobody]);
    let error = heard(&dialler, PATIENT).await.expect_err("the port is closed");
    assert!(
        matches!(&error, ConnectError::Io { error, .. } if error.kind() == io::ErrorKind::ConnectionRefused),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_never_found_is_given_up() {
    let (_, dialler) = names(&[], 0, Duration::ZERO);
    let error = heard(&dialler, Duration::from_millis(500)).await.expect_err("the name does not resolve").to_string();
    assert!(error.contains("was not resolved within 30 s"), "{error}");
}

#[tokio::test]
async fn a_hint_replaces_a_stale_name_and_a_stale_hint_does_not_hide_the_name() {
    let (silent, _listener, _waiting) = swallower().await;
    let right = speaker(b'a').await;
    for (found, hint) in [(vec![silent], right), (vec![], right), (vec![right], silent)] {
        let (_, dialler) = names(&found, Semaphore::MAX_PERMITS, Duration::ZERO);
        let connected = tokio::time::timeout(PATIENT, dialler.connect_with_hint(NAME, Some(hint), PATIENT * 2, listen));
        assert_eq!(connected.await.expect("no timeout").expect("connected"), b'a');
    }
}
