//! Tests client connections against a minimal fake node, over real sockets.

use bytes::Bytes;
use futures::future::join_all;
use scatter_protocol::types::{NodeId, RequestId};
use scatter_wire::frame::{Frame, Versions, decode_batch};
use scatter_wire::handshake::{self, HandshakeError, IncomingHandshake};
use scatter_wire::{
    CallError, ClientBody, ClientReply, ClientRequest, ConnectError, Connection, ConnectionMetrics, ConnectionOptions,
    FrameBatch, FrameBuffer, FrameError, Hello, HelloReply, Identity, Pool, Refused, RefusedReason, ReplyBody,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

fn identity() -> Identity {
    Identity {
        cluster_name: "test".into(),
        cluster: None,
        node: NodeId(7),
        boot: 1,
        nonce: 2,
        earlier: Vec::new(),
        peer_address: "peer".into(),
        http_address: "http".into(),
        zone: "a".into(),
    }
}

fn options() -> ConnectionOptions {
    ConnectionOptions {
        cluster_name: "test".into(),
        connect_timeout: Duration::from_secs(20),
        stall_timeout: Duration::from_secs(60),
        ..ConnectionOptions::default()
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    (listener, address)
}

/// The node's side of one client connection.
struct FakeNode {
    stream: TcpStream,
    buffer: FrameBuffer,
}

impl FakeNode {
    async fn accept(listener: &TcpListener) -> Self {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let IncomingHandshake { hello, mut buffer, .. } = handshake::accept(&mut stream).await.expect("a hello");
        assert!(matches!(hello, Hello::Client { cluster_name, .. } if cluster_name == "test"));
        handshake::welcome(&mut stream, identity()).await.expect("written");
        buffer.set_limit(32 << 20);
        Self { stream, buffer }
    }

    /// Reads the next frame of requests. Returns `None` once the client has disconnected.
    async fn requests(&mut self) -> Option<Vec<ClientRequest>> {
        loop {
            if let Some(frame) = self.buffer.next_frame().expect("frames") {
                return Some(decode_batch(frame).expect("requests"));
            }
            if self.stream.read_buf(self.buffer.space()).await.ok()? == 0 {
                return None;
            }
        }
    }

    async fn reply(&mut self, replies: impl IntoIterator<Item = (RequestId, String)>) {
        let mut batch = FrameBatch::new(32 << 20);
        for (id, json) in replies {
            batch.push(&ClientReply { id, body: ReplyBody::Administered { json } }).expect("fits");
        }
        self.stream.write_all(&batch.take()).await.expect("written");
    }
}

fn write(text: impl Into<String>) -> ClientBody {
    ClientBody::Write { command: Bytes::from(text.into()) }
}

fn text(body: &ClientBody) -> String {
    match body {
        ClientBody::Write { command } => String::from_utf8(command.to_vec()).expect("text"),
        ClientBody::Read { .. }
        | ClientBody::Describe
        | ClientBody::Administer { .. }
        | ClientBody::Locate { .. }
        | ClientBody::Scan { .. }
        | ClientBody::Wait { .. }
        | ClientBody::Leave { .. }
        | ClientBody::MemberRead { .. }
        | ClientBody::MemberScan { .. }
        | ClientBody::Txn { .. }
        | ClientBody::Cut { .. }
        | ClientBody::CutPage { .. }
        | ClientBody::RangeCutPage { .. }
        | ClientBody::Watch { .. }
        | ClientBody::Subscribe { .. }
        | ClientBody::WatchHistory { .. }
        | ClientBody::Sessions { .. }
        | ClientBody::CheckSession { .. }
        | ClientBody::LookUpSessions { .. }
        | ClientBody::Usage { .. }
        | ClientBody::Partitions { .. }
        | ClientBody::FindRecord { .. }
        | ClientBody::Traced { .. } => panic!("not a write"),
    }
}

fn ok_reply(json: impl Into<String>) -> Result<ReplyBody, CallError> {
    Ok(ReplyBody::Administered { json: json.into() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_callers_share_a_connection() {
    let (listener, address) = listen().await;
    let server = tokio::spawn(async move {
        let mut fake_node = FakeNode::accept(&listener).await;
        let mut frames = 0;
        while let Some(mut requests) = fake_node.requests().await {
            frames += 1;
            // Reply out of order, so that the client must match replies by ID.
            requests.reverse();
            fake_node.reply(requests.iter().map(|request| (request.id, text(&request.body)))).await;
        }
        frames
    });
    let metrics = Arc::new(ConnectionMetrics::default());
    let connection = Connection::connect(&address, ConnectionOptions { metrics: Arc::clone(&metrics), ..options() })
        .await
        .expect("connected");
    assert_eq!(connection.identity(), &identity());
    let callers = (0..2000).map(|caller| {
        let connection = connection.clone();
        tokio::spawn(async move {
            for round in 0..5 {
                let payload = format!("{caller}/{round}/{}", "x".repeat(caller % 300));
                assert_eq!(connection.request(write(payload.as_str()), 1000, 0).await, ok_reply(payload));
            }
        })
    });
    for caller in join_all(callers).await {
        caller.expect("no panic");
    }
    assert_eq!(connection.in_flight(), 0);
    drop(connection);
    let frames = server.await.expect("no panic");
    assert_eq!(metrics.requests.load(Ordering::Relaxed), 10_000);
    assert_eq!(metrics.replies.load(Ordering::Relaxed), 10_000);
    assert!(frames < 10_000, "nothing was batched");
}

#[tokio::test]
async fn request_larger_than_socket_buffers_arrives() {
    let (listener, address) = listen().await;
    let server = tokio::spawn(async move {
        let mut fake_node = FakeNode::accept(&listener).await;
        while let Some(requests) = fake_node.requests().await {
            fake_node.reply(requests.iter().map(|request| (request.id, text(&request.body)))).await;
        }
    });
    let connection = Connection::connect(&address, options()).await.expect("connected");
    let large = "y".repeat(20 << 20);
    let small = connection.request(write("small"), 1000, 0);
    let (large_reply, small_reply) = tokio::join!(connection.request(write(large.clone()), 1000, 0), small);
    assert_eq!(large_reply, ok_reply(large));
    assert_eq!(small_reply, ok_reply("small"));
    drop(connection);
    server.await.expect("no panic");
}

#[tokio::test]
async fn lost_connection_fails_all_calls() {
    let (listener, address) = listen().await;
    let server = tokio::spawn(async move {
        let mut fake_node = FakeNode::accept(&listener).await;
        let mut seen = 0;
        while seen < 3 {
            seen += fake_node.requests().await.expect("requests").len();
        }
        // Send a truncated frame and close the connection.
        fake_node.stream.write_all(&[200, 0, 0, 0, 1, 2, 3]).await.expect("written");
    });
    let connection = Connection::connect(&address, options()).await.expect("connected");
    let calls: Vec<_> = (0..3).map(|_| connection.call(write("hello"), 1000, 0).expect("sent")).collect();
    for result in join_all(calls).await {
        assert!(matches!(&result, Err(error @ CallError::Lost(_)) if !error.is_definite()), "{result:?}");
    }
    server.await.expect("no panic");
    assert!(connection.is_closed());
    let late = connection.request(write("late"), 1000, 0).await;
    assert!(matches!(&late, Err(error @ CallError::NotSent(_)) if error.is_definite()), "{late:?}");
}

#[tokio::test]
async fn malformed_reply_closes_connection() {
    let (listener, address) = listen().await;
    for garbage in [vec![0xff; 64], vec![2, 0, 0, 0, 9, 9]] {
        let connecting = Connection::connect(&address, options());
        let (mut fake_node, connection) = tokio::join!(FakeNode::accept(&listener), connecting);
        let connection = connection.expect("connected");
        let call = connection.call(write("hello"), 1000, 0).expect("sent");
        fake_node.stream.write_all(&garbage).await.expect("written");
        assert!(matches!(call.await, Err(CallError::Lost(_))));
        // Wait until the client closes the connection.
        while fake_node.stream.read(&mut [0; 100]).await.is_ok_and(|read| read > 0) {}
    }
}

#[tokio::test]
async fn ignores_replies_with_unknown_ids() {
    let (listener, address) = listen().await;
    let (mut fake_node, connection) =
        tokio::join!(FakeNode::accept(&listener), Connection::connect(&address, options()));
    let connection = connection.expect("connected");
    let cancelled = connection.call(write("first"), 1000, 0).expect("sent");
    let first = fake_node.requests().await.expect("requests").remove(0);
    drop(cancelled);
    assert_eq!(connection.in_flight(), 0);
    let call = connection.call(write("second"), 1000, 0).expect("sent");
    let second = fake_node.requests().await.expect("requests").remove(0);
    assert_ne!(first.id, second.id);
    let unknown_id = RequestId(u64::MAX);
    fake_node.reply([(first.id, "late".into()), (unknown_id, "odd".into()), (second.id, "right".into())]).await;
    assert_eq!(call.await, ok_reply("right"));
}

#[tokio::test]
async fn limits_request_size_and_concurrency() {
    let (listener, address) = listen().await;
    let bounded = ConnectionOptions { max_in_flight: 2, frame_limit: 1000, ..options() };
    let (mut fake_node, connection) = tokio::join!(FakeNode::accept(&listener), Connection::connect(&address, bounded));
    let connection = connection.expect("connected");
    assert!(matches!(connection.call(write("z".repeat(2000)), 1000, 0), Err(CallError::TooLarge { limit: 1000, .. })));
    let first = connection.call(write("1"), 1000, 0).expect("sent");
    let second = connection.call(write("2"), 1000, 0).expect("sent");
    assert!(matches!(connection.call(write("3"), 1000, 0), Err(CallError::Busy)));
    let mut requests = Vec::new();
    while requests.len() < 2 {
        requests.extend(fake_node.requests().await.expect("requests"));
    }
    fake_node.reply(requests.iter().map(|request| (request.id, text(&request.body)))).await;
    assert_eq!(first.await, ok_reply("1"));
    assert_eq!(second.await, ok_reply("2"));
    connection.call(write("4"), 1000, 0).expect("capacity is available again");
}

#[tokio::test]
async fn write_stall_closes_connection() {
    let (listener, address) = listen().await;
    let short_timeout = ConnectionOptions { stall_timeout: Duration::from_millis(100), ..options() };
    let (_fake_node, connection) =
        tokio::join!(FakeNode::accept(&listener), Connection::connect(&address, short_timeout));
    let connection = connection.expect("connected");
    // Send more than both socket buffers can hold.
    let calls: Vec<_> =
        (0..4).map(|_| connection.call(write("z".repeat(16 << 20)), 1000, 0).expect("accepted")).collect();
    let results = join_all(calls).await;
    assert!(matches!(results[0], Err(CallError::Lost(_))), "{:?}", results[0]);
    assert!(connection.is_closed());
}

#[tokio::test]
async fn connection_stays_open_while_a_live_node_does_not_read() {
    let (listener, address) = listen().await;
    let stall_timeout = Duration::from_secs(2);
    let (mut fake_node, connection) = tokio::join!(
        FakeNode::accept(&listener),
        Connection::connect(&address, ConnectionOptions { stall_timeout, ..options() })
    );
    let connection = connection.expect("connected");
    let call = connection.call(write("z".repeat(24 << 20)), 1000, 0).expect("accepted");
    for _ in 0..25 {
        tokio::time::sleep(stall_timeout / 10).await;
        fake_node.reply([(scatter_wire::connection::HEARTBEAT_ID, String::new())]).await;
    }
    let id = fake_node.requests().await.expect("the connection is open")[0].id;
    fake_node.reply([(id, "done".to_owned())]).await;
    assert_eq!(call.await, ok_reply("done"));
}

#[tokio::test]
async fn pool_finishes_an_attempt_that_its_caller_has_abandoned() {
    let (listener, address) = listen().await;
    let pool = Pool::new(options());
    let (mut stream, _) = tokio::select! {
        accepted = listener.accept() => accepted.expect("a connection"),
        result = pool.connection(&address) => panic!("nobody has answered: {result:?}"),
    };
    drop(listener);
    handshake::accept(&mut stream).await.expect("a hello");
    handshake::welcome(&mut stream, identity()).await.expect("written");
    pool.connection(&address).await.expect("the first attempt succeeds");
}

#[tokio::test]
async fn reports_handshake_rejection() {
    let (listener, address) = listen().await;
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        handshake::accept(&mut stream).await.expect("a hello");
        let refused = Refused::new(RefusedReason::OtherCluster, "this is another cluster");
        handshake::reject(&mut stream, refused).await.expect("written");
    });
    let error = Connection::connect(&address, options()).await.expect_err("refused");
    assert!(
        matches!(&error, ConnectError::Handshake { error: HandshakeError::Refused(refused), .. }
            if refused.reason == RefusedReason::OtherCluster),
        "{error}"
    );
    assert!(error.to_string().contains("this is another cluster"));
    server.await.expect("no panic");
}

#[tokio::test]
async fn detects_non_scatter_server() {
    let (listener, address) = listen().await;
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.expect("written");
    });
    let error = Connection::connect(&address, options()).await.expect_err("not a Scatter node");
    assert!(matches!(&error, ConnectError::Handshake { error: HandshakeError::Frame(FrameError::NotScatter(_)), .. }));
    server.await.expect("no panic");
}

#[tokio::test]
async fn rejects_newer_version_with_reason() {
    let (listener, address) = listen().await;
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        handshake::accept(&mut stream).await.expect_err("too new")
    });
    let mut stream = TcpStream::connect(&address).await.expect("connected");
    let newer = Versions { lowest: Versions::OURS.highest + 1, highest: Versions::OURS.highest + 3 };
    stream.write_all(&newer.preamble()).await.expect("written");
    stream.write_all(&Frame::encode(&"a future hello".to_owned()).to_bytes()).await.expect("written");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.expect("a reply followed by EOF");
    drop(stream);
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let (Versions { lowest, highest }, ours) = (newer, Versions::OURS);
    let expected = format!("no version in common: theirs are {lowest} to {highest}, ours {ours}; only programs of");
    assert!(answer.contains(&expected), "{answer}");
    assert!(matches!(server.await.expect("no panic"), HandshakeError::Frame(FrameError::Version { .. })));
}

#[tokio::test]
async fn previous_release_is_accepted_and_an_older_one_is_explained() {
    let (listener, address) = listen().await;
    let refused = Refused::new(RefusedReason::Version, "no version in common: theirs are 11 to 11, ours 1 to 10");
    for (highest, reply) in [(11, HelloReply::Welcome { identity: identity() }), (10, HelloReply::Refused { refused })]
    {
        let node = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let answer = [&Versions { lowest: 1, highest }.preamble()[..], &Frame::encode(&reply).to_bytes()].concat();
            stream.write_all(&answer).await.expect("written");
            stream
        };
        match tokio::join!(Connection::connect(&address, options()), node).0 {
            Ok(_) => assert_eq!(highest, 11),
            Err(error) => assert!(highest == 10 && error.to_string().contains("by stopping all nodes"), "{error}"),
        }
    }
}

#[tokio::test]
async fn pool_shares_connections_and_backs_off() {
    let (listener, address) = listen().await;
    let pool = Pool::new(options());
    assert!(pool.existing(&address).is_none());
    let (fake_node, first, second) =
        tokio::join!(FakeNode::accept(&listener), pool.connection(&address), pool.connection(&address));
    let (first, second) = (first.expect("connected"), second.expect("shared"));
    let call = first.call(write("hello"), 1000, 0).expect("sent");
    assert_eq!(second.in_flight(), 1);
    // Stop the node and close its port.
    drop((fake_node, listener));
    assert!(matches!(call.await, Err(CallError::Lost(_))));
    assert!(pool.existing(&address).is_none());
    assert!(matches!(pool.connection(&address).await, Err(ConnectError::Io { .. })));
    assert!(matches!(pool.connection(&address).await, Err(ConnectError::BackingOff { .. })));
}
