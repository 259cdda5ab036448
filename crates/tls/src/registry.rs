//! Tracks connections authenticated by a certificate, so that a reload can close those that are no longer trusted.

use crate::material::{Material, Side};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use socket2::SockRef;
use std::collections::HashMap;
use std::net::Shutdown;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

/// The certificate chain that authenticated a connection.
pub(crate) struct PeerChain {
    pub(crate) side: Side,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. A reload verifies the certificate chain as of this time, so a connection is not
    /// closed merely because a certificate has since expired.
    pub(crate) at: SystemTime,
    pub(crate) is_distrusted: AtomicBool,
}

/// All certificate-authenticated connections of a program, by file descriptor.
#[derive(Clone, Default)]
pub(crate) struct Registry(Arc<Mutex<HashMap<RawFd, Arc<PeerChain>>>>);

/// A connection's entry in the registry. It must be dropped before the socket is closed.
pub(crate) struct Registration {
    registry: Registry,
    socket: RawFd,
    peer_chain: Arc<PeerChain>,
}

impl Registry {
    pub(crate) fn register(&self, socket: RawFd, peer_chain: PeerChain) -> Registration {
        let peer_chain = Arc::new(peer_chain);
        self.0.lock().insert(socket, peer_chain.clone());
        Registration { registry: self.clone(), socket, peer_chain }
    }

    /// Closes the connections that `material` does not trust, and returns their number.
    pub(crate) fn verify(&self, material: &Material) -> usize {
        let all: Vec<_> = self.0.lock().values().cloned().collect();
        all.iter().filter(|peer_chain| self.close_if_untrusted(peer_chain, material)).count()
    }

    fn close_if_untrusted(&self, peer_chain: &Arc<PeerChain>, material: &Material) -> bool {
        if material.verify(peer_chain.side, &peer_chain.chain, peer_chain.at).is_ok() {
            return false;
        }
        peer_chain.is_distrusted.store(true, Ordering::Relaxed);
        let registry = self.0.lock();
        if let Some((socket, _)) = registry.iter().find(|(_, known)| Arc::ptr_eq(known, peer_chain)) {
            // SAFETY: a socket stays open while it is registered, and the registry is locked.
            let socket = unsafe { BorrowedFd::borrow_raw(*socket) };
            // Shutting down the socket wakes the connection's task. The call fails harmlessly if the peer has already
            // disconnected.
            drop(SockRef::from(&socket).shutdown(Shutdown::Both));
        }
        true
    }
}

impl Registration {
    pub(crate) fn is_distrusted(&self) -> bool {
        self.peer_chain.is_distrusted.load(Ordering::Relaxed)
    }

    /// Registers the connection under a new file descriptor. The old descriptor may be closed afterwards.
    pub(crate) fn move_to(&mut self, socket: RawFd) {
        let mut registry = self.registry.0.lock();
        registry.remove(&std::mem::replace(&mut self.socket, socket));
        registry.insert(socket, self.peer_chain.clone());
    }

    /// Closes this connection if `material` does not trust it.
    pub(crate) fn verify(&self, material: &Material) {
        self.registry.close_if_untrusted(&self.peer_chain, material);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.0.lock().remove(&self.socket);
    }
}
