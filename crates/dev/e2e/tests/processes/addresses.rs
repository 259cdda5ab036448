//! DNS names, listen addresses and advertised addresses.

use scatter_e2e::cluster::{Cluster, Member, get_patiently, put_patiently, text};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, not_run, programs, wait};
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;

/// Environment variable that is set when a test runs in its own network namespace.
const INSIDE: &str = "SCATTER_E2E_NETWORK";
const CANNOT: i32 = 99;

/// Resolver configuration with two name servers. One test makes the first server unresponsive.
const RESOLV_CONF: &str = "nameserver 127.0.0.2\nnameserver 127.0.0.3\noptions timeout:2\n";

/// A documentation address (RFC 5737) that represents another host. The test's network namespace has a route to it, but
/// nothing listens there.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// Reruns the named test in a child process with a loopback-only network namespace and its own name servers. Returns
/// true in the child and false in the parent.
fn has_own_network(test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("resolv.conf");
    std::fs::write(&file, RESOLV_CONF).expect("a file");
    let enter = format!(
        r#"{{ ip link set lo up && ip route add {ELSEWHERE} dev lo src 127.0.0.1 &&
        mount --bind "${INSIDE}" "$(realpath /etc/resolv.conf)"; }} || exit {CANNOT}; exec "$0" "$@""#
    );
    let programs = programs::path("scatter-node");
    let status = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "--net", "sh", "-c", &enter])
        .arg(std::env::current_exe().expect("this test's own path"))
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, &file)
        .env("SCATTER_PROGRAMS", programs.parent().expect("a directory"))
        .status();
    match status {
        Ok(status) if status.success() => {}
        // `unshare` exits with 1 if it lacks permission. A failed test exits with 101.
        Ok(status) if status.code() != Some(CANNOT) && status.code() != Some(1) => panic!("{test}: {status}"),
        Ok(_) | Err(_) => not_run(test, "this host does not allow network namespaces"),
    }
    false
}

/// Returns the offset at which the question (name, type and class) of a DNS message ends.
fn end_of_question(message: &[u8]) -> Option<usize> {
    let mut at = 12;
    while *message.get(at)? != 0 {
        at += 1 + usize::from(message[at]);
    }
    (message.len() >= at + 5).then_some(at + 5)
}

/// Runs a mock DNS server. Names that start with `stale` resolve to [`REMOTE_HOST`]. Names that start with `all`
/// resolve to that address and to 127.0.0.1. All other names resolve to 127.0.0.1.
fn serve_names(socket: UdpSocket) {
    let mut message = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut message) {
        let Some(end) = end_of_question(&message[..length]) else { continue };
        let asks_for_v4 = message[end - 4..end - 2] == [0, 1];
        let found = if message[13..].starts_with(b"all") {
            vec![Ipv4Addr::LOCALHOST, ELSEWHERE]
        } else if message[13..].starts_with(b"stale") {
            vec![ELSEWHERE]
        } else {
            vec![Ipv4Addr::LOCALHOST]
        };
        let answers = if asks_for_v4 { found } else { Vec::new() };
        let mut reply = message[..end].to_vec();
        let count = u8::try_from(answers.len()).expect("the count fits in u8");
        // Header: a response with no error, one question and `count` answers.
        reply[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, count, 0, 0, 0, 0]);
        for answer in answers {
            reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
            reply.extend(answer.octets());
        }
        drop(socket.send_to(&reply, from));
    }
}

/// Returns the nodes' peer addresses as a comma-separated list of DNS names and ports.
fn names(nodes: &[Member]) -> String {
    let name = |node: &Member| format!("{}.example:{}", node.name, node.peer.port());
    nodes.iter().map(name).collect::<Vec<_>>().join(",")
}

fn listen_everywhere(node: &mut Member) {
    node.set("peer.listen", &format!("0.0.0.0:{}", node.peer.port()));
    node.set("http.listen", &format!("0.0.0.0:{}", node.http.port()));
}

fn told(node: &Member, what: &str) -> String {
    text(&node.status()["node"][what])
}

#[test]
fn nodes_known_by_name_are_reached_with_the_first_name_server_dead() {
    if !has_own_network("addresses::nodes_known_by_name_are_reached_with_the_first_name_server_dead") {
        return;
    }
    let _silent = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    let answering = UdpSocket::bind("127.0.0.3:53").expect("the second name server's address");
    std::thread::spawn(|| serve_names(answering));

    let mut cluster = Cluster::prepare(3, &[]);
    let list = names(&cluster.nodes);
    for node in &mut cluster.nodes {
        listen_everywhere(node);
        node.set("cluster.founders", &list);
        node.set("cluster.seeds", &list);
    }
    cluster.start_nodes();
    cluster.wait_ready();
    for node in &cluster.nodes {
        assert_eq!(told(node, "peer"), format!("{}.example:{}", node.name, node.peer.port()));
    }
    let gateway = cluster.start_gateway();
    let mut by_name = cluster.gateway.take().expect("a gateway");
    by_name.kill();
    by_name.set("cluster.seeds", &list);
    by_name.start();
    by_name.wait_ready();
    put_patiently(gateway, "a", b"1");
    // Restarting the leader forces all other servers to reconnect to it.
    let leader = cluster.leader();
    cluster.nodes[leader].restart();
    cluster.wait_ready();
    put_patiently(gateway, "a", b"2");
    for node in &cluster.nodes {
        assert_eq!(get_patiently(node.http, "a").as_deref(), Some(&b"2"[..]));
    }
}

#[test]
fn nodes_that_listen_everywhere_tell_where_they_are() {
    if !has_own_network("addresses::nodes_that_listen_everywhere_tell_where_they_are") {
        return;
    }
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.nodes.iter_mut().for_each(listen_everywhere);
    cluster.start_nodes();
    cluster.wait_ready();
    let newcomer = cluster.push_node(&[]);
    listen_everywhere(&mut cluster.nodes[newcomer]);
    cluster.nodes[newcomer].start();
    cluster.wait_ready();
    for node in &cluster.nodes {
        assert_eq!((told(node, "peer"), told(node, "http")), (node.peer.to_string(), node.http.to_string()));
    }

    // No local IPv4 address has a route to this seed, so the node cannot determine which address to advertise.
    let lost = cluster.push_node(&[("cluster.seeds", "")]);
    let lost = &mut cluster.nodes[lost];
    listen_everywhere(lost);
    lost.set("cluster.seeds", "[::1]:7000");
    lost.start();
    assert!(!lost.wait().success());
    assert!(lost.said().contains("set `peer.advertise`"), "{}", lost.said());
}

#[test]
fn who_has_only_dead_founders_and_a_name_of_many_nodes_finds_the_ring() {
    if !has_own_network("addresses::who_has_only_dead_founders_and_a_name_of_many_nodes_finds_the_ring") {
        return;
    }
    let answering = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    std::thread::spawn(|| serve_names(answering));
    let mut cluster = Cluster::start(3);
    // Nothing listens on the first three ports. The last name has two addresses, of which only one is reachable.
    let seeds = format!("gone.example:1,gone.example:2,gone.example:3,all.example:{}", cluster.nodes[1].peer.port());
    for program in [Cluster::prepare_gateway, Cluster::prepare_admin] {
        let member = program(&mut cluster);
        member.set("cluster.seeds", &seeds);
        member.start();
        member.wait_ready();
    }
    let gateway = cluster.gateway.as_ref().expect("a gateway").http;
    put_patiently(gateway, "a", b"1");
}

#[test]
fn a_founder_without_its_name_is_alive_and_waits_for_it() {
    if !has_own_network("addresses::a_founder_without_its_name_is_alive_and_waits_for_it") {
        return;
    }
    let silent = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    let mut cluster = Cluster::prepare(1, &[]);
    let list = names(&cluster.nodes);
    let node = &mut cluster.nodes[0];
    listen_everywhere(node);
    node.set("cluster.founders", &list);
    node.start();
    wait::until_true("/readyz reports the unresolved name", || {
        http::get(node.http, "/readyz").is_ok_and(|ready| ready.status == 503 && ready.text().contains(&list))
    });
    assert_eq!(http::get(node.http, "/livez").expect("a reply").status, 200);
    let put = http::put(node.http, "a", b"1").expect("a reply");
    assert!(put.status == 503 && put.is_not_applied(), "{}", put.text());
    std::thread::spawn(|| serve_names(silent));
    node.wait_ready();
    assert_eq!(told(node, "peer"), list);
}

#[test]
fn a_founder_whose_name_others_have_too_is_refused() {
    if !has_own_network("addresses::a_founder_whose_name_others_have_too_is_refused") {
        return;
    }
    let answering = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    std::thread::spawn(|| serve_names(answering));
    let mut cluster = Cluster::prepare(1, &[]);
    let node = &mut cluster.nodes[0];
    let shared = format!("all.example:{}", node.peer.port());
    node.set("cluster.founders", &shared);
    for listen in [format!("0.0.0.0:{}", node.peer.port()), shared.clone()] {
        node.set("peer.listen", &listen);
        node.start();
        assert!(!node.wait().success(), "the node must not bootstrap its own cluster");
        let said = node.said();
        assert!(said.contains("`cluster.founders`") && said.contains(&shared) && said.contains("192.0.2.1"), "{said}");
    }
}

#[test]
fn a_node_that_others_cannot_reach_says_so() {
    if !has_own_network("addresses::a_node_that_others_cannot_reach_says_so") {
        return;
    }
    let mut cluster = Cluster::prepare(1, &[]);
    let node = &mut cluster.nodes[0];
    // This is a documentation address, and no packet leaves the network namespace.
    node.set("cluster.founders", &format!("{},192.0.2.1:7000", node.peer));
    node.start();
    node.wait_said("others cannot reach this node");
}

#[test]
fn peers_and_clients_reach_a_node_whose_dns_record_is_stale() {
    if !has_own_network("addresses::peers_and_clients_reach_a_node_whose_dns_record_is_stale") {
        return;
    }
    let answering = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    std::thread::spawn(|| serve_names(answering));
    let mut cluster = Cluster::start(1);
    // Start the gateway and admin server first, so that their seeds do not include the second node.
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let second = cluster.push_node(&[]);
    let node = &mut cluster.nodes[second];
    let name = format!("stale.example:{}", node.peer.port());
    node.set("peer.advertise", &name);
    node.start();
    let id = node.id();
    operator.wait_node_state(&id, "alive");
    wait::until_true("the second node is a voter", || operator.voters().iter().any(|voters| voters.contains(&id)));
    node.restart();
    node.wait_ready();
    operator.order(&operator.settled()[0].id, "transfer-leader", &format!(r#"{{"to":"{id}"}}"#));
    put_patiently(gateway, "a", b"1");
    assert!(http::get(operator.admin, "/v1/nodes").expect("a reply").text().contains(&name));
}
