//! A node's replies to clients of an older wire version.

use scatter_core::cut::{CutCoordinator, CutProtocol};
use scatter_core::scan::PageLimits;
use scatter_core::types::RequestId;
use scatter_e2e::cluster::{Cluster, put_with_retries, text};
use scatter_wire::frame::{PREAMBLE_BYTES, decode_batch};
use scatter_wire::{ClientBody, ClientReply, ClientRequest, Frame, Hello, Refusal, ReplyBody, Versions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Sends one request on a new connection of wire version `highest`.
fn call(cluster: &Cluster, highest: u16, body: ClientBody) -> ReplyBody {
    let mut stream = TcpStream::connect(text(&cluster.nodes[0].status()["node"]["peer"])).expect("a connection");
    let cluster_name = scatter_wire::ConnectionOptions::default().cluster_name;
    let hello = Frame::encode(&Hello::Client { cluster_name, agent: "test".into() }).to_bytes();
    let request = Frame::encode(&ClientRequest { id: RequestId(1), budget_ms: 60_000, flow: 0, body }).to_bytes();
    stream.write_all(&[&Versions { lowest: 1, highest }.preamble()[..], &hello, &request].concat()).expect("written");
    stream.read_exact(&mut [0; PREAMBLE_BYTES]).expect("a preamble");
    let [_welcome, frame] = [[0; 4]; 2].map(|mut length| {
        stream.read_exact(&mut length).expect("a length");
        let mut frame = vec![0; u32::from_le_bytes(length) as usize];
        stream.read_exact(&mut frame).expect("a frame");
        frame
    });
    decode_batch::<ClientReply>(frame.into()).expect("replies").remove(0).body
}

#[test]
fn cut_page_is_refused_if_the_client_would_lose_metadata() {
    let cluster = Cluster::start(1);
    put_with_retries(cluster.addresses()[0], "key", b"first");
    for (request, meta) in [(1, ""), (2, "flags")] {
        put_with_retries(cluster.addresses()[0], &format!("key?meta={meta}"), b"value");
        let mut coordinator = CutCoordinator::new(request, Duration::from_millis(250), Duration::from_secs(600), []);
        let mut cut = None;
        while cut.is_none() {
            for sent in coordinator.take_calls() {
                let reply = call(&cluster, 7, ClientBody::Cut { command: Box::new(sent.command.clone()) });
                let ReplyBody::Cut { outcome } = reply else { panic!("{reply:?}") };
                if sent.is_awaited {
                    cut = coordinator.on_outcome(&sent.command, Some(*outcome));
                }
            }
        }
        let cursor = Box::new(cut.expect("a result").expect("a cut").parts.remove(0).cursor);
        let read = ClientBody::CutPage { cursor, limits: PageLimits::default() };
        let ReplyBody::Page { page, .. } = call(&cluster, 8, read.clone()) else { panic!("no page") };
        assert_eq!(page.rows.with_attributes().next().expect("a row").1.meta(), meta.as_bytes());
        match (meta, call(&cluster, 7, read)) {
            ("", ReplyBody::Page { page, .. }) => {
                assert!(page.rows.with_attributes().next().expect("a row").1.is_empty())
            }
            ("flags", ReplyBody::Refused { refusal: Refusal::Malformed { text }, .. }) => {
                assert!(text.contains("upgrade"), "{text}")
            }
            other => panic!("{other:?}"),
        }
    }
}
