//! A pipelining client for the four ZooKeeper requests that a load needs: create, setData, sync and getData.
//!
//! A ZooKeeper server reads its local state, which may be stale. Every read therefore follows a sync that was sent
//! after the read began. Reads that leave together share one sync, as reads in Scatter and etcd share a round.

use std::io;
use std::net::SocketAddr;

use bytes::{Buf as _, BufMut as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::PAUSE_AFTER_FAILURE;
use crate::measure::Failure;
use crate::workload::key_text;

const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;
const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;
const ALL_PERMISSIONS: i32 = 31;
const ANY_VERSION: i32 = -1;
const SESSION_TIMEOUT_MS: i32 = 40_000;
const MAX_BATCH: usize = 1_024;
const MAX_FRAME_BYTES: u32 = 2 << 20;

/// An operation on the znode of a key.
pub(super) enum Request {
    Create(Vec<u8>),
    Set(Vec<u8>),
    /// Reads a value, which must have this size.
    Get(usize),
}

struct Call {
    key: u64,
    request: Request,
    reply: oneshot::Sender<Result<(), Failure>>,
}

/// A session with one server, which is reopened after a failure.
pub(super) struct Client(mpsc::Sender<Call>);

impl Client {
    /// Must be called inside a Tokio runtime.
    pub(super) fn new(server: SocketAddr) -> Self {
        let (sender, mut calls) = mpsc::channel(MAX_BATCH);
        tokio::spawn(async move {
            while session(server, &mut calls).await.is_err() && !calls.is_closed() {
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            }
        });
        Self(sender)
    }

    pub(super) async fn call(&self, key: u64, request: Request) -> Result<(), Failure> {
        let (reply, outcome) = oneshot::channel();
        self.0.send(Call { key, request, reply }).await.map_err(|_| Failure::Connect)?;
        outcome.await.unwrap_or(Err(Failure::Closed))
    }
}

async fn session(server: SocketAddr, calls: &mut mpsc::Receiver<Call>) -> io::Result<()> {
    let socket = TcpStream::connect(server).await?;
    socket.set_nodelay(true)?;
    let (reader, mut writer) = socket.into_split();
    let (mut reader, mut out) = (BufReader::new(reader), Vec::new());
    // A new session has zeros for the protocol version and last transaction, and for the ID, password and flags.
    put_sized(&mut out, &[&[0; 12][..], &SESSION_TIMEOUT_MS.to_be_bytes(), &[0; 13]].concat());
    writer.write_all(&out).await?;
    read_frame(&mut reader).await?;
    // The server replies in order. `None` stands for a sync.
    let (sent, mut awaited) = mpsc::channel(MAX_BATCH);
    let send = async {
        let (mut batch, mut ids) = (Vec::new(), (1..i32::MAX).cycle());
        while calls.recv_many(&mut batch, MAX_BATCH).await > 0 {
            let sync = batch.iter().any(|call| matches!(call.request, Request::Get(_))).then_some(None);
            let requests: Vec<Option<Call>> = sync.into_iter().chain(batch.drain(..).map(Some)).collect();
            out.clear();
            for (call, id) in requests.iter().zip(&mut ids) {
                put_sized(&mut out, &encode(id, call.as_ref()));
            }
            sent.send(requests).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            writer.write_all(&out).await?;
        }
        Ok(())
    };
    let receive = async {
        while let Some(requests) = awaited.recv().await {
            for call in requests {
                let outcome = check(&read_frame(&mut reader).await?, call.as_ref().map(|call| &call.request));
                match call {
                    // The caller may have timed out.
                    Some(call) => _ = call.reply.send(outcome),
                    None => outcome.map_err(|_| io::Error::other("a sync failed"))?,
                }
            }
        }
        Ok(())
    };
    tokio::select! {
        result = send => result,
        result = receive => result,
    }
}

fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

fn encode(id: i32, call: Option<&Call>) -> Vec<u8> {
    let mut out = id.to_be_bytes().to_vec();
    let mut begin = |operation| {
        out.put_i32(operation);
        put_sized(&mut out, format!("/{}", call.map(|call| key_text(call.key)).unwrap_or_default()).as_bytes());
    };
    match call.map(|call| &call.request) {
        None => begin(SYNC),
        Some(Request::Get(_)) => {
            begin(GET_DATA);
            // No watch.
            out.put_u8(0);
        }
        Some(Request::Set(value)) => {
            begin(SET_DATA);
            put_sized(&mut out, value);
            out.put_i32(ANY_VERSION);
        }
        Some(Request::Create(value)) => {
            begin(CREATE);
            put_sized(&mut out, value);
            // An access list with one entry, and no flags.
            out.put_i32(1);
            out.put_i32(ALL_PERMISSIONS);
            put_sized(&mut out, b"world");
            put_sized(&mut out, b"anyone");
            out.put_i32(0);
        }
    }
    out
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = reader.read_u32().await?;
    if length > MAX_FRAME_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut frame = vec![0; length as usize];
    reader.read_exact(&mut frame).await?;
    Ok(frame)
}

fn check(reply: &[u8], request: Option<&Request>) -> Result<(), Failure> {
    // The error code follows the IDs of the request and of the last transaction.
    let mut rest = reply.get(12..).ok_or(Failure::Malformed)?;
    match (rest.try_get_i32().map_err(|_| Failure::Malformed)?, request) {
        (0, Some(Request::Get(bytes))) if rest.try_get_u32().ok() != Some(*bytes as u32) => Err(Failure::WrongValue),
        (0, _) | (NODE_EXISTS, Some(Request::Create(_))) => Ok(()),
        (NO_NODE, _) => Err(Failure::WrongValue),
        _ => Err(Failure::Client),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_follow_a_sync_and_their_replies_are_checked() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(listener.local_addr().unwrap());
        let serve = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            let script = [(0, 0, "connected"), (SYNC, 0, "/"), (GET_DATA, 0, "abc"), (GET_DATA, 0, "a")];
            for (operation, error, data) in script.into_iter().chain([(GET_DATA, NO_NODE, "")]) {
                assert_eq!(read_frame(&mut socket).await.unwrap()[4..8], operation.to_be_bytes());
                let (mut reply, mut frame) = (vec![0; 12], Vec::new());
                reply.put_i32(error);
                put_sized(&mut reply, data.as_bytes());
                put_sized(&mut frame, &reply);
                socket.write_all(&frame).await.unwrap();
            }
            read_frame(&mut socket).await.unwrap();
        };
        let reads = futures::future::join_all((0..4).map(|key| client.call(key, Request::Get(3))));
        let wrong = Err(Failure::WrongValue);
        assert_eq!(tokio::join!(reads, serve).0, [Ok(()), wrong, wrong, Err(Failure::Closed)]);
    }
}
