//! A minimal certificate authority (CA), stored in a directory. It issues and revokes certificates.

use crate::certificate::{Summary, Validity};
use crate::files::{File, FileError};
use crate::peer::{Program, check_cluster};
use crate::replace::Replacement;
use base64::Engine as _;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType,
    SerialNumber,
};
use rustls::pki_types::ServerName;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

pub use crate::replace::write;

/// The file name of the root certificate.
pub const AUTHORITY: &str = "authority.pem";
/// The file name of the CA's private key, which servers do not need.
pub const AUTHORITY_KEY: &str = "authority.key";
/// The file name of the certificate revocation list (CRL).
pub const REVOKED: &str = "revoked.pem";

/// The loopback host name and addresses.
pub const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The default lifetime of a certificate in days.
pub const DEFAULT_LIFETIME_DAYS: u64 = 365;
const ROOT_DAYS: u64 = 3652;
const DAY: u64 = 86_400;

const UNSUPPORTED_ROOT: &str =
    "scatterctl does not support this root's subject or extensions; sign and revoke with the tool that made it";

/// Returns a validity period of about `days` days. It starts a day early to tolerate slow clocks. The end is moved to
/// noon UTC on the next Wednesday, so that certificates expire on a working day.
#[must_use]
pub fn validity(now: SystemTime, days: u64) -> Validity {
    let last = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / DAY + days;
    // The first day of 1970 was a Thursday.
    let wednesday = last + (6 - last % 7);
    Validity {
        from: now - Duration::from_secs(DAY),
        until: UNIX_EPOCH + Duration::from_secs(wednesday * DAY + DAY / 2),
    }
}

/// A root certificate with its private key.
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    root: Summary,
}

impl Authority {
    /// Creates a CA with an empty revocation list. Fails if the directory already holds a CA.
    pub fn create(directory: &Path, cluster: &str) -> Result<Self, FileError> {
        let fault = |fault: &dyn std::fmt::Display| FileError::new(None, directory, fault);
        check_cluster(cluster).map_err(|error| fault(&error))?;
        if [AUTHORITY, AUTHORITY_KEY].iter().any(|name| directory.join(name).exists()) {
            return Err(fault(&"it already contains a certificate authority, which was not overwritten"));
        }
        std::fs::create_dir_all(directory).map_err(|error| fault(&error))?;
        // Revocation lists are matched to root certificates by name. The random suffix gives each root of the same
        // cluster a distinct name.
        let name = format!("Scatter {cluster} authority {:08x}", rand::random::<u32>());
        let mut params = params(&name, validity(SystemTime::now(), ROOT_DAYS));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(|error| fault(&error))?;
        let root = params.self_signed(&key).map_err(|error| fault(&error))?;
        write(&directory.join(AUTHORITY_KEY), &key.serialize_pem(), true)?;
        write(&directory.join(AUTHORITY), &root.pem(), false)?;
        let authority = Self::open(directory)?;
        authority.write_list(BTreeMap::new(), "")?;
        Ok(authority)
    }

    /// Opens the CA in a directory. If the CA's certificate file has several root certificates, uses the first that
    /// matches the private key.
    pub fn open(directory: &Path) -> Result<Self, FileError> {
        let (roots, key) =
            (File::read(None, &directory.join(AUTHORITY))?, File::read(None, &directory.join(AUTHORITY_KEY))?);
        let pair = KeyPair::try_from(&key.key()?).map_err(|_| key.unsupported_key())?;
        let public = pair.public_key_raw();
        let der = roots.certificates()?.into_iter().find(|der| der.windows(public.len()).any(|part| part == public));
        let der = der.ok_or_else(|| {
            key.error(format!("it is not the key of {}; use the matching pair", roots.path.display()))
        })?;
        let root = Summary::from_der(&der).ok_or_else(|| roots.malformed())?;
        if repeats_an_attribute(&der) {
            return Err(roots.error(UNSUPPORTED_ROOT));
        }
        let issuer = Issuer::from_ca_cert_der(&der, pair).map_err(|_| roots.error(UNSUPPORTED_ROOT))?;
        Ok(Self { directory: directory.to_owned(), issuer, root })
    }

    /// Returns the cluster name from the root's subject, if [`Self::create`] made the root.
    #[must_use]
    pub fn cluster(&self) -> Option<&str> {
        Some(self.root.subject.strip_prefix("CN=Scatter ")?.split_once(" authority ")?.0)
    }

    /// Issues certificates for the node, gateway and admin programs (`node.pem`, `node.key` and so on). Each is also
    /// valid for `hosts`.
    pub fn sign_programs(&self, cluster: &str, hosts: &[String]) -> Result<(), FileError> {
        Program::ALL.into_iter().try_for_each(|program| {
            let names = [&[program.name(cluster)], hosts].concat();
            self.sign(program.label(), &names, validity(SystemTime::now(), DEFAULT_LIFETIME_DAYS)).map(drop)
        })
    }

    /// Issues one certificate, usable by both a server and a client, for `names` (DNS names, IP addresses or URIs).
    /// Writes `STEM.key` and `STEM.pem`, and returns the certificate's path.
    pub fn sign(&self, stem: &str, names: &[String], validity: Validity) -> Result<PathBuf, FileError> {
        let [path, key_path] = ["pem", "key"].map(|end| self.directory.join(format!("{stem}.{end}")));
        let fault = |fault: &dyn std::fmt::Display| FileError::new(None, &path, fault);
        if stem.is_empty() || stem.contains('/') || [AUTHORITY, REVOKED].contains(&format!("{stem}.pem").as_str()) {
            return Err(fault(&"this file name is invalid or reserved"));
        }
        let mut params = params(names.first().map_or(stem, String::as_str), validity);
        for name in names {
            params.subject_alt_names.push(alternative_name(name).map_err(|error| fault(&error))?);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        let key = KeyPair::generate().map_err(|error| fault(&error))?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(|error| fault(&error))?;
        // Prepare both files before replacing either: a new key with the old certificate would be unusable.
        let files = [
            Replacement::prepare(&key_path, &key.serialize_pem(), true)?,
            Replacement::prepare(&path, &certificate.pem(), false)?,
        ];
        files.into_iter().try_for_each(Replacement::commit)?;
        Ok(path)
    }

    /// Revokes the certificate at `path`, and returns the number of certificates that this CA has revoked. Merges this
    /// CA's revocation lists into one, and keeps the lists of other CAs.
    pub fn revoke(&self, path: &Path) -> Result<usize, FileError> {
        let certificate = Summary::read(path)?.swap_remove(0);
        if certificate.issuer != self.root.subject || certificate.is_authority {
            return Err(FileError::new(None, path, "it is not a leaf certificate signed by this authority"));
        }
        let (file, mut revoked, mut others) = (self.directory.join(REVOKED), BTreeMap::new(), String::new());
        if file.exists() {
            let file = File::read(None, &file)?;
            for der in file.revocations()? {
                let (_, list) = CertificateRevocationList::from_der(&der)
                    .map_err(|_| file.error("a revocation list in it is corrupt; restore the file from a copy"))?;
                if list.issuer().to_string() != self.root.subject {
                    others.push_str(&list_as_pem(&der));
                    continue;
                }
                let entries = list.iter_revoked_certificates();
                revoked.extend(entries.map(|entry| (entry.raw_serial().to_vec(), entry.revocation_date.to_datetime())));
            }
        }
        revoked.entry(certificate.serial).or_insert_with(|| SystemTime::now().into());
        let count = revoked.len();
        self.write_list(revoked, &others).map(|()| count)
    }

    fn write_list(&self, revoked: BTreeMap<Vec<u8>, time::OffsetDateTime>, others: &str) -> Result<(), FileError> {
        let path = self.directory.join(REVOKED);
        let entry = |(serial, at): (Vec<u8>, _)| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: at,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: (SystemTime::now() - Duration::from_secs(DAY)).into(),
            next_update: self.root.validity.until.into(),
            crl_number: SerialNumber::from(revoked.len() as u64 + 1),
            issuing_distribution_point: None,
            revoked_certs: revoked.into_iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.issuer).and_then(|list| list.pem());
        let list = list.map_err(|error| {
            let fault = match error {
                rcgen::Error::IssuerNotCrlSigner => {
                    "it may not sign lists; reissue it with keyUsage=keyCertSign,cRLSign"
                }
                rcgen::Error::InvalidCrlNextUpdate => "it has expired; replace the root",
                _ => UNSUPPORTED_ROOT,
            };
            FileError::new(None, &self.directory.join(AUTHORITY), fault)
        })?;
        write(&path, &(list + others), false)
    }
}

/// Returns true if the subject repeats an attribute, as in `DC=com, DC=example`. Such a root is unsupported, because
/// the `rcgen` crate keeps only one value per attribute. `rcgen` would write an issuer name that differs from the
/// root's subject, and the revocation list would silently match no certificate.
fn repeats_an_attribute(der: &[u8]) -> bool {
    let Ok((_, root)) = X509Certificate::from_der(der) else { return false };
    let mut seen = HashSet::new();
    !root.subject().iter_attributes().all(|attribute| seen.insert(attribute.attr_type()))
}

fn list_as_pem(der: &[u8]) -> String {
    /// The bytes in a PEM line of 64 characters.
    const LINE_BYTES: usize = 48;
    let lines = der.chunks(LINE_BYTES).map(|line| base64::engine::general_purpose::STANDARD.encode(line) + "\n");
    format!("-----BEGIN X509 CRL-----\n{}-----END X509 CRL-----\n", lines.collect::<String>())
}

fn params(name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (validity.from.into(), validity.until.into());
    params
}

/// Checks that `name` is a valid subject alternative name.
pub fn check_name(name: &str) -> Result<(), String> {
    alternative_name(name).map(drop)
}

fn alternative_name(name: &str) -> Result<SanType, String> {
    parse_alternative_name(name).ok_or_else(|| format!("`{name}` is not a DNS name, IP address or URI"))
}

fn parse_alternative_name(name: &str) -> Option<SanType> {
    if let Ok(address) = name.parse() {
        return Some(SanType::IpAddress(address));
    }
    if name.contains("://") {
        return name.try_into().ok().map(SanType::URI);
    }
    ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).ok()?;
    name.try_into().ok().map(SanType::DnsName)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_expires_on_wednesday_noon() {
        for (now, until) in
            [("2026-12-26T01:00:00Z", "2027-12-29T12:00:00Z"), ("2026-12-30T23:00:00Z", "2028-01-05T12:00:00Z")]
        {
            let [now, until] = [now, until].map(|text| humantime::parse_rfc3339(text).expect("a date"));
            assert_eq!(validity(now, DEFAULT_LIFETIME_DAYS), Validity { from: now - Duration::from_secs(DAY), until });
        }
    }
}
