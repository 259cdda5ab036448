//! Extracts the X.509 certificate fields needed for diagnostics and authentication.

use crate::files::{File, FileError};
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::time::ASN1Time;

/// The validity period of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    /// The start of the period (`notBefore`).
    pub from: SystemTime,
    /// The inclusive end of the period (`notAfter`).
    pub until: SystemTime,
}

impl Validity {
    /// Returns true if `now` is within the certificate's validity period.
    #[must_use]
    pub fn contains(self, now: SystemTime) -> bool {
        (self.from..=self.until).contains(&now)
    }

    /// Returns the fraction of the certificate's validity period that remains, from 0 to 1.
    #[must_use]
    pub fn left(self, now: SystemTime) -> f64 {
        let seconds = |from| self.until.duration_since(from).unwrap_or_default().as_secs_f64();
        (seconds(now) / seconds(self.from).max(1.0)).min(1.0)
    }

    /// Formats the validity period together with the current time, so that a wrong clock is easy to spot.
    #[must_use]
    pub fn beside(self, now: SystemTime) -> String {
        format!("valid {self}, and this host's clock says {}", humantime::format_rfc3339_seconds(now))
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, until] = [self.from, self.until].map(humantime::format_rfc3339_seconds);
        write!(f, "from {from} to {until}")
    }
}

/// The main fields of a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The subject name.
    pub subject: String,
    /// The issuer name.
    pub issuer: String,
    /// The serial number, which revocation lists refer to.
    pub serial: Vec<u8>,
    /// The subject alternative names: lower-case DNS names, URIs and IP addresses.
    pub names: Vec<String>,
    /// The validity period.
    pub validity: Validity,
    /// True for a CA certificate.
    pub is_authority: bool,
}

impl Summary {
    /// Reads all certificates in a PEM file. Fails if there are none.
    pub fn read(path: &Path) -> Result<Vec<Self>, FileError> {
        let file = File::read(None, path)?;
        file.certificates()?.iter().map(|der| Self::from_der(der).ok_or_else(|| file.malformed())).collect()
    }

    pub(crate) fn from_der(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let names = names.iter().flat_map(|names| &names.value.general_names).filter_map(name).collect();
        let moment = |time: ASN1Time| UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
        let validity = certificate.validity();
        Some(Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            serial: certificate.raw_serial().to_vec(),
            names,
            validity: Validity { from: moment(validity.not_before), until: moment(validity.not_after) },
            is_authority: certificate.is_ca(),
        })
    }
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let short = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            short.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}
