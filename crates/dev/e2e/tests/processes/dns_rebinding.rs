//! Protection against DNS rebinding, in which a website points its own host name at a Scatter server.

use scatter_e2e::cluster::{Cluster, Member};
use scatter_e2e::http::Reply;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Sends a request with the given `Host`. `browser_headers` holds the header lines that identify a browser.
fn send(member: &Member, request: &str, host: &str, browser_headers: &str) -> Reply {
    let mut stream = TcpStream::connect(member.http).expect("a connection");
    let text = format!(
        "{request} HTTP/1.1\r\nHost: {host}\r\n{browser_headers}Connection: close\r\nContent-Length: 0\r\n\r\n"
    );
    stream.write_all(text.as_bytes()).expect("written");
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).expect("a reply");
    Reply::parse(&reply).expect("a complete reply")
}

#[test]
fn dns_rebinding_requests_are_rejected() {
    let listed = [("http.hosts", "data.example.com,admin.example.com")];
    let mut cluster = Cluster::start_with(1, &listed);
    cluster.start_admin_with(&listed);
    let gateway = cluster.prepare_gateway();
    gateway.set(listed[0].0, listed[0].1);
    gateway.start();
    gateway.wait_ready();
    let (put, split) = ("PUT /v1/kv/a", "POST /v1/groups/1/split");
    let programs = [
        (&cluster.nodes[0], put),
        (cluster.gateway.as_ref().expect("the server was started"), put),
        (cluster.admin.as_ref().expect("the server was started"), split),
    ];
    for (program, request) in programs {
        let port = program.http.port();
        for browser_headers in
            [format!("Origin: http://site.example:{port}\r\n"), "Sec-Fetch-Site: same-origin\r\n".to_owned()]
        {
            let reply = send(program, request, &format!("site.example:{port}"), &browser_headers);
            assert_eq!(reply.status, 403, "{}: {}", program.name, reply.text());
            assert!(reply.text().contains("site.example") && reply.text().contains("http.hosts"), "{}", reply.text());
            assert!(reply.is_not_applied(), "{}", reply.text());
        }
        for host in ["127.0.0.1", "localhost", "data.example.com", "admin.example.com", "scatter.prod.svc"] {
            let reply = send(program, request, &format!("{host}:{port}"), &format!("Origin: http://{host}:{port}\r\n"));
            assert_ne!(reply.status, 403, "{}: {}", program.name, reply.text());
        }
        // Requests from clients other than browsers are accepted with any host name. A browser's GET is accepted with
        // any host name too, because it changes nothing.
        assert_ne!(send(program, request, "site.example", "").status, 403);
        assert_eq!(send(program, "GET /readyz", "site.example", "Origin: http://site.example\r\n").status, 200);
    }
}
