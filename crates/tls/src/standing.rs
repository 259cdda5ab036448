//! Connections that rest on a certificate, kept in sight so that they can be cut off.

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

/// The grounds on which a connection was made.
pub(crate) struct Grounds {
    pub(crate) side: Side,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// Certificates are judged as of then: one that has merely expired since goes on.
    pub(crate) at: SystemTime,
    pub(crate) is_cut: AtomicBool,
}

/// All such connections of a program, by their sockets.
#[derive(Clone, Default)]
pub(crate) struct Standing(Arc<Mutex<HashMap<RawFd, Arc<Grounds>>>>);

/// A connection's place among them. It must be dropped before its socket is closed.
pub(crate) struct Place {
    standing: Standing,
    socket: RawFd,
    grounds: Arc<Grounds>,
}

impl Standing {
    pub(crate) fn enter(&self, socket: RawFd, grounds: Grounds) -> Place {
        let grounds = Arc::new(grounds);
        self.0.lock().insert(socket, grounds.clone());
        Place { standing: self.clone(), socket, grounds }
    }

    /// Cuts off the connections that `material` does not trust. Returns how many.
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
            // SAFETY: the socket is open as long as its place is listed, and the list is locked.
            let socket = unsafe { BorrowedFd::borrow_raw(*socket) };
            // This wakes its task. It fails if the other side has gone already.
            drop(SockRef::from(&socket).shutdown(Shutdown::Both));
        }
        true
    }
}

impl Place {
    pub(crate) fn is_cut(&self) -> bool {
        self.grounds.is_cut.load(Ordering::Relaxed)
    }

    /// The connection has another descriptor from here on. The earlier one may be closed afterwards.
    pub(crate) fn move_to(&mut self, socket: RawFd) {
        let mut standing = self.standing.0.lock();
        standing.remove(&std::mem::replace(&mut self.socket, socket));
        standing.insert(socket, self.grounds.clone());
    }

    /// As [`Standing::verify`], for this one.
    pub(crate) fn verify(&self, material: &Material) {
        self.standing.cut_unless_trusted(&self.grounds, material);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.standing.0.lock().remove(&self.socket);
    }
}
