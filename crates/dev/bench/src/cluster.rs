//! Starts and restarts the systems under test, and finds their leaders.

mod config;

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use scatter_testbed::disk::SlowDisk;
use scatter_testbed::sites::Site;
use serde::{Deserialize, Serialize};

use crate::interrupt::{self, Interrupted};
use crate::process::Server;
use crate::quota::Quota;
use crate::{etcd, probe};
pub use config::NAME;
use config::{GatewayFile, NodeFile, etcd_arguments};

/// Placeholder for the program name in [`Setup::common_settings`].
pub const PROGRAM: &str = "{program}";

/// Initial number of nodes in a replicated system.
pub const NODES: usize = 3;
/// Time limit for a system to become ready or to elect a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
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

/// A failure to start or run a cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A file, socket or process operation failed.
    #[error("{what}: {error}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The underlying error.
        error: std::io::Error,
    },
    /// A configuration file could not be serialised.
    #[error("configuration: {0}")]
    Configuration(#[from] toml::ser::Error),
    /// A server exited unexpectedly.
    #[error("{name} exited unexpectedly; its log ends with:\n{log_tail}")]
    Exited {
        /// Server name.
        name: String,
        /// Last lines of the server's log.
        log_tail: String,
    },
    /// A server did not become ready, or a system has no leader.
    #[error("{name} is not ready after {} s: {reason}; its log ends with:\n{log_tail}", READY_TIMEOUT.as_secs())]
    NotReady {
        /// Server name.
        name: String,
        /// The unmet condition.
        reason: &'static str,
        /// Last lines of the server's log.
        log_tail: String,
    },
    /// SIGINT or SIGTERM was received.
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

fn io_error(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> ClusterError {
    let what = what.into();
    move |error| ClusterError::Io { what, error }
}

/// The command that starts or restarts a server.
#[derive(Clone, Debug)]
struct Launch {
    name: String,
    program: PathBuf,
    arguments: Vec<OsString>,
    log: PathBuf,
    quota: Option<Arc<Quota>>,
    site: Option<Site>,
    disk: Option<Arc<SlowDisk>>,
}

impl Launch {
    fn start(&self) -> Result<Server, ClusterError> {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).envs(self.disk.iter().flat_map(|disk| disk.environment()));
        if let Some(quota) = &self.quota {
            quota.confine(&mut command).map_err(io_error("opening a cgroup"))?;
        }
        if let Some(site) = &self.site {
            site.confine(&mut command);
        }
        Server::start(&self.name, command, &self.log).map_err(io_error(format!("starting {}", self.program.display())))
    }
}

/// A running server.
pub struct Member {
    /// The process.
    pub server: Server,
    /// Holds the server's cgroup. This field must be dropped after `server`, because only an empty cgroup can be
    /// removed.
    launch: Launch,
    /// Address for client requests.
    pub endpoint: SocketAddr,
}

impl Member {
    fn start(launch: Launch, endpoint: SocketAddr) -> Result<Self, ClusterError> {
        Ok(Self { server: launch.start()?, launch, endpoint })
    }

    /// Kills the server if it is still running, then starts it with the same arguments.
    pub fn restart(&mut self) -> Result<(), ClusterError> {
        self.server.kill().map_err(io_error("killing a server"))?;
        self.server = self.launch.start()?;
        Ok(())
    }

    /// Returns the server's CPU quota, if any.
    pub fn quota(&self) -> Option<&Quota> {
        self.launch.quota.as_deref()
    }

    /// Returns the disk that [`Setup::slow_disks`] gave the node.
    pub fn disk(&self) -> Result<&SlowDisk, &'static str> {
        self.launch.disk.as_deref().ok_or("the server has no slow disk")
    }

    fn wait_ready(&mut self, system: System, deadline: Instant) -> Result<(), ClusterError> {
        while !is_ready(system, self.endpoint) {
            if self.server.exit_status().is_some() {
                return Err(ClusterError::Exited { name: self.launch.name.clone(), log_tail: self.server.log_tail() });
            }
            if Instant::now() >= deadline {
                return Err(self.not_ready("the readiness check fails"));
            }
            interrupt::sleep(POLL_INTERVAL)?;
        }
        Ok(())
    }

    fn not_ready(&self, reason: &'static str) -> ClusterError {
        ClusterError::NotReady { name: self.launch.name.clone(), reason, log_tail: self.server.log_tail() }
    }
}

/// A node that is configured but not started.
pub struct Spare {
    launch: Launch,
    endpoint: SocketAddr,
}

impl Spare {
    /// Returns the node's CPU quota, if any.
    pub fn quota(&self) -> Option<&Quota> {
        self.launch.quota.as_deref()
    }

    /// Starts the node, which joins the cluster through its seeds.
    pub fn start(self) -> Result<Member, ClusterError> {
        Member::start(self.launch, self.endpoint)
    }
}

/// A running system.
pub struct Cluster {
    /// The kind of system.
    pub system: System,
    /// The storage nodes.
    pub nodes: Vec<Member>,
    /// The gateway, if any.
    pub gateway: Option<Member>,
    /// The admin server, if any.
    pub admin: Option<Member>,
    /// Peer addresses of the initial nodes. Empty for systems other than Scatter.
    pub seeds: Vec<SocketAddr>,
}

/// Deviations of a Scatter cluster from the default setup.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// Settings of the nodes, each as `key=value`.
    pub settings: Vec<String>,
    /// Settings that apply to all Scatter programs. The placeholder [`PROGRAM`] in a setting is replaced by `node`,
    /// `gateway` or `admin`.
    pub common_settings: Vec<String>,
    /// True if an admin server is started too.
    pub admin: bool,
    /// Number of additional nodes to configure for a later start.
    pub spare: usize,
    /// The CPU quota of each node, in percent of a core.
    pub quota: Option<u32>,
    /// Directory with the binaries of another release, used for the first node and the gateway.
    pub older: Option<PathBuf>,
    /// Number of initial nodes, if it is not [`NODES`].
    pub founders: Option<usize>,
    /// The sites, which the nodes take in turn. Without sites, the nodes run on loopback.
    pub sites: Vec<Site>,
    /// The zones, which the nodes take in turn. Without zones, all nodes share one.
    pub zones: Vec<String>,
    /// True if each node gets a disk with adjustable latency.
    pub slow_disks: bool,
}

impl Setup {
    fn site(&self, node: usize) -> Option<Site> {
        self.sites.iter().cycle().nth(node).cloned()
    }

    /// Moves one loopback address for each node to that node's site.
    fn at_sites(&self, ports: &[SocketAddr]) -> Vec<SocketAddr> {
        let place = |(node, port): (usize, &SocketAddr)| {
            self.site(node).map_or(*port, |site| (site.address, port.port()).into())
        };
        ports.iter().enumerate().map(place).collect()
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

impl Cluster {
    /// Starts `system` with its data and logs in `dir`, and waits until it is ready.
    pub fn start(system: System, programs: &Programs, dir: &Path) -> Result<Self, ClusterError> {
        std::fs::create_dir_all(dir).map_err(io_error(format!("creating {}", dir.display())))?;
        let mut cluster = match system {
            System::Etcd => Self::start_etcd(programs, dir, &Setup::default(), &[])?,
            System::Scatter => Self::start_scatter(programs, dir, &Setup::default())?.0,
            System::ScatterLease => {
                let setup = Setup { settings: vec![LEASE_READS.to_owned()], ..Setup::default() };
                Self { system, ..Self::start_scatter(programs, dir, &setup)?.0 }
            }
            System::Floor => Self::start_floor(programs, dir)?,
        };
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Starts Scatter with `setup`. Returns the cluster and its spare nodes.
    pub fn start_with(setup: &Setup, programs: &Programs, dir: &Path) -> Result<(Self, Vec<Spare>), ClusterError> {
        std::fs::create_dir_all(dir).map_err(io_error(format!("creating {}", dir.display())))?;
        let (mut cluster, spare) = Self::start_scatter(programs, dir, setup)?;
        cluster.wait_ready()?;
        Ok((cluster, spare))
    }

    /// Starts etcd with a storage quota above the default 2 GiB. To save memory, `--snapshot-count` is set to the
    /// default of etcd 3.6.
    pub fn start_large_etcd(programs: &Programs, dir: &Path) -> Result<Self, ClusterError> {
        Self::start_etcd_with(&[LARGE_ETCD_QUOTA, "--snapshot-count=10000"], programs, dir)
    }

    /// Starts etcd with the additional arguments `more`.
    pub fn start_etcd_with(more: &[&str], programs: &Programs, dir: &Path) -> Result<Self, ClusterError> {
        std::fs::create_dir_all(dir).map_err(io_error(format!("creating {}", dir.display())))?;
        let mut cluster = Self::start_etcd(programs, dir, &Setup::default(), more)?;
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Starts an etcd of `members` nodes, each with a CPU quota of `percent` of a core.
    pub fn start_etcd_under_quota(
        programs: &Programs,
        dir: &Path,
        members: usize,
        percent: u32,
    ) -> Result<Self, ClusterError> {
        Self::start_etcd_as(&Setup { founders: Some(members), quota: Some(percent), ..Setup::default() }, programs, dir)
    }

    /// Starts etcd with the number of initial nodes, the sites and the quota of `setup`.
    pub fn start_etcd_as(setup: &Setup, programs: &Programs, dir: &Path) -> Result<Self, ClusterError> {
        std::fs::create_dir_all(dir).map_err(io_error(format!("creating {}", dir.display())))?;
        let mut cluster = Self::start_etcd(programs, dir, setup, &[])?;
        cluster.wait_ready()?;
        Ok(cluster)
    }

    fn start_etcd(programs: &Programs, dir: &Path, setup: &Setup, more: &[&str]) -> Result<Self, ClusterError> {
        let members = setup.founders.unwrap_or(NODES);
        let ports = free_ports(members * 2)?;
        let (peers, clients) = (setup.at_sites(&ports[..members]), setup.at_sites(&ports[members..]));
        let mut nodes = Vec::new();
        for (index, &client) in clients.iter().enumerate() {
            let name = format!("etcd-{}", index + 1);
            let mut arguments = etcd_arguments(index, &peers, client, &dir.join(&name));
            arguments.extend(more.iter().map(OsString::from));
            let log = dir.join(format!("{name}.log"));
            let (quota, site) = (quota(setup.quota)?, setup.site(index));
            let launch = Launch { arguments, program: programs.etcd.clone(), log, name, quota, site, disk: None };
            nodes.push(Member::start(launch, client)?);
        }
        Ok(Self { system: System::Etcd, nodes, gateway: None, admin: None, seeds: Vec::new() })
    }

    fn start_scatter(programs: &Programs, dir: &Path, setup: &Setup) -> Result<(Self, Vec<Spare>), ClusterError> {
        let initial = setup.founders.unwrap_or(NODES);
        let count = initial + setup.spare;
        let ports = free_ports(count * 2 + 2)?;
        let (peers, https) = (setup.at_sites(&ports[..count]), setup.at_sites(&ports[count..count * 2]));
        let founders = &peers[..initial];
        let set = |program: &str, own: &[String]| -> Vec<OsString> {
            let all = own.iter().chain(&setup.common_settings);
            all.flat_map(|setting| ["--set".into(), setting.replace(PROGRAM, program).into()]).collect()
        };
        let older = setup.older.clone().map(|scatter| Programs { scatter, ..programs.clone() });
        let older_if = |wanted: bool| older.as_ref().filter(|_| wanted).unwrap_or(programs);
        let mut nodes = Vec::new();
        let mut spare = Vec::new();
        for (index, &http) in https.iter().enumerate() {
            let name = format!("node-{}", index + 1);
            let file = NodeFile::new(dir.join(&name), peers[index], founders, http, index < initial);
            let mut launch = configured(older_if(index == 0), "scatter-node", &name, &toml::to_string(&file)?, dir)?;
            launch.arguments.extend(set("node", &setup.settings));
            if let Some(zone) = setup.zones.iter().cycle().nth(index) {
                launch.arguments.extend(["--set".into(), format!("node.zone={zone}").into()]);
            }
            launch.quota = quota(setup.quota)?;
            launch.site = setup.site(index);
            if setup.slow_disks {
                launch.disk = Some(Arc::new(SlowDisk::new(dir, &name).map_err(io_error("creating a slow disk"))?));
            }
            if index < initial {
                nodes.push(Member::start(launch, http)?);
            } else {
                spare.push(Spare { launch, endpoint: http });
            }
        }
        let start = |name: &str, port| {
            let text = toml::to_string(&GatewayFile::new(port, founders))?;
            let mut launch = configured(older_if(name == "gateway"), &format!("scatter-{name}"), name, &text, dir)?;
            launch.arguments.extend(set(name, &[]));
            Member::start(launch, port)
        };
        let gateway = Some(start("gateway", ports[count * 2])?);
        let admin = if setup.admin { Some(start("admin", ports[count * 2 + 1])?) } else { None };
        Ok((Self { system: System::Scatter, nodes, gateway, admin, seeds: founders.to_vec() }, spare))
    }

    /// Starts another gateway at `site`, and waits until it is ready. `zone` is its setting `client.zone`.
    pub fn start_gateway(
        &self,
        site: &Site,
        zone: Option<&str>,
        programs: &Programs,
        dir: &Path,
    ) -> Result<Member, ClusterError> {
        let endpoint = site.run(|| TcpListener::bind((site.address, 0))?.local_addr());
        let endpoint = endpoint.and_then(|bound| bound).map_err(io_error("looking for a free port"))?;
        let text = toml::to_string(&GatewayFile::new(endpoint, &self.seeds))?;
        let mut launch = configured(programs, "scatter-gateway", &format!("gateway-{}", site.name), &text, dir)?;
        launch.arguments.extend(zone.iter().flat_map(|zone| ["--set".into(), format!("client.zone={zone}").into()]));
        launch.site = Some(site.clone());
        let mut gateway = Member::start(launch, endpoint)?;
        gateway.wait_ready(self.system, Instant::now() + READY_TIMEOUT)?;
        Ok(gateway)
    }

    fn start_floor(programs: &Programs, dir: &Path) -> Result<Self, ClusterError> {
        let port = free_ports(1)?[0];
        let launch = Launch {
            name: "floor".into(),
            program: programs.bench.clone(),
            arguments: vec!["floor".into(), "--listen".into(), port.to_string().into()],
            log: dir.join("floor.log"),
            quota: None,
            site: None,
            disk: None,
        };
        let nodes = vec![Member::start(launch, port)?];
        Ok(Self { system: System::Floor, nodes, gateway: None, admin: None, seeds: Vec::new() })
    }

    /// Waits until every server is ready and there is a leader.
    pub fn wait_ready(&mut self) -> Result<(), ClusterError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        let system = self.system;
        for member in self.nodes.iter_mut().chain(&mut self.gateway).chain(&mut self.admin) {
            member.wait_ready(system, deadline)?;
        }
        self.leader().map(|_| ())
    }

    /// Waits for a leader and returns its index. Returns 0 for the bare HTTP server.
    pub fn leader(&self) -> Result<usize, ClusterError> {
        if self.system == System::Floor {
            return Ok(0);
        }
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            if let Some(index) = self.nodes.iter().position(|node| is_leader(self.system, node.endpoint)) {
                return Ok(index);
            }
            if Instant::now() >= deadline {
                return Err(self.nodes[0].not_ready("there is no leader"));
            }
            interrupt::sleep(POLL_INTERVAL)?;
        }
    }

    /// Returns the client addresses of the nodes.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.endpoint).collect()
    }

    /// Returns the process IDs of the nodes, and optionally that of the gateway.
    pub fn pids(&self, with_gateway: bool) -> Vec<u32> {
        let gateway = self.gateway.iter().filter(|_| with_gateway);
        self.nodes.iter().chain(gateway).map(|member| member.server.pid()).collect()
    }
}

fn configured(programs: &Programs, program: &str, name: &str, text: &str, dir: &Path) -> Result<Launch, ClusterError> {
    let file = dir.join(format!("{name}.toml"));
    std::fs::write(&file, text).map_err(io_error(format!("writing {}", file.display())))?;
    Ok(Launch {
        name: name.to_owned(),
        program: programs.scatter.join(program),
        arguments: vec!["--config".into(), file.into()],
        log: dir.join(format!("{name}.log")),
        quota: None,
        site: None,
        disk: None,
    })
}

fn quota(percent: Option<u32>) -> Result<Option<Arc<Quota>>, ClusterError> {
    percent.map(|percent| Quota::new(percent).map(Arc::new)).transpose().map_err(io_error("setting a CPU quota"))
}

fn is_ready(system: System, endpoint: SocketAddr) -> bool {
    match system {
        System::Etcd => etcd::status(endpoint, PROBE_TIMEOUT).is_ok_and(|status| status.leader != 0),
        System::Scatter | System::ScatterLease | System::Floor => {
            probe::get(endpoint, "/readyz", PROBE_TIMEOUT).is_ok_and(|(status, _)| status == 200)
        }
    }
}

fn is_leader(system: System, endpoint: SocketAddr) -> bool {
    match system {
        System::Etcd => etcd::status(endpoint, PROBE_TIMEOUT).is_ok_and(|status| {
            status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
        }),
        System::Scatter | System::ScatterLease => probe::get(endpoint, "/v1/status", PROBE_TIMEOUT)
            .is_ok_and(|(status, body)| status == 200 && reports_leader(&body)),
        System::Floor => true,
    }
}

/// The fields of `/v1/status` that identify a leader.
#[derive(Deserialize)]
struct NodeStatus {
    replicas: Vec<ReplicaStatus>,
}

#[derive(Deserialize)]
struct ReplicaStatus {
    role: String,
}

fn reports_leader(body: &[u8]) -> bool {
    serde_json::from_slice::<NodeStatus>(body)
        .is_ok_and(|status| status.replicas.iter().any(|replica| replica.role == "leader"))
}

/// Returns unused loopback ports. All are bound at the same time, so they are distinct.
fn free_ports(count: usize) -> Result<Vec<SocketAddr>, ClusterError> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(io_error("looking for a free port"));
    let listeners = (0..count).map(|_| bind()).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|listener| listener.local_addr().map_err(io_error("looking for a free port"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_differ() {
        let mut ports = free_ports(7).unwrap();
        ports.sort();
        ports.dedup();
        assert_eq!(ports.len(), 7);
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
