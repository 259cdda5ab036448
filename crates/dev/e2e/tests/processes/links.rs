//! Links that fail between running servers, behind proxies that keep TCP from noticing.

use scatter_client::{Client, ClientConfig, Key, WriteOptions};
use scatter_e2e::cluster::{Cluster, NO_POLICIES, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, programs, wait};
use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

/// A read of this size exceeds all messages of an idle cluster.
const LARGE: usize = 8000;

/// A proxy before each node's peer port. The map holds the size of the first read that is lost, by the ID of the
/// connecting process and the index of the node. As with TCP, nothing arrives after a lost read.
#[derive(Clone, Default)]
struct Proxies(Arc<Mutex<HashMap<(u32, usize), usize>>>);

impl Proxies {
    fn start(cluster: &mut Cluster) -> Self {
        let (proxies, mut addresses) = (Self::default(), Vec::new());
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            addresses.push(listener.local_addr().expect("bound").to_string());
            node.set("peer.advertise", &addresses[index]);
            let (proxies, to) = (proxies.clone(), node.peer);
            thread::spawn(move || listener.incoming().flatten().for_each(|near| proxies.forward(near, index, to)));
        }
        cluster.nodes.iter_mut().for_each(|node| node.set("cluster.founders", &addresses.join(",")));
        cluster.members().for_each(|member| member.set("cluster.seeds", &addresses.join(",")));
        cluster.start_all();
        proxies
    }

    fn forward(&self, near: TcpStream, node: usize, to: SocketAddr) {
        let (Some(socket), Ok(far)) = (remote_socket(&near), TcpStream::connect(to)) else { return };
        let (near, far) = (Arc::new(near), Arc::new(far));
        for (from, to) in [(near.clone(), far.clone()), (far, near)] {
            let (proxies, socket) = (self.clone(), socket.clone());
            thread::spawn(move || {
                let (mut buffer, mut is_lost) = (vec![0; 1 << 16], to.set_nodelay(true).is_err());
                while let Ok(read @ 1..) = (&*from).read(&mut buffer) {
                    let rules = proxies.0.lock().expect("no panic").clone();
                    is_lost |=
                        rules.iter().any(|((pid, to), size)| *to == node && read >= *size && owns(*pid, &socket));
                    is_lost = is_lost || (&*to).write_all(&buffer[..read]).is_err();
                }
                drop(to.shutdown(Shutdown::Both));
            });
        }
    }

    fn lose(&self, pid: u32, node: usize, from_bytes: usize) {
        self.0.lock().expect("no panic").insert((pid, node), from_bytes);
    }

    fn repair(&self) {
        self.0.lock().expect("no panic").clear();
    }
}

/// Returns the kernel's name for the socket at the other end of a loopback connection. See `sock_diag(7)`. Reading
/// `/proc/net/tcp` would delay handshakes beyond their timeout while other tests hold thousands of sockets.
fn remote_socket(stream: &TcpStream) -> Option<String> {
    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20u16.to_ne_bytes();
    const INODE: std::ops::Range<usize> = 84..88;
    let [from, to] = [stream.peer_addr().ok()?, stream.local_addr().ok()?].map(|it| it.port().to_be_bytes());
    let (loopback, ipv4_tcp, any) = ([&[127, 0, 0, 1][..], &[0; 12]].concat(), [2, 6, 0, 0], [0xff; 4]);
    let header = [&72u32.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY, &1u16.to_ne_bytes(), &[0; 8]].concat();
    let request = [&header[..], &ipv4_tcp, &any, &from, &to, &loopback, &loopback, &[0; 4], &any, &any].concat();
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let mut kernel = socket2::Socket::new(libc::AF_NETLINK.into(), socket2::Type::DGRAM, protocol).expect("netlink");
    kernel.write_all(&request).expect("sent");
    let mut reply = [0; 1024];
    let is_found = kernel.read(&mut reply).expect("a reply") >= INODE.end && reply[4..6] == SOCK_DIAG_BY_FAMILY;
    is_found.then(|| format!("socket:[{}]", u32::from_ne_bytes(reply[INODE].try_into().expect("four bytes"))))
}

fn owns(pid: u32, socket: &str) -> bool {
    let mut files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| file.path().read_link().is_ok_and(|target| target.as_os_str() == socket))
}

#[test]
fn gateway_reaches_two_nodes_through_the_third_with_tls() {
    let (mut cluster, _security) = Cluster::prepare_secure(3);
    let proxies = Proxies::start(&mut cluster);
    let (gateway, leader) = (cluster.gateway.as_ref().expect("a gateway"), cluster.leader());
    let broken_links = || http::metric(gateway.http, "scatter_client_broken_links");
    put_with_retries(gateway.http, "key", b"direct");
    proxies.lose(gateway.pid(), leader, 1);
    proxies.lose(gateway.pid(), (leader + 1) % 3, 1);
    put_with_retries(gateway.http, "key", &[7; 100_000]);
    wait::until_true("both links are counted", || broken_links() == Some(2));
    wait::until_true("the gateway is ready", || http::get(gateway.http, "/readyz").is_ok_and(|it| it.status == 200));
    proxies.repair();
    wait::until_true("the direct links are used again", || broken_links() == Some(0));
}

#[test]
fn doctor_names_links_that_lose_large_packets() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    let (gateway, admin) = (cluster.prepare_gateway().http, cluster.prepare_admin().http);
    let proxies = Proxies::start(&mut cluster);
    let doctor = || {
        let mut command = Command::new(programs::path("scatterctl"));
        command.args([format!("--gateway=http://{gateway}"), format!("--admin=http://{admin}")]).arg("doctor");
        String::from_utf8_lossy(&command.output().expect("scatterctl runs").stdout).into_owned()
    };
    proxies.lose(cluster.nodes[0].pid(), 1, LARGE);
    (0..3).for_each(|node| proxies.lose(cluster.gateway.as_ref().expect("a gateway").pid(), node, LARGE));
    let link =
        format!("from node {} to node {} is broken: small packets", cluster.nodes[0].id(), cluster.nodes[1].id());
    wait::until_true("doctor names both faults", || {
        let put = http::Request::new("PUT", "/v1/kv/key").with_headers(&["Request-Timeout: 1s"]);
        assert!(put.with_body(&[7; 100_000]).call(gateway).is_ok_and(|reply| reply.status >= 500));
        let report = doctor();
        report.contains(&link) && report.contains("The gateway is not ready: no leader is reachable")
    });
    proxies.repair();
    wait::until_true("doctor names no link", || !doctor().contains("is broken"));
}

#[test]
fn doctor_names_a_node_that_cannot_reach_its_leader() {
    let patient = [("consensus.election_min_ms", "2000"), ("consensus.election_max_ms", "2500")];
    let mut cluster = Cluster::prepare(3, &[&NO_POLICIES[..], &patient].concat());
    let operator = Operator { admin: cluster.prepare_admin().http };
    let proxies = Proxies::start(&mut cluster);
    let doctor = || String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).into_owned();
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    proxies.lose(cluster.nodes[follower].pid(), leader, 1);
    proxies.lose(cluster.nodes[leader].pid(), follower, 1);
    let (from, to) = (cluster.nodes[follower].id(), cluster.nodes[leader].id());
    let expected = [
        format!("Node {from} has known no leader"),
        format!("but node {to} leads it"),
        format!("Node {from} cannot connect to node {to} to forward requests"),
    ];
    wait::until_true("doctor names both ends", || {
        let put = http::Request::new("PUT", "/v1/kv/key").with_headers(&["Request-Timeout: 1s"]);
        drop(put.with_body(b"value").call(cluster.nodes[follower].http));
        let report = doctor();
        expected.iter().all(|text| report.contains(text))
    });
    proxies.repair();
    operator.wait_for_recovery();
}

#[test]
fn link_to_a_removed_node_is_no_longer_reported() {
    let mut cluster = Cluster::start_with(3, &[]);
    let operator = Operator { admin: cluster.start_admin() };
    let spare = cluster.push_node(&[]);
    cluster.nodes[spare].start();
    cluster.wait_ready();
    let id = cluster.nodes[spare].id();
    let is_reported = |cluster: &Cluster| cluster.nodes[0].status()["broken_links"].to_string().contains(&id);
    cluster.nodes[spare].process().pause();
    wait::until_true("the link is reported", || is_reported(&cluster));
    cluster.nodes[spare].process().resume();
    wait::until_true("the repaired link is not reported", || !is_reported(&cluster));

    wait::until_true("the node is drained", || {
        operator.scatterctl(&["drain", &id, "--wait", "--yes"]).status.success()
    });
    cluster.nodes[spare].process().pause();
    wait::until_true("the node has departed", || cluster.nodes[0].status()["departed"].to_string().contains(&id));
    assert!(!is_reported(&cluster));
}

#[test]
fn leader_whose_links_lose_large_packets_is_replaced() {
    let mut cluster = Cluster::prepare(3, &[]);
    let gateway = cluster.prepare_gateway().http;
    let proxies = Proxies::start(&mut cluster);
    let leader = cluster.leader();
    proxies.lose(cluster.gateway.as_ref().expect("a gateway").pid(), leader, LARGE);
    for other in (0..3).filter(|other| *other != leader) {
        proxies.lose(cluster.nodes[other].pid(), leader, LARGE);
        proxies.lose(cluster.nodes[leader].pid(), other, LARGE);
    }
    wait::until_true("the node is degraded", || cluster.nodes[leader].status()["degraded"]["resource"] == "network");
    wait::until_true("another node leads", || cluster.leader() != leader);
    put_with_retries(gateway, "key", &[7; 100_000]);
}

#[test]
fn doctor_names_a_node_that_loses_only_the_large_packets_of_clients() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    let (gateway, operator) = (cluster.prepare_gateway().http, Operator { admin: cluster.prepare_admin().http });
    let proxies = Proxies::start(&mut cluster);
    let leader = cluster.leader();
    cluster.gateway.iter().chain(&cluster.admin).for_each(|client| proxies.lose(client.pid(), leader, LARGE));
    put_with_retries(gateway, "key", &[7; 100_000]);
    let link = format!("from the admin server to node {} is broken: small packets", cluster.nodes[leader].id());
    wait::until_true("doctor names the link", || {
        String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).contains(&link)
    });
}

/// Lanes age by revision, so a version floor stands in for eleven minutes.
#[test]
fn write_of_an_idle_client_survives_a_silent_failover() {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let seeds = Vec::from_iter(cluster.nodes.iter().map(|node| node.peer.to_string()));
    let (refresh, timeout) = (wait::TIMEOUT * 10, wait::TIMEOUT);
    let config = ClientConfig { seeds, lanes: 2000, refresh, timeout, ..ClientConfig::default() };
    let [idle, busy] = [(); 2].map(|()| runtime.block_on(Client::connect(config.clone())).expect("a client"));
    let put = |client: Client| async move {
        client.put(Key::new("key").expect("a key"), "value".into(), WriteOptions::default()).await
    };
    runtime.block_on(put(idle.clone())).expect("written");
    wait::until_true("all nodes answer", || runtime.block_on(idle.survey(timeout)).descriptions.len() == 3);

    // Paused nodes make each write take a lane of its own. The newest 1,024 lanes never expire.
    cluster.nodes.iter_mut().for_each(|node| node.process().pause());
    let mut writes = vec![runtime.spawn(put(busy.clone()))];
    wait::until_true("all writes have a lane", || {
        // A node can still answer until all its threads have stopped.
        writes.retain(|write| !write.is_finished());
        writes.resize_with(1200, || runtime.spawn(put(busy.clone())));
        busy.lanes_in_use() == writes.len()
    });
    cluster.nodes.iter_mut().for_each(|node| node.process().resume());
    writes.into_iter().for_each(|write| drop(runtime.block_on(write)));
    let to = cluster.nodes[0].http;
    let floor = put_with_retries(to, "key", b"value").version().expect("a version") + 660_000_000;
    let path = format!("/v1/version-floor?above={floor}&force=true");
    let received = || idle.connection_metrics().bytes_received.load(std::sync::atomic::Ordering::Relaxed);
    let before = received();
    wait::until_true("the floor rises", || http::Request::new("POST", &path).call(to).is_ok_and(|it| it.status < 300));
    put_with_retries(to, "key", b"value");
    wait::until_true("a heartbeat arrives", || received() > before);

    let leader = cluster.leader();
    cluster.nodes[leader].process().pause();
    put_with_retries(cluster.nodes[cluster.leader_without(&[leader])].http, "key", b"value");
    runtime.block_on(put(idle.clone())).expect("written");
}
