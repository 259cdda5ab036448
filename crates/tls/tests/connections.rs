//! Tests TLS connections over real sockets, with certificates from a temporary CA.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use bytes::BytesMut;
use scatter_tls::issue::{self, Authority};
use scatter_tls::{Mode, Port, Program, Stream, Tls, TlsSettings, Validity};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const HOUR: Duration = Duration::from_secs(3600);

struct TestCa(tempfile::TempDir, Authority);

impl TestCa {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::create(directory.path(), "test").unwrap();
        authority.sign_programs("test", &["localhost".to_owned()]).unwrap();
        Self(directory, authority)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn settings(&self, stem: &str) -> TlsSettings {
        TlsSettings {
            peers: Mode::Require,
            http: Mode::Require,
            certificate: self.path(&format!("{stem}.pem")),
            key: self.path(&format!("{stem}.key")),
            authority: self.path(issue::AUTHORITY),
            revoked: self.path(issue::REVOKED),
            http_clients: self.path(issue::AUTHORITY),
            ..TlsSettings::default()
        }
    }

    fn tls(&self, stem: &str) -> Tls {
        Tls::load(&self.settings(stem), "test", false).unwrap()
    }

    fn sign(&self, stem: &str, name: &str, validity: Validity) -> Tls {
        self.1.sign(stem, &[name.to_owned()], validity).unwrap();
        self.tls(stem)
    }
}

fn default_validity() -> Validity {
    issue::validity(SystemTime::now(), issue::DEFAULT_LIFETIME_DAYS)
}

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client, listener.accept().await.unwrap().0)
}

async fn handshake(client: &Tls, server: &Tls) -> (io::Result<Option<Stream>>, io::Result<Stream>) {
    let (dialled, accepted) = sockets().await;
    tokio::join!(client.connect(dialled), server.accept(Port::Peer, accepted))
}

async fn pair(client: &Tls, server: &Tls) -> (Stream, Stream) {
    let (dialled, accepted) = handshake(client, server).await;
    (dialled.unwrap().unwrap(), accepted.unwrap())
}

async fn can_send(from: &mut Stream, to: &mut Stream) -> bool {
    from.write_all(b"x").await.is_ok() && from.flush().await.is_ok() && to.read_u8().await.is_ok()
}

#[tokio::test]
async fn bad_certificates_are_rejected_in_both_directions() {
    let (ours, theirs, now, name) = (TestCa::new(), TestCa::new(), SystemTime::now(), Program::Node.name("test"));
    let revoked = ours.sign("revoked-node", &name, default_validity());
    ours.1.revoke(&ours.path("revoked-node.pem")).unwrap();
    // The node from the other CA trusts both CAs, so only the node from our CA rejects the handshake.
    append(&theirs.path(issue::AUTHORITY), &ours.path(issue::AUTHORITY));
    let good = ours.tls("node");
    for (bad, expected) in [
        (ours.sign("ended", &name, Validity { from: now - HOUR * 2, until: now - HOUR }), "expired at 2"),
        (ours.sign("early", &name, Validity { from: now + HOUR, until: now + HOUR * 2 }), "this host's clock says"),
        (revoked, "is revoked"),
        (theirs.tls("node"), "add its root to `tls.authority`"),
    ] {
        let errors = [handshake(&bad, &good).await.1.unwrap_err(), handshake(&good, &bad).await.0.unwrap_err()];
        assert!(errors.iter().all(|error| error.to_string().contains(expected)), "{expected}: {errors:?}");
    }
    for (other, program) in [
        (ours.sign("other", &Program::Node.name("other"), default_validity()), None),
        (ours.tls("admin"), Some(Program::Admin)),
    ] {
        assert!(handshake(&good, &other).await.0.is_err(), "the server is not a node of this cluster");
        assert_eq!(pair(&other, &good).await.1.peer().unwrap().program, program);
    }
}

#[tokio::test]
async fn holder_of_a_rejected_certificate_learns_the_reason() {
    let ca = TestCa::new();
    ca.1.revoke(&ca.path("admin.pem")).unwrap();
    let node = ca.tls("node");
    let mut revoked = handshake(&ca.tls("admin"), &node).await.0.unwrap().unwrap();
    let (client, server) = handshake(&node, &ca.tls("gateway")).await;
    for (error, expected) in [
        (revoked.read_u8().await.unwrap_err(), "certificate revoked; issue a new one"),
        (client.unwrap_err(), "is for gateway.test.scatter.internal, localhost, not for node.test"),
        (server.unwrap_err(), "rejects this side's certificate"),
    ] {
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn every_revocation_list_of_an_authority_counts() {
    let ca = TestCa::new();
    let (path, node) = (ca.path(issue::REVOKED), ca.tls("node"));
    let holders = ["a", "b"].map(|stem| ca.sign(stem, &Program::Node.name("test"), default_validity()));
    // Both revocation lists have the same CRL number, and each revokes a certificate that the other does not.
    let lists = ["a.pem", "b.pem"].map(|name| {
        std::fs::remove_file(&path).unwrap();
        ca.1.revoke(&ca.path(name)).unwrap();
        std::fs::read_to_string(&path).unwrap().trim().to_owned()
    });
    let mut open = Some(pair(&holders[1], &node).await);
    for (separator, cut_off) in [("\n", 1), ("", 0), ("\r\n\u{feff}", 0), ("\n  ", 0)] {
        std::fs::write(&path, lists.join(separator)).unwrap();
        assert_eq!(node.reload(), Ok(Some(cut_off)));
        drop(open.take());
        for holder in &holders {
            let errors = [handshake(holder, &node).await.1.unwrap_err(), handshake(&node, holder).await.0.unwrap_err()];
            assert!(errors.iter().all(|error| error.to_string().contains("is revoked")), "{errors:?}");
        }
        pair(&ca.tls("gateway"), &node).await;
    }
}

#[test]
fn revoking_merges_own_lists_and_keeps_those_of_other_authorities() {
    let (ours, theirs) = (TestCa::new(), TestCa::new());
    let path = ours.path(issue::REVOKED);
    for ca in [&ours, &theirs] {
        ca.1.revoke(&ca.path("admin.pem")).unwrap();
        append(&path, &ca.path(issue::REVOKED));
    }
    assert_eq!(ours.1.revoke(&ours.path("gateway.pem")), Ok(2));
    std::fs::copy(&path, theirs.path(issue::REVOKED)).unwrap();
    assert!([ours.tls("admin"), ours.tls("gateway"), theirs.tls("admin")].iter().all(|tls| tls.unusable().is_some()));
}

#[test]
fn old_key_stays_if_the_new_certificate_cannot_be_written() {
    let ca = TestCa::new();
    std::fs::write(ca.path("a.key"), "old").unwrap();
    std::fs::create_dir(ca.path("a.pem")).unwrap();
    ca.1.sign("a", &["a.example".to_owned()], default_validity()).unwrap_err();
    assert_eq!(std::fs::read(ca.path("a.key")).unwrap(), b"old");
}

fn append(to: &Path, from: &Path) {
    std::fs::write(to, [std::fs::read(to).unwrap(), std::fs::read(from).unwrap()].concat()).unwrap();
}

#[tokio::test]
async fn plaintext_fallback_needs_allow_mode_and_a_silent_close() {
    let ca = TestCa::new();
    let allow = Tls::load(&TlsSettings { peers: Mode::Allow, ..ca.settings("node") }, "test", true).unwrap();
    for (tls, answer, is_plain) in [(&allow, &b""[..], true), (&allow, b"\x15", false), (&ca.tls("node"), b"", false)] {
        let (dialled, mut accepted) = sockets().await;
        let other = async move {
            assert!(accepted.read(&mut [0; 8192]).await.unwrap() > 0);
            accepted.write_all(answer).await.unwrap();
        };
        let (result, ()) = tokio::join!(tls.connect(dialled), other);
        assert_eq!((matches!(result, Ok(None)), result.is_err()), (is_plain, !is_plain));
    }
}

#[tokio::test]
async fn blocked_writes_return_immediately_and_lose_no_data() {
    let ca = TestCa::new();
    let (writer, reader) = pair(&ca.tls("gateway"), &ca.tls("node")).await;
    let bytes: Vec<u8> = (0..32_u32 << 20).map(|at| (at % 251) as u8).collect();
    let mut sent = 0;
    writer.socket().writable().await.unwrap();
    while let Ok(taken) = writer.try_write(&bytes[sent..]) {
        sent += taken;
    }
    assert!(writer.has_unsent() && sent < bytes.len(), "{sent}");
    // Detach both ends from the tokio runtime in the middle of a TLS record, and attach them again. A node also
    // detaches and reattaches its connections for bulk transfers.
    let mut received = BytesMut::with_capacity(1000);
    reader.receive(&mut received).await.unwrap();
    let (mut writer, reader) = (writer.detach().unwrap().attach().unwrap(), reader.detach().unwrap().attach().unwrap());
    let write = async {
        writer.write_all(&bytes[sent..]).await.unwrap();
        writer.shutdown().await.unwrap();
    };
    let read = async { while reader.receive(&mut received).await.unwrap() > 0 {} };
    tokio::join!(write, read);
    assert!(received == bytes);
}

#[tokio::test]
async fn revocation_closes_connections_but_expiry_does_not() {
    let (ca, now) = (TestCa::new(), SystemTime::now());
    let (node, until) = (ca.tls("node"), now + Duration::from_secs(4));
    let brief = ca.sign("brief", "brief.example", Validity { from: now - HOUR, until });
    let (mut expiring, mut of_expiring) = pair(&brief, &node).await;
    let (mut gateway, of_gateway) = pair(&ca.tls("gateway"), &node).await;
    let mut of_gateway = of_gateway.detach().unwrap().attach().unwrap();
    of_gateway.move_to_current_runtime().unwrap();
    while handshake(&brief, &node).await.1.is_ok() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(can_send(&mut gateway, &mut of_gateway).await);
    ca.1.revoke(&ca.path("gateway.pem")).unwrap();
    assert_eq!((node.reload(), node.reload()), (Ok(Some(1)), Ok(None)));
    assert!(!can_send(&mut gateway, &mut of_gateway).await);
    assert!(can_send(&mut expiring, &mut of_expiring).await);
}

#[tokio::test]
async fn reload_rejects_inconsistent_files() {
    let (ca, other, now) = (TestCa::new(), TestCa::new(), SystemTime::now());
    let (node, gateway) = (Tls::load(&ca.settings("node"), "test", true).unwrap(), ca.tls("gateway"));
    ca.sign("next", &Program::Node.name("test"), default_validity());
    ca.sign("early", &Program::Node.name("test"), Validity { from: now + HOUR, until: now + HOUR * 2 });
    let read = |ca: &TestCa, name: &str| std::fs::read_to_string(ca.path(name)).unwrap();
    let pair_of = |stem: &str| {
        vec![("node.pem", read(&ca, &format!("{stem}.pem"))), ("node.key", read(&ca, &format!("{stem}.key")))]
    };
    for (files, expected) in [
        (vec![("node.pem", read(&ca, "next.pem"))], "node.key (`tls.key`): it is not the key of"),
        (vec![("node.pem", format!("# a\n\n{}", &read(&ca, "node.pem")[..200]))], "node.pem, line 3"),
        (vec![("node.key", String::new())], "no PEM private key"),
        (vec![("authority.pem", read(&other, "authority.pem"))], "not signed by a trusted root"),
        (vec![("revoked.pem", "text".to_owned())], "no PEM revocation list"),
        (pair_of("gateway"), "lacks the DNS name node.test.scatter.internal"),
        (pair_of("early"), "this host's clock says"),
    ] {
        let before: Vec<_> = files.iter().map(|(name, _)| (*name, read(&ca, name))).collect();
        let write = |files: &[(&str, String)]| {
            files.iter().for_each(|(name, text)| std::fs::write(ca.path(name), text).unwrap())
        };
        write(&files);
        let error = node.reload().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        pair(&gateway, &node).await;
        write(&before);
    }
    // A file with a byte order mark and CRLF line endings, as Windows editors save it, is valid.
    std::fs::write(ca.path("node.pem"), format!("\u{feff}{}", read(&ca, "node.pem").replace('\n', "\r\n"))).unwrap();
    assert_eq!(node.reload(), Ok(Some(0)));
}

#[tokio::test]
async fn client_certificates_disable_session_resumption() {
    let ca = TestCa::new();
    let (server, identity) = (ca.tls("gateway"), [ca.path("admin.pem"), ca.path("admin.key")]);
    let config = scatter_tls::client::config(Some(&ca.path(issue::AUTHORITY)), Some((&identity[0], &identity[1])));
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config.unwrap()));
    for _ in 0..2 {
        let (dialled, accepted) = sockets().await;
        let (client, server) = tokio::join!(
            connector.connect("localhost".try_into().unwrap(), dialled),
            server.accept(Port::Http, accepted)
        );
        let (mut client, mut server) = (client.unwrap(), server.unwrap());
        assert_eq!(server.peer().unwrap().program, None, "the HTTP port assigns no program identity");
        // Send a byte so that the client also processes any session ticket.
        server.write_all(b"x").await.unwrap();
        server.flush().await.unwrap();
        client.read_u8().await.unwrap();
        assert_eq!(client.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
    }
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_others() {
    let ca = TestCa::new();
    let (node, mut hello) = (ca.tls("node"), Vec::new());
    let config = Arc::new(scatter_tls::client::without_roots());
    rustls::ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap().write_tls(&mut hello).unwrap();
    let mut stalled = Vec::new();
    for sent in [&hello[..1], &hello].repeat(150) {
        let ((mut dialled, accepted), node) = (sockets().await, node.clone());
        dialled.write_all(sent).await.unwrap();
        stalled.push((dialled, tokio::spawn(async move { node.accept(Port::Peer, accepted).await })));
    }
    pair(&ca.tls("gateway"), &node).await;
    assert!(stalled.iter().any(|(_, accept)| !accept.is_finished()), "the handshake had to wait for the stalled ones");
}
