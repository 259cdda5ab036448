//! The programs of a local cluster, with their ports and settings.

use super::cluster_dir::ClusterDir;
use crate::arguments::{Dev, MAX_NODES};
use crate::error::{Exit, Failure};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

pub(super) const GATEWAY: &str = "gateway";
pub(super) const ADMIN: &str = "admin";

const ZONES: [&str; 3] = ["a", "b", "c"];

/// The maximum number of initial members that bootstrap the cluster. Further nodes join afterwards.
const MAX_INITIAL_MEMBERS: u16 = 3;

/// The file that stores how many nodes bootstrapped the cluster. That number must stay the same, even if a later run
/// starts more nodes.
const INITIAL_MEMBERS_FILE: &str = "founders";

/// The memory budget of each node (1 GiB).
const MEMORY_BYTES: &str = "1073741824";

/// Each node's CPU share is computed as if the cluster had at least this many nodes. The default three-node cluster can
/// then grow by three nodes, without restarting the existing nodes to reduce their shares.
const PLANNED_NODES: u16 = 6;

/// The part of each core, in millicores, that is divided among the nodes. The rest is for the gateway, a load generator
/// and other programs.
const MILLICORES_PER_CORE: usize = 375;

/// The maximum CPU share of a node, in millicores. A node measures its load relative to its share. With a larger share,
/// no node would count as busy during a default run of `scatterctl bench`.
const MAX_MILLICORES: usize = 500;

/// The minimum CPU share of a node, in millicores. A node measures its load relative to its share. With a smaller
/// share, even an idle node could count as busy.
const MIN_MILLICORES: usize = 100;

/// The number of nodes, the number of initial members and the port offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Layout {
    pub(super) nodes: u16,
    initial_members: u16,
    offset: u16,
}

/// One program of the local cluster.
pub(super) struct Member {
    pub(super) name: String,
    /// The HTTP port.
    pub(super) port: u16,
    /// The peer address, if the program is a node.
    pub(super) peer: Option<String>,
    /// The port of Consul's API, if the program serves it.
    consul_port: Option<u16>,
    pub(super) is_secure: bool,
    program: &'static str,
    settings: Vec<(&'static str, OsString)>,
}

pub(super) fn node_name(number: u16) -> String {
    format!("node-{number}")
}

pub(super) fn node_number(name: &str) -> Option<u16> {
    name.strip_prefix("node-")?.parse().ok()
}

/// Returns the CPU share of each node. A node measures its load against this share but is not throttled.
fn cpu_millicores(cores: usize, nodes: u16) -> usize {
    let shares = usize::from(nodes.max(PLANNED_NODES));
    (cores * MILLICORES_PER_CORE / shares).clamp(MIN_MILLICORES, MAX_MILLICORES)
}

impl Layout {
    /// Returns a layout with `wanted` nodes. If `wanted` is `None`, the node count comes from the directory. For a new
    /// cluster, also stores the number of initial members.
    pub(super) fn load_or_create(dir: &ClusterDir, wanted: Option<u16>, offset: u16) -> Result<Self, Failure> {
        let known = Self::load(dir, offset)?;
        let layout = Self { nodes: wanted.unwrap_or(known.nodes), ..known };
        if dir.path(&node_name(1)).exists() {
            return Ok(layout);
        }
        let layout = Self { initial_members: layout.nodes.min(MAX_INITIAL_MEMBERS), ..layout };
        std::fs::write(dir.path(INITIAL_MEMBERS_FILE), format!("{}\n", layout.initial_members))?;
        Ok(layout)
    }

    /// Reads the layout from the directory. An empty directory yields three nodes.
    pub(super) fn load(dir: &ClusterDir, offset: u16) -> Result<Self, Failure> {
        let nodes = (1..).take_while(|number| dir.path(&node_name(*number)).exists()).last();
        let path = dir.path(INITIAL_MEMBERS_FILE);
        let initial_members = match std::fs::read_to_string(&path) {
            Ok(text) => text
                .trim()
                .parse()
                .ok()
                .filter(|initial_members| (1..=MAX_INITIAL_MEMBERS).contains(initial_members))
                .ok_or_else(|| {
                    Failure::new(
                        Exit::Error,
                        format!("{} does not contain a valid number of initial members", path.display()),
                    )
                })?,
            // Clusters of earlier releases lack this file and have three initial members.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => MAX_INITIAL_MEMBERS,
            Err(error) => return Err(error.into()),
        };
        Ok(Self { nodes: nodes.unwrap_or(initial_members), initial_members, offset })
    }

    /// Adds `count` nodes to the layout and returns them.
    pub(super) fn grow(&mut self, count: u16, is_secure: bool) -> Result<Vec<Member>, Failure> {
        let (before, after) = (self.nodes, self.nodes.saturating_add(count));
        if after > MAX_NODES {
            let text = format!("the cluster has {before} nodes, and a local cluster has at most {MAX_NODES}");
            return Err(Failure::new(Exit::Usage, text));
        }
        self.nodes = after;
        Ok((before + 1..=after).map(|number| Member { is_secure, ..self.node(number) }).collect())
    }

    /// Returns all programs of the cluster, nodes first.
    pub(super) fn members(&self, arguments: &Dev) -> Vec<Member> {
        let nodes = (1..=self.nodes).map(|number| self.node(number));
        let mut gateway = self.other(GATEWAY, "scatter-gateway", 8080);
        gateway.consul_port = arguments.consul.then_some(8500 + self.offset);
        gateway.settings.extend(gateway.consul_port.map(|port| ("consul.listen", format!("127.0.0.1:{port}").into())));
        let mut admin = self.other(ADMIN, "scatter-admin", 8081);
        if std::env::var_os("SCATTER_ADMIN__UI_URL").is_none() {
            admin.settings.push(("admin.ui_url", format!(":{}/ui/", gateway.port).into()));
        }
        nodes.chain([gateway, admin]).map(|member| Member { is_secure: arguments.secure, ..member }).collect()
    }

    fn peer(&self, number: u16) -> String {
        format!("127.0.0.1:{}", 7000 + self.offset + number)
    }

    fn peers(&self, count: u16) -> OsString {
        (1..=count).map(|number| self.peer(number)).collect::<Vec<_>>().join(",").into()
    }

    fn node(&self, number: u16) -> Member {
        let port = 7100 + self.offset + number;
        let zone = ZONES[usize::from(number - 1) % ZONES.len()];
        let mut settings = vec![
            ("node.zone", zone.into()),
            ("peer.listen", self.peer(number).into()),
            ("http.listen", format!("127.0.0.1:{port}").into()),
            ("cluster.seeds", self.peers(self.initial_members)),
        ];
        if std::env::var_os("SCATTER_NODE__MEMORY_BYTES").is_none() {
            // By default each node would size its memory use for the whole host.
            settings.push(("node.memory_bytes", MEMORY_BYTES.into()));
        }
        if std::env::var_os("SCATTER_NODE__CPU_MILLICORES").is_none() {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            settings.push(("node.cpu_millicores", cpu_millicores(cores, self.nodes).to_string().into()));
        }
        if number <= self.initial_members {
            settings.push(("cluster.founders", self.peers(self.initial_members)));
        }
        Member {
            name: node_name(number),
            port,
            peer: Some(self.peer(number)),
            consul_port: None,
            is_secure: false,
            program: "scatter-node",
            settings,
        }
    }

    fn other(&self, name: &str, program: &'static str, port: u16) -> Member {
        let port = port + self.offset;
        let settings =
            vec![("http.listen", format!("127.0.0.1:{port}").into()), ("cluster.seeds", self.peers(self.nodes))];
        Member { name: name.to_owned(), port, peer: None, consul_port: None, is_secure: false, program, settings }
    }
}

impl Member {
    pub(super) fn url(&self) -> String {
        self.url_of(self.port)
    }

    pub(super) fn consul_url(&self) -> Option<String> {
        self.consul_port.map(|port| self.url_of(port))
    }

    fn url_of(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", if self.is_secure { "https" } else { "http" })
    }

    /// Returns the command that starts this program.
    pub(super) fn command(&self, dir: &ClusterDir) -> Result<Command, Failure> {
        let mut command = Command::new(find(self.program)?);
        if self.peer.is_some() {
            let mut data = OsString::from("node.data_dir=");
            data.push(dir.path(&self.name));
            command.arg("--set").arg(data);
        }
        let secure = self.is_secure.then(|| super::secure::settings(dir, self.program.trim_start_matches("scatter-")));
        let policies = self.peer.is_some().then(|| super::presplit::settings(dir));
        for (key, value) in self.settings.iter().chain(secure.iter().chain(&policies).flatten()) {
            let mut setting = OsString::from(format!("{key}="));
            setting.push(value);
            command.arg("--set").arg(setting);
        }
        Ok(command)
    }
}

/// Finds a program in the directory of this executable, or else on `PATH`.
fn find(program: &str) -> Result<PathBuf, Failure> {
    let own = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.to_owned()));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = own.iter().cloned().chain(std::env::split_paths(&path));
    dirs.find_map(|dir| Some(dir.join(program)).filter(|path| path.is_file())).ok_or_else(|| {
        let beside = own.as_ref().map(|own| own.display().to_string()).unwrap_or_default();
        let text = format!("{program} is neither in {beside} nor on PATH: install it, or use `make run` in a checkout");
        Failure::new(Exit::Error, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_added_nodes_get_the_same_bounded_cpu_share_as_the_first_three() {
        assert_eq!([3, 6, 7, 99].map(|nodes| cpu_millicores(2, nodes)), [125, 125, 107, MIN_MILLICORES]);
        assert_eq!(cpu_millicores(64, 3), MAX_MILLICORES);
    }
}
