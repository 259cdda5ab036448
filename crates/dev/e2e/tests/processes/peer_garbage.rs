//! Malformed input on the peer port.

use scatter_e2e::cluster::Cluster;
use scatter_e2e::workload::Workload;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const MAGIC: &[u8] = b"SCATTER\n";
/// The supported range of protocol versions: 1 to 1.
const VERSIONS: &[u8] = &[1, 0, 1, 0];

/// Sends `parts` and leaves the connection open. Tolerates an early close by the server.
fn send(to: SocketAddr, parts: &[&[u8]]) -> TcpStream {
    let mut stream = TcpStream::connect(to).expect("the port is open");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("the timeout is set");
    for part in parts {
        if stream.write_all(part).is_err() {
            break;
        }
    }
    stream
}

/// Discards any response and returns true if the server closes the connection.
fn is_closed_by_server(mut stream: TcpStream) -> bool {
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

fn noise(length: usize) -> Vec<u8> {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..length).map(|_| next()).collect()
}

#[test]
fn garbage_on_peer_port_does_not_disrupt_cluster() {
    let mut cluster = Cluster::start(3);
    let addresses = cluster.addresses();
    let statuses: Vec<_> = cluster.nodes.iter().map(|node| node.status()).collect();
    let workload = Workload::start(2, &addresses);
    let noise = noise(1 << 20);
    let mut stalled = Vec::new();
    for node in &cluster.nodes {
        let inputs: [&[&[u8]]; 8] = [
            &[&noise],
            &[b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"],
            // These inputs announce a frame of 4 GiB, and a frame just over the size limit for handshake frames.
            &[MAGIC, VERSIONS, &[255; 4]],
            &[MAGIC, VERSIONS, &[1, 64, 0, 0], &noise],
            // Unsupported future versions, and an inverted version range.
            &[MAGIC, &[9, 0, 12, 0], &[4, 0, 0, 0, 1, 2, 3, 4]],
            &[MAGIC, &[7, 0, 1, 0], &[4, 0, 0, 0, 1, 2, 3, 4]],
            // An empty first frame, and a frame that cannot be decoded.
            &[MAGIC, VERSIONS, &[0; 4]],
            &[MAGIC, VERSIONS, &[0, 16, 0, 0], &noise[..4096]],
        ];
        for parts in inputs {
            assert!(
                is_closed_by_server(send(node.peer, parts)),
                "{} kept the connection open after {:?}",
                node.name,
                &parts[0][..4]
            );
        }
        // These connections stall during the handshake and stay open.
        for _ in 0..50 {
            stalled.push(send(node.peer, &[]));
            stalled.push(send(node.peer, &[&MAGIC[..3]]));
            stalled.push(send(node.peer, &[MAGIC, VERSIONS, &[200, 0, 0, 0], &noise[..10]]));
        }
    }
    workload.wait_progress(40);
    workload.finish(&addresses);
    drop(stalled);
    for (node, before) in cluster.nodes.iter_mut().zip(statuses) {
        assert!(node.process().exit_status().is_none(), "{} exited", node.name);
        assert_eq!(node.status()["node"], before["node"], "the node must not have restarted");
        assert!(!node.output().contains("panicked"), "{}", node.output());
    }
}
