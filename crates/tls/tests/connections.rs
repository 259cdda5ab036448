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

struct Folder(tempfile::TempDir, Authority);

impl Folder {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "test").unwrap();
        authority.sign_programs("test", &["localhost".to_owned()]).unwrap();
        Self(folder, authority)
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

fn usual() -> Validity {
    issue::validity(SystemTime::now(), issue::DAYS)
}

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client, listener.accept().await.unwrap().0)
}

async fn shake(client: &Tls, server: &Tls) -> (io::Result<Option<Stream>>, io::Result<Stream>) {
    let (dialled, accepted) = sockets().await;
    tokio::join!(client.connect(dialled), server.accept(Port::Peer, accepted))
}

async fn pair(client: &Tls, server: &Tls) -> (Stream, Stream) {
    let (dialled, accepted) = shake(client, server).await;
    (dialled.unwrap().unwrap(), accepted.unwrap())
}

async fn carries(from: &mut Stream, to: &mut Stream) -> bool {
    from.write_all(b"x").await.is_ok() && from.flush().await.is_ok() && to.read_u8().await.is_ok()
}

#[tokio::test]
async fn bad_certificates_are_refused_in_both_directions() {
    let (ours, theirs, now, name) = (Folder::new(), Folder::new(), SystemTime::now(), Program::Node.name("test"));
    let revoked = ours.sign("revoked-node", &name, usual());
    ours.1.revoke(&ours.path("revoked-node.pem")).unwrap();
    // The foreign node trusts both roots, so only our node rejects the handshake.
    append(&theirs.path(issue::AUTHORITY), &ours.path(issue::AUTHORITY));
    let good = ours.tls("node");
    for (bad, words) in [
        (ours.sign("ended", &name, Validity { from: now - HOUR * 2, until: now - HOUR }), "expired at 2"),
        (ours.sign("early", &name, Validity { from: now + HOUR, until: now + HOUR * 2 }), "this host's clock says"),
        (revoked, "is revoked"),
        (theirs.tls("node"), "add its root to `tls.authority`"),
    ] {
        let errors = [shake(&bad, &good).await.1.unwrap_err(), shake(&good, &bad).await.0.unwrap_err()];
        assert!(errors.iter().all(|error| error.to_string().contains(words)), "{words}: {errors:?}");
    }
    for (other, program) in
        [(ours.sign("other", &Program::Node.name("other"), usual()), None), (ours.tls("admin"), Some(Program::Admin))]
    {
        assert!(shake(&good, &other).await.0.is_err(), "the server is not a node of this cluster");
        assert_eq!(pair(&other, &good).await.1.peer().unwrap().program, program);
    }
}

#[tokio::test]
async fn the_holder_of_a_rejected_certificate_learns_the_reason() {
    let folder = Folder::new();
    folder.1.revoke(&folder.path("admin.pem")).unwrap();
    let node = folder.tls("node");
    let mut revoked = shake(&folder.tls("admin"), &node).await.0.unwrap().unwrap();
    let (client, server) = shake(&node, &folder.tls("gateway")).await;
    for (error, words) in [
        (revoked.read_u8().await.unwrap_err(), "certificate revoked; issue a new one"),
        (client.unwrap_err(), "is for gateway.test.scatter.internal, localhost, not for node.test"),
        (server.unwrap_err(), "rejects this side's certificate"),
    ] {
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[tokio::test]
async fn every_revocation_list_of_an_authority_counts() {
    let folder = Folder::new();
    let (path, node) = (folder.path(issue::REVOKED), folder.tls("node"));
    let holders = ["a", "b"].map(|stem| folder.sign(stem, &Program::Node.name("test"), usual()));
    // Both lists have the same number, and neither includes the other.
    let lists = ["a.pem", "b.pem"].map(|name| {
        std::fs::remove_file(&path).unwrap();
        folder.1.revoke(&folder.path(name)).unwrap();
        std::fs::read_to_string(&path).unwrap().trim().to_owned()
    });
    let mut open = Some(pair(&holders[1], &node).await);
    for (separator, cut_off) in [("\n", 1), ("", 0), ("\r\n\u{feff}", 0), ("\n  ", 0)] {
        std::fs::write(&path, lists.join(separator)).unwrap();
        assert_eq!(node.reload(), Ok(Some(cut_off)));
        drop(open.take());
        for holder in &holders {
            let errors = [shake(holder, &node).await.1.unwrap_err(), shake(&node, holder).await.0.unwrap_err()];
            assert!(errors.iter().all(|error| error.to_string().contains("is revoked")), "{errors:?}");
        }
        pair(&folder.tls("gateway"), &node).await;
    }
}

#[test]
fn revoking_merges_own_lists_and_keeps_those_of_other_authorities() {
    let (ours, theirs) = (Folder::new(), Folder::new());
    let path = ours.path(issue::REVOKED);
    for folder in [&ours, &theirs] {
        folder.1.revoke(&folder.path("admin.pem")).unwrap();
        append(&path, &folder.path(issue::REVOKED));
    }
    assert_eq!(ours.1.revoke(&ours.path("gateway.pem")), Ok(2));
    std::fs::copy(&path, theirs.path(issue::REVOKED)).unwrap();
    assert!([ours.tls("admin"), ours.tls("gateway"), theirs.tls("admin")].iter().all(|tls| tls.unusable().is_some()));
}

#[test]
fn the_old_key_stays_if_the_new_certificate_cannot_be_written() {
    let folder = Folder::new();
    std::fs::write(folder.path("a.key"), "old").unwrap();
    std::fs::create_dir(folder.path("a.pem")).unwrap();
    folder.1.sign("a", &["a.example".to_owned()], usual()).unwrap_err();
    assert_eq!(std::fs::read(folder.path("a.key")).unwrap(), b"old");
}

fn append(to: &Path, from: &Path) {
    std::fs::write(to, [std::fs::read(to).unwrap(), std::fs::read(from).unwrap()].concat()).unwrap();
}

#[tokio::test]
async fn only_a_silent_hang_up_in_allow_leads_to_a_plain_connection() {
    let folder = Folder::new();
    let allow = Tls::load(&TlsSettings { peers: Mode::Allow, ..folder.settings("node") }, "test", true).unwrap();
    for (tls, answer, is_plain) in
        [(&allow, &b""[..], true), (&allow, b"\x15", false), (&folder.tls("node"), b"", false)]
    {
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
async fn a_writer_never_waits_and_nothing_is_lost_while_it_is_blocked() {
    let folder = Folder::new();
    let (writer, reader) = pair(&folder.tls("gateway"), &folder.tls("node")).await;
    let bytes: Vec<u8> = (0..32_u32 << 20).map(|at| (at % 251) as u8).collect();
    let mut sent = 0;
    writer.socket().writable().await.unwrap();
    while let Ok(taken) = writer.try_write(&bytes[sent..]) {
        sent += taken;
    }
    assert!(writer.has_unsent() && sent < bytes.len(), "{sent}");
    // Detach and attach both ends in the middle of a record, as a node does with connections for bulk transfers.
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
async fn a_revoked_holder_is_cut_off_and_an_expired_one_goes_on() {
    let (folder, now) = (Folder::new(), SystemTime::now());
    let (node, until) = (folder.tls("node"), now + Duration::from_secs(4));
    let brief = folder.sign("brief", "brief.example", Validity { from: now - HOUR, until });
    let (mut expiring, mut of_expiring) = pair(&brief, &node).await;
    let (mut gateway, of_gateway) = pair(&folder.tls("gateway"), &node).await;
    let mut of_gateway = of_gateway.detach().unwrap().attach().unwrap();
    while shake(&brief, &node).await.1.is_ok() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(carries(&mut gateway, &mut of_gateway).await);
    folder.1.revoke(&folder.path("gateway.pem")).unwrap();
    assert_eq!((node.reload(), node.reload()), (Ok(Some(1)), Ok(None)));
    assert!(!carries(&mut gateway, &mut of_gateway).await);
    assert!(carries(&mut expiring, &mut of_expiring).await);
}

#[tokio::test]
async fn files_that_do_not_fit_together_are_not_taken() {
    let (folder, other, now) = (Folder::new(), Folder::new(), SystemTime::now());
    let (node, gateway) = (Tls::load(&folder.settings("node"), "test", true).unwrap(), folder.tls("gateway"));
    folder.sign("next", &Program::Node.name("test"), usual());
    folder.sign("early", &Program::Node.name("test"), Validity { from: now + HOUR, until: now + HOUR * 2 });
    let read = |folder: &Folder, name: &str| std::fs::read_to_string(folder.path(name)).unwrap();
    let pair_of = |stem: &str| {
        vec![("node.pem", read(&folder, &format!("{stem}.pem"))), ("node.key", read(&folder, &format!("{stem}.key")))]
    };
    for (files, words) in [
        (vec![("node.pem", read(&folder, "next.pem"))], "node.key (`tls.key`): it is not the key of"),
        (vec![("node.pem", format!("# a\n\n{}", &read(&folder, "node.pem")[..200]))], "node.pem, line 3"),
        (vec![("node.key", String::new())], "no PEM private key"),
        (vec![("authority.pem", read(&other, "authority.pem"))], "not signed by a trusted root"),
        (vec![("revoked.pem", "text".to_owned())], "no PEM revocation list"),
        (pair_of("gateway"), "lacks the DNS name node.test.scatter.internal"),
        (pair_of("early"), "this host's clock says"),
    ] {
        let before: Vec<_> = files.iter().map(|(name, _)| (*name, read(&folder, name))).collect();
        let write = |files: &[(&str, String)]| {
            files.iter().for_each(|(name, text)| std::fs::write(folder.path(name), text).unwrap())
        };
        write(&files);
        let fault = node.reload().unwrap_err().to_string();
        assert!(fault.contains(words), "{fault}");
        pair(&gateway, &node).await;
        write(&before);
    }
    // A file with a byte order mark and CRLF line endings, as Windows editors save it, is valid.
    std::fs::write(folder.path("node.pem"), format!("\u{feff}{}", read(&folder, "node.pem").replace('\n', "\r\n")))
        .unwrap();
    assert_eq!(node.reload(), Ok(Some(0)));
}

#[tokio::test]
async fn no_ticket_outlives_a_clients_certificate() {
    let folder = Folder::new();
    let (server, identity) = (folder.tls("gateway"), [folder.path("admin.pem"), folder.path("admin.key")]);
    let config = scatter_tls::client::config(Some(&folder.path(issue::AUTHORITY)), Some((&identity[0], &identity[1])));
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
async fn handshakes_that_stand_still_keep_nobody_out() {
    let folder = Folder::new();
    let (node, mut hello) = (folder.tls("node"), Vec::new());
    let config = Arc::new(scatter_tls::client::without_roots());
    rustls::ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap().write_tls(&mut hello).unwrap();
    let mut strangers = Vec::new();
    for said in [&hello[..1], &hello].repeat(150) {
        let ((mut dialled, accepted), node) = (sockets().await, node.clone());
        dialled.write_all(said).await.unwrap();
        strangers.push((dialled, tokio::spawn(async move { node.accept(Port::Peer, accepted).await })));
    }
    pair(&folder.tls("gateway"), &node).await;
    assert!(
        strangers.iter().any(|(_, accept)| !accept.is_finished()),
        "the handshake had to wait for the stalled ones"
    );
}
