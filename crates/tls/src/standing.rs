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
pub(crate) struct Grounds {
    pub(crate) side: Side,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. The chain is verified again as of this time, so expiry alone does not close a
    /// connection.
    pub(crate) at: SystemTime,
    pub(crate) is_cut: AtomicBool,
}

/// All certificate-authenticated connections of a program, by file descriptor.
#[derive(Clone, Default)]
pub(crate) struct Standing(Arc<Mutex<HashMap<RawFd, Arc<Grounds>>>>);

/// A connection's entry in the registry. It must be dropped before the socket is closed.
pub(crate) struct Place {
    standing: Standing,
    socket: RawFd,
    grounds: Arc<Grounds>,
}

impl Standing {
    pub(crate) fn register(&self, socket: RawFd, grounds: Grounds) -> Place {
        let grounds = Arc::new(grounds);
        self.0.lock().insert(socket, grounds.clone());
        Place { standing: self.clone(), socket, grounds }
    }

    /// Closes the connections that `material` does not trust, and returns their number.
    pub(crate) fn verify(&self, material: &Material) -> usize {
        let all: Vec<_> = self.0.lock().values().cloned().collect();
        all.iter().filter(|grounds| self.cut_unless_trusted(grounds, material)).count()
    }

    fn cut_unless_trusted(&self, grounds: &Arc<Grounds>, material: &Material) -> bool {
        if material.verify(grounds.side, &grounds.chain, grounds.at).is_ok() {
            return false;
        }
        grounds.is_cut.store(true, Ordering::Relaxed);
        let standing = self.0.lock();
        if let Some((socket, _)) = standing.iter().find(|(_, known)| Arc::ptr_eq(known, grounds)) {
            // SAFETY: a socket stays open while it is registered, and the registry is locked.
            let socket = unsafe { BorrowedFd::borrow_raw(*socket) };
            // The shutdown wakes the connection's task. It fails harmlessly if the peer has already disconnected.
            drop(SockRef::from(&socket).shutdown(Shutdown::Both));
        }
        true
    }
}

impl Place {
    pub(crate) fn is_cut(&self) -> bool {
        self.grounds.is_cut.load(Ordering::Relaxed)
    }

    /// Registers the connection under a new file descriptor. The old descriptor may be closed afterwards.
    pub(crate) fn move_to(&mut self, socket: RawFd) {
        let mut standing = self.standing.0.lock();
        standing.remove(&std::mem::replace(&mut self.socket, socket));
        standing.insert(socket, self.grounds.clone());
    }

    /// Closes this connection if `material` does not trust it.
    pub(crate) fn verify(&self, material: &Material) {
        self.standing.cut_unless_trusted(&self.grounds, material);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.standing.0.lock().remove(&self.socket);
    }
}
