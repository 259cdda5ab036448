//! Starts and restarts the systems under test, and finds their leaders.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use scatter_testbed::member::Member;
use scatter_testbed::member::{peers, set_founders};
use scatter_testbed::sites::Site;
use serde::{Deserialize, Serialize};

use crate::error::BoxError;
use crate::socket::Credentials;
use crate::{etcd, interrupt, probe};

/// Cluster name used by all benchmarks.
pub const NAME: &str = "bench";

/// Placeholder for the program name in [`Setup::common_settings`].
pub const PROGRAM: &str = "{program}";

/// Initial number of nodes in a replicated system.
pub const NODES: usize = 3;
/// Time limit for a system to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A system under test.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// Three etcd nodes.
    Etcd,
    /// Three Scatter nodes and a gateway.
    Scatter,
    /// Scatter with lease reads, which depend on bounded clock drift.
    ScatterLease,
    /// The bare HTTP server.
    Floor,
}

impl std::fmt::Display for System {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.pad(match self {
            Self::Etcd => "etcd",
            Self::Scatter => "scatter",
            Self::ScatterLease => "scatter-lease",
            Self::Floor => "floor",
        })
    }
}

/// The argument that raises etcd's storage quota to 64 GiB.
pub const LARGE_ETCD_QUOTA: &str = "--quota-backend-bytes=68719476736";

/// The node setting that enables lease reads.
pub const LEASE_READS: &str = "consensus.read_mode=lease";

/// A running system.
pub struct Cluster {
    /// The kind of system.
    pub system: System,
    /// The storage nodes.
    pub nodes: Vec<Member>,
    /// The gateway, if any.
    pub gateway: Option<Member>,
    /// The gateways beyond the first.
    pub more_gateways: Vec<Member>,
    /// The admin server, if any.
    pub admin: Option<Member>,
    /// Peer addresses of the initial nodes. Empty for systems other than Scatter.
    pub seeds: Vec<SocketAddr>,
    /// Credentials of status requests.
    pub operator: Credentials,
    /// Credentials of the load in a comparison.
    pub user: Credentials,
}

/// Deviations of a Scatter cluster from the default setup.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// Settings of the nodes, each as `key=value`.
    pub settings: Vec<String>,
    /// Environment variables of the nodes.
    pub environment: Vec<(String, String)>,
    /// Settings of the gateways.
    pub gateway_settings: Vec<String>,
    /// Number of gateways beyond the first.
    pub more_gateways: usize,
    /// Settings that apply to all Scatter programs. The placeholder [`PROGRAM`] in a setting is replaced by `node`,
    /// `gateway` or `admin`.
    pub common_settings: Vec<String>,
    /// True if an admin server is started too.
    pub admin: bool,
    /// Number of additional nodes to configure for a later start.
    pub spare: usize,
    /// The CPU quota of each node, in percent of a core.
    pub quota: Option<u32>,
    /// Number of initial nodes, if it is not [`NODES`].
    pub founders: Option<usize>,
    /// The sites, which the nodes take in turn. Without sites, the nodes run on loopback.
    pub sites: Vec<Site>,
    /// The zones, which the nodes take in turn. Without zones, all nodes share one.
    pub zones: Vec<String>,
    /// True if each node gets a disk with adjustable latency.
    pub slow_disks: bool,
    /// Credentials of status requests and admin operations. If they include TLS, all of etcd's URLs use `https`.
    pub operator: Credentials,
}

impl Setup {
    /// Creates `count` nodes with their sites and quotas. The name of each is `prefix` and a number.
    fn nodes(&self, program: &Path, prefix: &str, count: usize, dir: &Path) -> Result<Vec<Member>, BoxError> {
        std::fs::create_dir_all(dir).map_err(|error| format!("creating {}: {error}", dir.display()))?;
        let mut sites = self.sites.iter().cycle();
        let node = |number| {
            let mut node = Member::new(program.to_owned(), &format!("{prefix}-{number}"), dir, sites.next())?;
            self.quota.map_or(Ok(()), |percent| node.limit_cpu(percent))?;
            Ok(node)
        };
        (1..=count).map(node).collect()
    }

    /// Sets the cluster name, then `own`, and then the common settings. Registers the operator's credentials.
    fn apply(&self, member: &mut Member, program: &str, own: &[String]) -> Result<(), BoxError> {
        scatter_testbed::http::set_default_credentials(member.http, self.operator.for_probes());
        member.set("cluster.name", NAME);
        for setting in own.iter().chain(&self.common_settings) {
            let (key, value) = setting.split_once('=').ok_or_else(|| format!("`{setting}` is not key=value"))?;
            member.set(key, &value.replace(PROGRAM, program));
        }
        Ok(())
    }
}

/// Paths of the binaries.
#[derive(Clone, Debug)]
pub struct Programs {
    /// Path of the etcd binary.
    pub etcd: PathBuf,
    /// Directory with Scatter's binaries.
    pub scatter: PathBuf,
    /// Path of `scatter-bench`, which also provides the bare HTTP server.
    pub bench: PathBuf,
}

impl Programs {
    /// Names the kind of build. Profile-guided programs have the profile with which they were built beside them.
    pub fn build(&self) -> &'static str {
        if self.scatter.join("profile.profdata").is_file() { "profile-guided release build" } else { "release build" }
    }

    /// Fails if one of the [measured](Self::measured) programs does not exist.
    pub fn check_present(&self) -> Result<(), BoxError> {
        let missing = self.measured().into_iter().find(|program| !program.is_file());
        missing.map_or(Ok(()), |program| Err(format!("{} does not exist", program.display()).into()))
    }

    /// Returns those of Scatter's programs on which results depend, beginning with the node.
    pub fn measured(&self) -> Vec<PathBuf> {
        let names = ["scatter-node", "scatter-gateway", "scatter-admin", "scatterctl"];
        names.iter().map(|name| self.scatter.join(name)).chain([self.bench.clone()]).collect()
    }
}

impl Cluster {
    fn new(system: System, nodes: Vec<Member>, setup: &Setup) -> Self {
        let (operator, user) = (setup.operator.clone(), Credentials::default());
        Self { system, nodes, gateway: None, more_gateways: Vec::new(), admin: None, seeds: Vec::new(), operator, user }
    }

    /// Starts `system` with its data and logs in `dir`, and waits until it is ready.
    pub fn start(system: System, programs: &Programs, dir: &Path) -> Result<Self, BoxError> {
        match system {
            System::Etcd => Self::start_etcd_with(&[], programs, dir),
            System::Scatter => Ok(Self::start_with(&Setup::default(), programs, dir)?.0),
            System::ScatterLease => {
                let setup = Setup { settings: vec![LEASE_READS.to_owned()], ..Setup::default() };
                Ok(Self { system, ..Self::start_with(&setup, programs, dir)?.0 })
            }
            System::Floor => {
                std::fs::create_dir_all(dir)?;
                let mut server = Member::new(programs.bench.clone(), "floor", dir, None)?;
                server.arguments = vec!["floor".into(), format!("--listen={}", server.http)];
                Self::new(system, vec![server], &Setup::default()).launch()
            }
        }
    }

    /// Starts Scatter with `setup`. Returns the cluster and its spare nodes, which join it when they are launched.
    pub fn start_with(setup: &Setup, programs: &Programs, dir: &Path) -> Result<(Self, Vec<Member>), BoxError> {
        let initial = setup.founders.unwrap_or(NODES);
        let mut nodes = setup.nodes(&programs.scatter.join("scatter-node"), "node", initial + setup.spare, dir)?;
        set_founders(&mut nodes[..initial]);
        let (founders, mut zones) = (peers(&nodes[..initial]), setup.zones.iter().cycle());
        for node in &mut nodes {
            node.configure_node(&founders);
            node.set("node.zone", "a");
            setup.apply(node, "node", &setup.settings)?;
            setup.environment.iter().for_each(|(name, value)| node.set_env(name, value));
            if let Some(zone) = zones.next() {
                node.set("node.zone", zone);
            }
            if setup.slow_disks {
                node.attach_disk(dir)?;
            }
        }
        let server = |program: &str, name: &str, own: &[String]| {
            let mut server = Member::new(programs.scatter.join(format!("scatter-{program}")), name, dir, None)?;
            server.configure(&founders);
            setup.apply(&mut server, program, own).map(|()| server)
        };
        let gateway = Some(server("gateway", "gateway", &setup.gateway_settings)?);
        let another = |index| server("gateway", &format!("gateway-{}", index + 2), &setup.gateway_settings);
        let more_gateways = (0..setup.more_gateways).map(another).collect::<Result<_, _>>()?;
        let admin = setup.admin.then(|| server("admin", "admin", &[])).transpose()?;
        let spare = nodes.split_off(initial);
        let seeds = nodes.iter().map(|node| node.peer).collect();
        Ok((Self { gateway, more_gateways, admin, seeds, ..Self::new(System::Scatter, nodes, setup) }.launch()?, spare))
    }

    /// Starts etcd with a storage quota above the default 2 GiB. To save memory, `--snapshot-count` is set to the
    /// default of etcd 3.6.
    pub fn start_large_etcd(programs: &Programs, dir: &Path) -> Result<Self, BoxError> {
        Self::start_etcd_with(&[LARGE_ETCD_QUOTA, "--snapshot-count=10000"], programs, dir)
    }

    /// Starts etcd with the additional arguments `more`.
    pub fn start_etcd_with(more: &[&str], programs: &Programs, dir: &Path) -> Result<Self, BoxError> {
        Self::start_etcd(programs, dir, &Setup::default(), more)
    }

    /// Starts etcd with the number of initial nodes, the sites and the quota of `setup`.
    pub fn start_etcd_as(setup: &Setup, programs: &Programs, dir: &Path) -> Result<Self, BoxError> {
        Self::start_etcd(programs, dir, setup, &[])
    }

    pub(crate) fn start_etcd(programs: &Programs, dir: &Path, setup: &Setup, more: &[&str]) -> Result<Self, BoxError> {
        let mut nodes = setup.nodes(&programs.etcd, "etcd", setup.founders.unwrap_or(NODES), dir)?;
        configure_etcd(&mut nodes, setup.operator.scheme(), more);
        Self::new(System::Etcd, nodes, setup).launch()
    }

    /// Starts another gateway at `site`, and waits until it is ready. `zone` is its setting `client.zone`.
    pub fn start_gateway(
        &self,
        site: &Site,
        zone: Option<&str>,
        programs: &Programs,
        dir: &Path,
    ) -> Result<Member, BoxError> {
        let settings = Vec::from_iter(zone.map(|zone| format!("client.zone={zone}")));
        self.start_server("gateway", site, &Setup::default(), &settings, programs, dir)
    }

    /// Starts another `gateway` or `admin` server at `site`, with the settings `own` and the common ones of `setup`.
    /// Waits until it is ready.
    pub(crate) fn start_server(
        &self,
        program: &str,
        site: &Site,
        setup: &Setup,
        own: &[String],
        programs: &Programs,
        dir: &Path,
    ) -> Result<Member, BoxError> {
        let name = format!("{program}-{}", site.name);
        let mut server = Member::new(programs.scatter.join(format!("scatter-{program}")), &name, dir, Some(site))?;
        server.configure(&Vec::from_iter(self.seeds.iter().map(ToString::to_string)).join(","));
        setup.apply(&mut server, program, own)?;
        server.launch()?;
        server.wait_until(|endpoint| is_ready(self.system, &self.operator, endpoint))?;
        Ok(server)
    }

    fn members(&mut self) -> impl Iterator<Item = &mut Member> {
        self.nodes.iter_mut().chain(&mut self.gateway).chain(&mut self.more_gateways).chain(&mut self.admin)
    }

    fn launch(mut self) -> Result<Self, BoxError> {
        self.members().try_for_each(Member::launch)?;
        self.wait_ready().map(|()| self)
    }

    /// Waits until every server is ready and there is a leader.
    pub fn wait_ready(&mut self) -> Result<(), BoxError> {
        let (system, operator) = (self.system, self.operator.clone());
        for member in self.members() {
            member.wait_until(|endpoint| is_ready(system, &operator, endpoint))?;
        }
        self.leader().map(|_| ())
    }

    /// Waits for a leader and returns its index. Returns 0 for the bare HTTP server.
    pub fn leader(&self) -> Result<usize, BoxError> {
        if self.system == System::Floor {
            return Ok(0);
        }
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        loop {
            if let Some(index) = self.nodes.iter().position(|node| is_leader(self.system, &self.operator, node.http)) {
                return Ok(index);
            }
            if Instant::now() >= deadline {
                return Err(self.nodes[0].report("and its peers elected no leader in time").into());
            }
            interrupt::sleep(POLL_INTERVAL)?;
        }
    }

    /// Returns the client addresses of the nodes.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.http).collect()
    }

    /// Returns all gateways.
    pub fn gateways(&self) -> impl Iterator<Item = &Member> {
        self.gateway.iter().chain(&self.more_gateways)
    }

    /// Returns the process IDs of the nodes, and optionally those of the gateways.
    pub fn pids(&self, with_gateway: bool) -> Vec<u32> {
        self.nodes.iter().chain(self.gateways().filter(|_| with_gateway)).map(Member::pid).collect()
    }
}

fn configure_etcd(nodes: &mut [Member], scheme: &str, more: &[&str]) {
    let members = Vec::from_iter(nodes.iter().map(|node| format!("{}={scheme}://{}", node.name, node.peer))).join(",");
    let fixed = ["--initial-cluster-state=new", "--logger=zap", "--log-outputs=stderr", "--log-level=error"];
    for node in nodes {
        node.arguments = vec![
            format!("--name={}", node.name),
            format!("--data-dir={}", node.data.display()),
            format!("--listen-peer-urls={scheme}://{}", node.peer),
            format!("--initial-advertise-peer-urls={scheme}://{}", node.peer),
            format!("--listen-client-urls={scheme}://{}", node.http),
            format!("--advertise-client-urls={scheme}://{}", node.http),
            format!("--initial-cluster={members}"),
        ];
        node.arguments.extend(fixed.iter().chain(more).map(ToString::to_string));
    }
}

/// Probes a server once. Fails if this program is interrupted.
fn is_ready(system: System, operator: &Credentials, endpoint: SocketAddr) -> io::Result<bool> {
    interrupt::check().map_err(io::Error::other)?;
    Ok(match system {
        System::Etcd => etcd::status_as(operator, endpoint, PROBE_TIMEOUT).is_ok_and(|status| status.leader != 0),
        System::Scatter | System::ScatterLease | System::Floor => {
            probe::get(endpoint, "/readyz", PROBE_TIMEOUT).is_ok_and(|(status, _)| status == 200)
        }
    })
}

fn is_leader(system: System, operator: &Credentials, endpoint: SocketAddr) -> bool {
    match system {
        System::Etcd => etcd::status_as(operator, endpoint, PROBE_TIMEOUT).is_ok_and(|status| {
            status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
        }),
        System::Scatter | System::ScatterLease => probe::get(endpoint, "/v1/status", PROBE_TIMEOUT)
            .is_ok_and(|(status, body)| status == 200 && reports_leader(&body)),
        System::Floor => true,
    }
}

fn reports_leader(body: &[u8]) -> bool {
    let status: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    status["replicas"].as_array().is_some_and(|replicas| replicas.iter().any(|replica| replica["role"] == "leader"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_arguments_list_all_members() {
        let dir = tempfile::tempdir().unwrap();
        let mut nodes = Setup::default().nodes(Path::new("etcd"), "etcd", 2, dir.path()).unwrap();
        configure_etcd(&mut nodes, "http", &[]);
        for argument in [
            "--name=etcd-2".to_owned(),
            format!("--data-dir={}/etcd-2", dir.path().display()),
            format!("--listen-peer-urls=http://{}", nodes[1].peer),
            format!("--initial-cluster=etcd-1=http://{},etcd-2=http://{}", nodes[0].peer, nodes[1].peer),
        ] {
            assert!(nodes[1].arguments.contains(&argument), "{argument}");
        }
    }

    #[test]
    fn leader_is_detected_by_role() {
        let status = |role: &str| format!(r#"{{"node":{{"id":"a"}},"replicas":[{{"group":"1","role":"{role}"}}]}}"#);
        assert!(reports_leader(status("leader").as_bytes()));
        assert!(!reports_leader(status("follower").as_bytes()));
        for garbage in ["", "{}", "[]", r#"{"replicas":[{}]}"#, "\u{0}"] {
            assert!(!reports_leader(garbage.as_bytes()), "{garbage:?}");
        }
    }
}
