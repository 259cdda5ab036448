//! Certificate revocation lists (CRLs). A certificate is revoked if any list of its issuer names it.
//!
//! rustls consults only the first list of each issuer, so [`AllLists`] checks the others. Choosing the newest list
//! instead would lose entries: two copies of a CA's directory produce different lists with the same CRL number.

use crate::explain;
use crate::files::{File, FileError};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::collections::HashSet;
use std::sync::Arc;
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};

/// The contents of `tls.revoked`.
#[derive(Default)]
pub(crate) struct Revocations {
    pub(crate) lists: Vec<CertificateRevocationListDer<'static>>,
    /// The revocation lists that rustls ignores: all except the first list of each issuer.
    further: Arc<[CertRevocationList<'static>]>,
}

impl Revocations {
    pub(crate) fn read(file: &File) -> Result<Self, FileError> {
        let (lists, mut issuers, mut further) = (file.revocations()?, HashSet::new(), Vec::new());
        for (der, number) in lists.iter().zip(1..) {
            let fault = |error| file.error(format!("revocation list {number} {}", explain::revocation_list(&error)));
            let list = CertRevocationList::from(OwnedCertRevocationList::from_der(der).map_err(fault)?);
            if !issuers.insert(list.issuer().to_vec()) {
                further.push(list);
            }
        }
        Ok(Self { lists, further: further.into() })
    }

    /// Wraps a verifier that was built with [`Self::lists`], so that the revocation lists that rustls skips are checked
    /// too.
    pub(crate) fn wrap<V: ?Sized>(&self, inner: Arc<V>) -> Arc<AllLists<V>> {
        Arc::new(AllLists { inner, further: self.further.clone() })
    }
}

/// A verifier that also rejects the certificates on the lists that rustls skips. The signatures of those lists are not
/// verified: they come from a local file and can only deny access.
#[derive(Debug)]
pub(crate) struct AllLists<V: ?Sized> {
    inner: Arc<V>,
    further: Arc<[CertRevocationList<'static>]>,
}

impl<V: ?Sized> AllLists<V> {
    fn check(&self, leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        // Skipping certificates that webpki cannot parse is safe: they cannot be part of the chain that was verified.
        for certificate in std::iter::once(leaf).chain(intermediates).flat_map(EndEntityCert::try_from) {
            let mut lists = self.further.iter().filter(|list| list.issuer() == certificate.issuer());
            if lists.any(|list| !matches!(list.find_serial(certificate.serial()), Ok(None))) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

/// Implements the methods that the client and server certificate verifier traits share, by calling the inner verifier.
macro_rules! delegate_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.inner.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.inner.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.inner.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for AllLists<dyn ClientCertVerifier> {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(leaf, intermediates, now)?;
        self.check(leaf, intermediates).map(|()| verified)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    delegate_signatures!();
}

impl ServerCertVerifier for AllLists<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.inner.verify_server_cert(leaf, intermediates, name, ocsp, now)?;
        self.check(leaf, intermediates).map(|()| verified)
    }

    delegate_signatures!();
}
