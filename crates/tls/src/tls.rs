//! Accepts and opens TLS connections, and reloads certificates.

use crate::certificate::Validity;
use crate::files::{FileError, is_world_readable};
use crate::handshakes::Handshakes;
use crate::material::{Files, Material, Side};
use crate::peer::Peer;
use crate::registry::{PeerChain, Registry};
use crate::settings::{Mode, Port, TlsSettings};
use crate::stream::Stream;
use crate::{explain, warning};
use arc_swap::ArcSwap;
use rustls::Connection;
use rustls::server::Acceptor;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};
use tokio_util::io::InspectReader;

/// The first byte of a TLS connection. The peer protocol starts with `S`, and HTTP with a letter.
const HANDSHAKE: u8 = 0x16;

/// The timeout for a handshake, counted from its first byte.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to discard input after a failed handshake. Closing with unread input sends a TCP reset, which can destroy
/// the TLS alert in transit.
const LINGER: Duration = Duration::from_millis(200);
const LINGER_BYTES: u64 = 64 << 10;

/// A shared handle to a program's TLS state. By default TLS is off on both ports.
#[derive(Clone, Default)]
pub struct Tls(Arc<Inner>);

#[derive(Default)]
struct Inner {
    settings: TlsSettings,
    cluster: String,
    is_node: bool,
    material: ArcSwap<Material>,
    registry: Registry,
    /// The handshake threads, indexed by [`Port`].
    handshakes: [Handshakes; 2],
    /// Counters of open plaintext connections, indexed by [`Port`]. Each accepted connection holds a clone of the
    /// `Arc`, so the reference count serves as the counter.
    plain: [Arc<()>; 2],
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tls").field(&self.0.settings).finish()
    }
}

impl Tls {
    /// Loads the configured files. An expired or not yet valid certificate is accepted here, and reported by
    /// [`Tls::unusable`].
    pub fn load(settings: &TlsSettings, cluster: &str, is_node: bool) -> Result<Self, FileError> {
        let material = ArcSwap::from_pointee(Material::new(Files::read(settings)?, cluster, is_node)?);
        let (settings, cluster) = (settings.clone(), cluster.to_owned());
        Ok(Self(Arc::new(Inner { settings, cluster, is_node, material, ..Inner::default() })))
    }

    /// Reloads the TLS files, and closes the connections whose certificates are no longer trusted. Returns the number
    /// of closed connections, or `None` if the files are unchanged. On error the previous files stay active.
    pub fn reload(&self) -> Result<Option<usize>, FileError> {
        let (files, before) = (Files::read(&self.0.settings)?, self.0.material.load_full());
        if files == before.files {
            return Ok(None);
        }
        let (material, now) = (Material::new(files, &self.0.cluster, self.0.is_node)?, SystemTime::now());
        let mut new = material.own.iter().filter(|own| before.own.iter().all(|known| known.file != own.file));
        if let Some(own) = new.find(|own| !own.validity.contains(now)) {
            return Err(own.out_of_date(now));
        }
        let material = Arc::new(material);
        self.0.material.store(material.clone());
        Ok(Some(self.0.registry.verify(&material)))
    }

    /// Returns the TLS mode of `port`.
    #[must_use]
    pub fn mode(&self, port: Port) -> Mode {
        self.0.settings.mode(port)
    }

    /// Returns the path and validity period of each certificate that this program presents.
    #[must_use]
    pub fn certificates(&self) -> Vec<(PathBuf, Validity)> {
        self.0.material.load().own.iter().map(|own| (own.file.path.clone(), own.validity)).collect()
    }

    /// Returns an error if one of this program's certificates is expired, not yet valid or revoked.
    #[must_use]
    pub fn unusable(&self) -> Option<FileError> {
        let now = SystemTime::now();
        self.0.material.load().own.iter().find_map(|own| match own.validity.contains(now) {
            false => Some(own.out_of_date(now)),
            true => own.is_revoked.then(|| own.file.error("it is revoked; issue a new one")),
        })
    }

    /// Returns the paths of private keys that are world-readable.
    #[must_use]
    pub fn open_keys(&self) -> Vec<PathBuf> {
        let mut paths: Vec<_> = self.0.material.load().files.keys().map(|key| key.path.clone()).collect();
        paths.dedup();
        paths.retain(|path| is_world_readable(path));
        paths
    }

    /// Returns the number of open inbound plaintext connections on `port`.
    #[must_use]
    pub fn plain_connections(&self, port: Port) -> usize {
        Arc::strong_count(&self.0.plain[port as usize]) - 1
    }

    /// Waits for the first byte of a connection, and performs the handshake if the client speaks TLS.
    ///
    /// A plaintext connection is returned in every mode, so that the caller can reject it with an explanation. The
    /// caller must apply a timeout to the wait for the first byte.
    pub async fn accept(&self, port: Port, socket: TcpStream) -> io::Result<Stream> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [HANDSHAKE] || self.mode(port) == Mode::Off {
            return Ok(Stream::counted(socket, self.0.plain[port as usize].clone()));
        }
        // Boxed so that the handshake state does not enlarge the task of every idle connection.
        Box::pin(self.accept_tls(port, socket)).await
    }

    async fn accept_tls(&self, port: Port, socket: TcpStream) -> io::Result<Stream> {
        let (tls, from) = (self.clone(), socket.peer_addr()?.ip());
        let material = self.0.material.load_full();
        let (side, config) = match port {
            Port::Peer => (Side::PeerClient, material.peers.as_ref().map(|peers| peers.server.clone())),
            Port::Http => (Side::HttpClient, material.http.clone()),
        };
        let config = config.ok_or(io::ErrorKind::Unsupported)?;
        let handshake = async move |socket| {
            let hello = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
            let permit = tls.0.handshakes[port as usize].acquire(from).await?;
            // Yield so that other handshakes make progress, and connections from other IP addresses can queue for a
            // permit.
            tokio::task::yield_now().await;
            let rest = hello.into_stream(config).into_fallible();
            drop(permit);
            match rest.await {
                Ok(stream) => Ok(stream.into_inner()),
                Err((error, socket)) => {
                    drop(tokio::time::timeout(LINGER, discard_input(socket)).await);
                    Err(error)
                }
            }
        };
        let result =
            tokio::time::timeout(HANDSHAKE_TIMEOUT, self.0.handshakes[port as usize].run(socket, handshake)).await?;
        let (socket, tls) = result.map_err(|error| explain::io_error(error, side.roots()))?;
        Ok(self.secured(socket, tls.into(), side, &material))
    }

    /// Sets up an outgoing connection to a node, with TLS unless `tls.peers` is off.
    ///
    /// In `allow` mode, returns `None` if the node closes the connection without sending a byte. Such a node has TLS
    /// off, and the caller should reconnect in plaintext.
    pub async fn connect(&self, socket: TcpStream) -> io::Result<Option<Stream>> {
        let material = self.0.material.load_full();
        let Some(peers) = &material.peers else { return Ok(Some(socket.into())) };
        socket.set_nodelay(true)?;
        let address = socket.peer_addr().ok();
        let (connector, name) = (TlsConnector::from(peers.client.clone()), peers.node.clone());
        let has_answered = Arc::new(AtomicBool::new(false));
        let note = has_answered.clone();
        let handshake = async move |socket| {
            let socket = InspectReader::new(socket, move |read: &[u8]| {
                note.fetch_or(!read.is_empty(), Ordering::Relaxed);
            });
            let (socket, tls) = connector.connect(name, socket).await?.into_inner();
            Ok((socket.into_inner(), tls))
        };
        let closed_silently = |error: &io::Error| {
            use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
            !has_answered.load(Ordering::Relaxed)
                && matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
        };
        let error = match self.0.handshakes[Port::Peer as usize].run(socket, handshake).await {
            Ok((socket, tls)) => return Ok(Some(self.secured(socket, tls.into(), Side::Node, &material))),
            Err(error) if !closed_silently(&error) => explain::io_error(error, Side::Node.roots()),
            Err(_) if self.mode(Port::Peer) == Mode::Allow => return Ok(None),
            Err(_) => io::Error::other("the node closed the connection; check that it is running with `tls.peers` on"),
        };
        warning::dial_failed(address, &error);
        Err(error)
    }

    fn secured(&self, socket: TcpStream, tls: Connection, side: Side, by: &Arc<Material>) -> Stream {
        let peer = tls.peer_certificates().and_then(|chain| {
            let peer = Peer::from_certificate(chain.first()?, (side != Side::HttpClient).then_some(&self.0.cluster));
            let peer_chain =
                PeerChain { side, chain: chain.to_vec(), at: SystemTime::now(), is_distrusted: false.into() };
            let registration = self.0.registry.register(socket.as_raw_fd(), peer_chain);
            // If the certificates were reloaded during the handshake, the reload skipped this connection, which was not
            // registered yet. In that case, verify the connection against the new files now.
            let material = self.0.material.load();
            if !Arc::ptr_eq(&material, by) {
                registration.verify(&material);
            }
            Some((peer, registration))
        });
        Stream::secured(socket, tls, peer)
    }
}

async fn discard_input(mut socket: TcpStream) -> io::Result<u64> {
    socket.shutdown().await?;
    tokio::io::copy(&mut socket.take(LINGER_BYTES), &mut tokio::io::sink()).await
}
