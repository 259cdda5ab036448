//! Configuration files for Scatter, and command lines for etcd.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::Serialize;

/// Cluster name used by all benchmarks.
pub const NAME: &str = "bench";

pub(super) fn etcd_arguments(index: usize, peers: &[SocketAddr], client: SocketAddr, data: &Path) -> Vec<OsString> {
    let members: Vec<String> =
        peers.iter().enumerate().map(|(index, peer)| format!("etcd-{}=http://{peer}", index + 1)).collect();
    let mut arguments = Vec::new();
    for (name, value) in [
        ("name", format!("etcd-{}", index + 1).into()),
        ("data-dir", data.as_os_str().to_owned()),
        ("listen-peer-urls", format!("http://{}", peers[index]).into()),
        ("initial-advertise-peer-urls", format!("http://{}", peers[index]).into()),
        ("listen-client-urls", format!("http://{client}").into()),
        ("advertise-client-urls", format!("http://{client}").into()),
        ("initial-cluster", members.join(",").into()),
        ("initial-cluster-state", "new".into()),
        ("logger", "zap".into()),
        ("log-outputs", "stderr".into()),
        ("log-level", "error".into()),
    ] {
        arguments.push(OsString::from(format!("--{name}")));
        arguments.push(value);
    }
    arguments
}

/// A storage node's configuration: addresses and identity only, everything else at its default.
#[derive(Serialize)]
pub(super) struct NodeFile {
    node: NodeSection,
    peer: Listener,
    http: Listener,
    cluster: ClusterSection,
}

#[derive(Serialize)]
struct NodeSection {
    data_dir: PathBuf,
    zone: &'static str,
}

#[derive(Serialize)]
struct Listener {
    listen: SocketAddr,
    #[serde(skip_serializing_if = "Option::is_none")]
    advertise: Option<SocketAddr>,
}

#[derive(Serialize)]
struct ClusterSection {
    name: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    founders: Option<Vec<SocketAddr>>,
    seeds: Vec<SocketAddr>,
}

impl NodeFile {
    pub(super) fn new(
        data_dir: PathBuf,
        peer: SocketAddr,
        founders: &[SocketAddr],
        http: SocketAddr,
        is_initial: bool,
    ) -> Self {
        let listener = |address| Listener { listen: address, advertise: Some(address) };
        Self {
            node: NodeSection { data_dir, zone: "a" },
            peer: listener(peer),
            http: listener(http),
            cluster: ClusterSection {
                name: NAME,
                founders: is_initial.then(|| founders.to_vec()),
                seeds: founders.to_vec(),
            },
        }
    }
}

/// The configuration of a gateway or an admin server.
#[derive(Serialize)]
pub(super) struct GatewayFile {
    http: Listener,
    cluster: ClusterSection,
}

impl GatewayFile {
    pub(super) fn new(http: SocketAddr, peers: &[SocketAddr]) -> Self {
        Self {
            http: Listener { listen: http, advertise: None },
            cluster: ClusterSection { name: NAME, founders: None, seeds: peers.to_vec() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(from: u16) -> Vec<SocketAddr> {
        (0..3).map(|index| SocketAddr::from(([127, 0, 0, 1], from + index))).collect()
    }

    #[test]
    fn a_node_file_has_the_documented_keys_and_no_others() {
        let (peers, https) = (addresses(7001), addresses(7101));
        let text = toml::to_string(&NodeFile::new("data/node-2".into(), peers[1], &peers, https[1], true)).unwrap();
        let wanted: toml::Table = toml::from_str(
            r#"
            node = { data_dir = "data/node-2", zone = "a" }
            peer = { listen = "127.0.0.1:7002", advertise = "127.0.0.1:7002" }
            http = { listen = "127.0.0.1:7102", advertise = "127.0.0.1:7102" }
            [cluster]
            name = "bench"
            founders = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
            seeds = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
            "#,
        )
        .unwrap();
        assert_eq!(toml::from_str::<toml::Table>(&text).unwrap(), wanted);
    }

    #[test]
    fn a_gateway_file_has_the_documented_keys_and_no_others() {
        let text = toml::to_string(&GatewayFile::new(addresses(8080)[0], &addresses(7001))).unwrap();
        let wanted: toml::Table = toml::from_str(
            r#"
            http = { listen = "127.0.0.1:8080" }
            [cluster]
            name = "bench"
            seeds = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
            "#,
        )
        .unwrap();
        assert_eq!(toml::from_str::<toml::Table>(&text).unwrap(), wanted);
    }

    #[test]
    fn etcd_arguments_list_all_members() {
        let peers = addresses(2380);
        let arguments = etcd_arguments(2, &peers, addresses(2379)[0], Path::new("/data/etcd-3"));
        let value = |name: &str| {
            let at = arguments.iter().position(|argument| argument == name).unwrap();
            arguments[at + 1].to_str().unwrap()
        };
        assert_eq!(value("--name"), "etcd-3");
        assert_eq!(value("--data-dir"), "/data/etcd-3");
        assert_eq!(value("--listen-peer-urls"), "http://127.0.0.1:2382");
        assert_eq!(
            value("--initial-cluster"),
            "etcd-1=http://127.0.0.1:2380,etcd-2=http://127.0.0.1:2381,etcd-3=http://127.0.0.1:2382"
        );
    }
}
