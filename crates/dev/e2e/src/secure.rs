//! Certificates and tokens of a cluster, as `scatterctl dev --secure` makes them.

use crate::cluster::{Cluster, Member};
use crate::http::{self, Proof};
use scatter_auth::{starter, token};
use scatter_tls::issue::{self, Authority};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name that clusters have by default.
pub const CLUSTER: &str = "scatter";

/// All on.
pub const ON: [(&str, &str); 3] = [("tls.peers", "require"), ("tls.http", "require"), ("auth.mode", "on")];

/// A folder of files.
pub struct Security {
    folder: PathBuf,
    /// Its authority.
    pub authority: Authority,
}

impl Security {
    /// Makes the folder.
    ///
    /// # Panics
    /// If it cannot be written.
    #[must_use]
    pub fn create(folder: &Path) -> Self {
        let authority = Authority::create(folder, CLUSTER).expect("a root");
        authority.sign_programs(CLUSTER, &issue::LOCAL_HOSTS.map(str::to_owned)).expect("certificates");
        starter::create(folder, token::DAYS).expect("an auth file");
        Self { folder: folder.to_owned(), authority }
    }

    /// A file in it.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// The text of a file in it.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect(name)
    }

    /// Replaces a file in it.
    ///
    /// # Panics
    /// If it cannot be written.
    pub fn write(&self, name: &str, text: &str) {
        issue::write(&self.path(name), text, true).expect(name);
    }

    /// Has a program use these files from its next start on, with these modes.
    pub fn give(&self, member: &mut Member, modes: &[(&str, &str)]) {
        let stem = member.name.split('-').next().unwrap_or_default().to_owned();
        let (certificate, key) = (format!("{stem}.pem"), format!("{stem}.key"));
        for (setting, name) in [
            ("tls.certificate", certificate.as_str()),
            ("tls.key", &key),
            ("tls.authority", issue::AUTHORITY),
            ("tls.revoked", issue::REVOKED),
            ("auth.file", starter::FILE),
        ] {
            member.set(setting, &self.path(name).display().to_string());
        }
        modes.iter().for_each(|(setting, mode)| member.set(setting, mode));
    }

    /// The proof of the operator, who may do everything, with the roots that the folder has at this moment.
    ///
    /// # Panics
    /// If its files are bad.
    #[must_use]
    pub fn operator(&self) -> Proof {
        let tls = scatter_tls::client::config(Some(&self.path(issue::AUTHORITY)), None).expect("roots");
        Proof { tls: Some(Arc::new(tls)), header: Some(self.read("operator.header").trim().to_owned()) }
    }

    /// Has all requests to a cluster's programs go as the operator's.
    pub fn call_as_operator(&self, cluster: &mut Cluster) {
        cluster.members().for_each(|member| http::prove(member.http, self.operator()));
    }
}

impl Cluster {
    /// Founders, a gateway and the admin program with all on; none started.
    #[must_use]
    pub fn prepare_secure(founders: usize) -> (Self, Security) {
        let mut cluster = Self::prepare(founders, &[]);
        let security = Security::create(&cluster.folder().join("security"));
        cluster.prepare_gateway();
        cluster.prepare_admin();
        cluster.members().for_each(|member| security.give(member, &ON));
        security.call_as_operator(&mut cluster);
        (cluster, security)
    }

    /// All its programs, nodes first.
    pub fn members(&mut self) -> impl Iterator<Item = &mut Member> {
        self.nodes.iter_mut().chain(&mut self.gateway).chain(&mut self.admin)
    }

    /// Starts them all, and waits until they are ready.
    pub fn start_all(&mut self) {
        self.members().for_each(Member::start);
        self.members().for_each(Member::wait_ready);
    }

    /// Has them all read their files.
    pub fn hang_up(&mut self) {
        self.members().filter(|member| member.is_running()).for_each(|member| member.process().signal(libc::SIGHUP));
    }
}
