//! Messages for TLS errors. Each gives the cause and the remedy. By itself, rustls would print only the name of an enum
//! variant.

use rustls::pki_types::UnixTime;
use rustls::{
    AlertDescription, CertRevocationListError, CertificateError, Error, ExtendedKeyPurpose, InvalidMessage,
    PeerIncompatible,
};
use std::io;
use std::time::{Duration, UNIX_EPOCH};

/// The key types that the crypto provider supports.
pub(crate) const KEY_TYPES: &str = "RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519";

pub(crate) const MALFORMED: &str = "is not well-formed X.509; check it with `openssl x509 -text` and reissue it";

/// The maximum number of certificate names listed in a message.
const MAX_NAMES: usize = 8;

/// Finds the rustls error in the source chain of `error`.
pub(crate) fn find<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Error> {
    // `io::Error::source` skips the wrapped error itself.
    match error.downcast_ref::<io::Error>() {
        Some(error) => find(error.get_ref()?),
        None => error.downcast_ref().or_else(|| find(error.source()?)),
    }
}

/// Rewords an I/O error that rustls caused, and keeps its kind.
pub(crate) fn io_error(error: io::Error, roots: &str) -> io::Error {
    match find(&error) {
        Some(cause) => io::Error::new(error.kind(), connection(cause, roots)),
        None => error,
    }
}

/// Explains a failed handshake or connection. `roots` names the setting or flag that holds the trusted roots.
pub(crate) fn connection(error: &Error, roots: &str) -> String {
    use PeerIncompatible as Incompatible;
    match error {
        Error::InvalidCertificate(_) | Error::InvalidCertRevocationList(_) => {
            return format!("the other side's certificate {}", certificate(error, roots));
        }
        Error::AlertReceived(description) => return format!("the other side {}", alert(*description)),
        Error::NoCertificatesPresented => {
            return format!("the other side sent no certificate; give it one that is signed by a root in {roots}");
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion) => {
            "the other side does not speak TLS and may speak plain http; check the port and the URL's scheme"
        }
        Error::PeerIncompatible(
            Incompatible::ServerDoesNotSupportTls12Or13
            | Incompatible::ServerTlsVersionIsDisabledByOurConfig
            | Incompatible::SignatureAlgorithmsExtensionRequired
            | Incompatible::SupportedVersionsExtensionRequired
            | Incompatible::Tls12NotOffered
            | Incompatible::Tls12NotOfferedOrEnabled,
        ) => "the other side's TLS version is too old; use TLS 1.3, or at least 1.2 for HTTPS",
        Error::PeerIncompatible(_) => {
            "the two sides share no cipher suite, key exchange or signature scheme; enable ECDHE with AES-GCM or \
             ChaCha20 on the other side, and use a key type that it supports, such as P-256"
        }
        Error::NoApplicationProtocol => "the other side does not offer HTTP/1.1 in ALPN; enable HTTP/1.1 there",
        Error::FailedToGetCurrentTime | Error::FailedToGetRandomBytes => {
            "TLS cannot read the time or random numbers; check this host's clock and system call filter"
        }
        _ => "the other side sent invalid TLS data; check the port, and any proxy or firewall in between",
    }
    .to_owned()
}

/// Describes a TLS alert, as a phrase that follows "the other side".
fn alert(description: AlertDescription) -> String {
    use AlertDescription as Alert;
    match description {
        Alert::UnknownCA => {
            "does not trust the issuer of this side's certificate; add the root to its trusted roots, and append any \
             intermediate certificates to the certificate file here"
        }
        Alert::CertificateExpired => {
            "finds this side's certificate expired or not yet valid; renew it, or correct the clocks"
        }
        Alert::CertificateRevoked => "finds this side's certificate revoked; issue a new one",
        Alert::CertificateRequired => "requires a client certificate; configure one, or check the port",
        Alert::UnsupportedCertificate => {
            "rejects the purpose of this side's certificate; reissue it with extendedKeyUsage=serverAuth,clientAuth"
        }
        Alert::BadCertificate | Alert::CertificateUnknown | Alert::AccessDenied => {
            "rejects this side's certificate; check its issuer, subjectAltName and basicConstraints=CA:false, or read \
             the reason in the other side's log"
        }
        Alert::DecryptError => {
            "cannot verify the signature of this side's certificate; check that it has the current root, and that \
             the certificate is signed with SHA-256 or stronger"
        }
        Alert::ProtocolVersion => "supports none of the offered TLS versions; enable TLS 1.3 there",
        Alert::HandshakeFailure | Alert::InsufficientSecurity => {
            "accepts none of the offered cipher suites, or requires a client certificate; check its TLS settings"
        }
        Alert::UnrecognisedName => "has no certificate for this host name; check the address",
        other => return format!("aborted the connection with TLS alert {}; see its log", u8::from(other)),
    }
    .to_owned()
}

/// Describes a certificate error, as a phrase that follows "the certificate".
pub(crate) fn certificate(error: &Error, roots: &str) -> String {
    use CertificateError as Fault;
    let fault = match error {
        Error::InvalidCertificate(fault) => fault,
        Error::InvalidCertRevocationList(fault) => {
            return format!("cannot be checked: its issuer's list in `tls.revoked` {}", list_signature(fault));
        }
        _ => return MALFORMED.to_owned(),
    };
    let date = |at: &UnixTime| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(at.as_secs()));
    let dates = |verb, at, now| {
        format!("{verb} at {}, and this host's clock says {}; renew it, or correct the clock", date(at), date(now))
    };
    match fault {
        Fault::ExpiredContext { time, not_after } => dates("expired", not_after, time),
        Fault::NotValidYetContext { time, not_before } => dates("becomes valid", not_before, time),
        Fault::Expired | Fault::NotValidYet => "is outside its validity period; renew it".to_owned(),
        Fault::Revoked => "is revoked by `tls.revoked`; issue a new one".to_owned(),
        Fault::UnknownIssuer => format!(
            "is not signed by a trusted root; add its root to {roots}, or append the missing intermediate \
             certificates to it"
        ),
        Fault::BadSignature | Fault::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "has a signature that cannot be verified; check that {roots} holds its root and not another of the same \
             name, and that every key in the chain is {KEY_TYPES}"
        ),
        Fault::UnsupportedSignatureAlgorithmContext { .. } => format!(
            "is signed with an unsupported algorithm, such as SHA-1 or MD5; reissue it with -sha256 (for RSA-PSS \
             also -sigopt rsa_pss_saltlen:digest), from an authority whose key is {KEY_TYPES}"
        ),
        Fault::NotValidForNameContext { expected, presented } => wrong_name(&expected.to_str(), presented),
        Fault::InvalidPurposeContext { required, .. } => format!(
            "does not allow {} authentication; reissue it with extendedKeyUsage=serverAuth,clientAuth",
            if *required == ExtendedKeyPurpose::ClientAuth { "client" } else { "server" }
        ),
        Fault::Other(other) => other.0.downcast_ref().map_or(MALFORMED, constraint).to_owned(),
        _ => MALFORMED.to_owned(),
    }
}

fn wrong_name(expected: &str, presented: &[String]) -> String {
    // webpki formats the names as `DnsName("a.example")` and `IpAddress(192.0.2.1)`.
    let names = presented.iter().filter_map(|name| Some(name.split_once('(')?.1.trim_matches(['"', ')'])));
    let names: Vec<_> = names.take(MAX_NAMES).map(|name| name.escape_default().to_string()).collect();
    if names.is_empty() {
        return format!("has no subjectAltName, and the common name does not count; reissue it for {expected}");
    }
    format!("is for {}, not for {expected}; check the address, or add that name to subjectAltName", names.join(", "))
}

/// Explains the webpki errors for which rustls has no variant of its own.
fn constraint(error: &webpki::Error) -> &'static str {
    use webpki::Error as Fault;
    match error {
        Fault::UnsupportedCertVersion => {
            "is X.509 version 1, which has no extensions; reissue it with a subjectAltName \
             (`openssl x509 -req` needs -extfile or -copy_extensions copy)"
        }
        Fault::CaUsedAsEndEntity => {
            "is marked as an authority (CA:TRUE), the default of `openssl req -x509`; reissue it with \
             -addext basicConstraints=CA:false"
        }
        Fault::EndEntityUsedAsCa => {
            "is signed by a certificate that is not an authority; reissue the signer with basicConstraints=CA:true"
        }
        Fault::PathLenConstraintViolated
        | Fault::MaximumPathDepthExceeded
        | Fault::MaximumPathBuildCallsExceeded
        | Fault::MaximumSignatureChecksExceeded => {
            "has too many intermediate certificates; shorten the chain, or raise `pathlen` of its authorities"
        }
        Fault::NameConstraintViolation => {
            "has a name that its authority's nameConstraints forbid; remove the name, or use another authority"
        }
        Fault::UnsupportedCriticalExtension => {
            "has an unsupported critical extension; reissue it without marking that extension critical"
        }
        Fault::ExtensionValueInvalid => {
            "has a repeated or invalid extension; check it with `openssl x509 -text` and reissue it with each \
             extension once"
        }
        _ => MALFORMED,
    }
}

fn list_signature(error: &CertRevocationListError) -> &'static str {
    match error {
        CertRevocationListError::IssuerInvalidForCrl => {
            "is signed by an authority that may not sign lists; reissue the authority with keyUsage=keyCertSign,cRLSign"
        }
        _ => {
            "has a signature that cannot be verified; regenerate the list with that issuer's key and SHA-256, and \
             give different roots different names"
        }
    }
}

/// Describes why a revocation list cannot be parsed, as a phrase that follows "the revocation list".
pub(crate) fn revocation_list(error: &webpki::Error) -> &'static str {
    use webpki::Error as Fault;
    match error {
        Fault::UnsupportedDeltaCrl
        | Fault::UnsupportedIndirectCrl
        | Fault::UnsupportedRevocationReasonsPartitioning
        | Fault::UnsupportedCrlIssuingDistributionPoint => {
            "is a delta, indirect or partial list; use the authority's complete list"
        }
        Fault::UnsupportedCriticalExtension => "has an unsupported critical extension; regenerate it without that",
        _ => {
            "is version 1, has no extensions or is corrupt; regenerate it as version 2 (`openssl ca -gencrl` \
             needs `crlnumber` in its configuration)"
        }
    }
}
