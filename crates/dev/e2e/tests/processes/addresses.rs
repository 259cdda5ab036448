//! DNS names, listen addresses and advertised addresses.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries, text};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, programs, skip, wait};
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;

/// Environment variable that is set when a test runs in its own network namespace.
const NAMESPACE_VAR: &str = "SCATTER_E2E_NETWORK";
const EXIT_UNSUPPORTED: i32 = 99;

/// Resolver configuration with two name servers. One test makes the first server unresponsive.
const RESOLV_CONF: &str = "nameserver 127.0.0.2\nnameserver 127.0.0.3\noptions timeout:2\n";

/// A documentation address (RFC 5737) that represents another host. The test's network namespace has a route to it, but
/// nothing listens there.
const REMOTE_HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// Reruns the named test in a child process with a loopback-only network namespace and its own name servers. Returns
/// true in the child and false in the parent.
pub(crate) fn enter_network_namespace(test: &str) -> bool {
    if std::env::var_os(NAMESPACE_VAR).is_some() {
        return true;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("resolv.conf");
    std::fs::write(&file, RESOLV_CONF).expect("a file");
    let enter = format!(
        r#"{{ ip link set lo up && ip route add {REMOTE_HOST} dev lo src 127.0.0.1 &&
        mount --bind "${NAMESPACE_VAR}" "$(realpath /etc/resolv.conf)"; }} || exit {EXIT_UNSUPPORTED}
        exec "$0" "$@""#
    );
    let programs = programs::path("scatter-node");
    let status = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "--net", "sh", "-c", &enter])
        .arg(std::env::current_exe().expect("this test's own path"))
        .args(["--exact", test, "--nocapture"])
        .env(NAMESPACE_VAR, &file)
        .env("SCATTER_PROGRAMS", programs.parent().expect("a directory"))
        .status();
    match status {
        Ok(status) if status.success() => {}
        // `unshare` exits with 1 if it lacks permission. A failed test exits with 101.
        Ok(status) if status.code() != Some(EXIT_UNSUPPORTED) && status.code() != Some(1) => panic!("{test}: {status}"),
        Ok(_) | Err(_) => skip(test, "this host does not allow network namespaces"),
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
fn serve_dns(socket: UdpSocket) {
    let mut message = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut message) {
        let Some(end) = end_of_question(&message[..length]) else { continue };
        let asks_for_v4 = message[end - 4..end - 2] == [0, 1];
        let found = if message[13..].starts_with(b"all") {
            vec![Ipv4Addr::LOCALHOST, REMOTE_HOST]
        } else if message[13..].starts_with(b"stale") {
            vec![REMOTE_HOST]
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

fn listen_on_wildcard(node: &mut Member) {
    node.turn_security_off();
    node.set("peer.listen", &format!("0.0.0.0:{}", node.peer.port()));
    node.set("http.listen", &format!("0.0.0.0:{}", node.http.port()));
}

fn advertised(node: &Member, field: &str) -> String {
    text(&node.status()["node"][field])
}

#[test]
fn names_resolve_when_first_name_server_is_down() {
    if !enter_network_namespace("addresses::names_resolve_when_first_name_server_is_down") {
        return;
    }
    let _silent = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    let answering = UdpSocket::bind("127.0.0.3:53").expect("the second name server's address");
    std::thread::spawn(|| serve_dns(answering));

    let mut cluster = Cluster::prepare(3, &[]);
    let list = names(&cluster.nodes);
    for node in &mut cluster.nodes {
        listen_on_wildcard(node);
        node.set("cluster.founders", &list);
        node.set("cluster.seeds", &list);
    }
    cluster.start_nodes();
    cluster.wait_ready();
    for node in &cluster.nodes {
        assert_eq!(advertised(node, "peer"), format!("{}.example:{}", node.name, node.peer.port()));
    }
    let gateway = cluster.start_gateway();
    let mut by_name = cluster.gateway.take().expect("a gateway");
    by_name.kill();
    by_name.set("cluster.seeds", &list);
    by_name.start();
    by_name.wait_ready();
    put_with_retries(gateway, "a", b"1");
    // Restarting the leader forces all other servers to reconnect to it.
    let leader = cluster.leader();
    cluster.nodes[leader].restart();
    cluster.wait_ready();
    put_with_retries(gateway, "a", b"2");
    for node in &cluster.nodes {
        assert_eq!(get_with_retries(node.http, "a").as_deref(), Some(&b"2"[..]));
    }
}

#[test]
fn wildcard_listeners_detect_their_address() {
    if !enter_network_namespace("addresses::wildcard_listeners_detect_their_address") {
        return;
    }
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.nodes.iter_mut().for_each(listen_on_wildcard);
    cluster.start_nodes();
    cluster.wait_ready();
    let new_node = cluster.push_node(&[]);
    listen_on_wildcard(&mut cluster.nodes[new_node]);
    cluster.nodes[new_node].start();
    cluster.wait_ready();
    for node in &cluster.nodes {
        assert_eq!(
            (advertised(node, "peer"), advertised(node, "http")),
            (node.peer.to_string(), node.http.to_string())
        );
    }

    // No local IPv4 address has a route to this seed, so the node cannot determine which address to advertise.
    let isolated = cluster.push_node(&[("cluster.seeds", "")]);
    let isolated = &mut cluster.nodes[isolated];
    listen_on_wildcard(isolated);
    isolated.set("cluster.seeds", "[::1]:7000");
    isolated.start();
    assert!(!isolated.wait().success());
    assert!(isolated.output().contains("set `peer.advertise`"), "{}", isolated.output());
}

#[test]
fn servers_find_cluster_through_multi_address_seed() {
    if !enter_network_namespace("addresses::servers_find_cluster_through_multi_address_seed") {
        return;
    }
    let answering = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    std::thread::spawn(|| serve_dns(answering));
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
    put_with_retries(gateway, "a", b"1");
}

#[test]
fn initial_member_stays_live_until_its_name_resolves() {
    if !enter_network_namespace("addresses::initial_member_stays_live_until_its_name_resolves") {
        return;
    }
    let silent = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    let mut cluster = Cluster::prepare(1, &[]);
    let list = names(&cluster.nodes);
    let node = &mut cluster.nodes[0];
    listen_on_wildcard(node);
    node.set("cluster.founders", &list);
    node.start();
    wait::until_true("/readyz reports the unresolved name", || {
        http::get(node.http, "/readyz").is_ok_and(|ready| ready.status == 503 && ready.text().contains(&list))
    });
    assert_eq!(http::get(node.http, "/livez").expect("a reply").status, 200);
    let put = http::put(node.http, "a", b"1").expect("a reply");
    assert!(put.status == 503 && put.is_not_applied(), "{}", put.text());
    std::thread::spawn(|| serve_dns(silent));
    node.wait_ready();
    assert_eq!(advertised(node, "peer"), list);
}

#[test]
fn initial_member_with_shared_name_is_rejected() {
    if !enter_network_namespace("addresses::initial_member_with_shared_name_is_rejected") {
        return;
    }
    let answering = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    std::thread::spawn(|| serve_dns(answering));
    let mut cluster = Cluster::prepare(1, &[]);
    let node = &mut cluster.nodes[0];
    let shared = format!("all.example:{}", node.peer.port());
    node.set("cluster.founders", &shared);
    node.turn_security_off();
    for listen in [format!("0.0.0.0:{}", node.peer.port()), shared.clone()] {
        node.set("peer.listen", &listen);
        node.start();
        assert!(!node.wait().success(), "the node must not bootstrap its own cluster");
        let output = node.output();
        assert!(
            output.contains("`cluster.founders`") && output.contains(&shared) && output.contains("192.0.2.1"),
            "{output}"
        );
    }
}

#[test]
fn node_warns_about_unreachable_address() {
    if !enter_network_namespace("addresses::node_warns_about_unreachable_address") {
        return;
    }
    let mut cluster = Cluster::prepare(1, &[]);
    let node = &mut cluster.nodes[0];
    // The address 192.0.2.1 is reserved for documentation, and no packet leaves the test's network namespace.
    node.set("cluster.founders", &format!("{},192.0.2.1:7000", node.peer));
    node.start();
    node.wait_for_log("others cannot reach this node");
}

#[test]
fn peers_and_clients_reach_a_node_whose_dns_record_is_stale() {
    if !enter_network_namespace("addresses::peers_and_clients_reach_a_node_whose_dns_record_is_stale") {
        return;
    }
    let answering = UdpSocket::bind("127.0.0.2:53").expect("the first name server's address");
    std::thread::spawn(|| serve_dns(answering));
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
    operator.run_operation(&operator.settled()[0].id, "transfer-leader", &format!(r#"{{"to":"{id}"}}"#));
    put_with_retries(gateway, "a", b"1");
    assert!(http::get(operator.admin, "/v1/nodes").expect("a reply").text().contains(&name));
}
