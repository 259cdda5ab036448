//! `scatter-bench security`: measures the cost of TLS and authentication, and the effect of abusive clients.

mod crowds;
mod files;
mod requests;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::cluster::{Cluster, Extras, Programs};
use crate::error::BoxError;
use crate::load::{self, Length, Plan, Target};
use crate::socket::Proof;
use crate::workload::Workload;
use files::Files;
use requests::Case;

/// Name of the generated section in the benchmarks page.
pub const PART: &str = "security";

const KEYS: u64 = 10_000;

/// Settings that enable each feature. For HTTP, `allow` costs the same as `require`, and lets plain HTTP probes find
/// the leader.
const CALLERS: &str = "auth.mode=on";
const PEER_TLS: &str = "tls.peers=require";
const HTTP_TLS: &str = "tls.http=allow";

/// Postpones periodic flushes, which could hit only one of two compared clusters within the measured window.
const NO_FLUSH: &str = "storage.flush_interval_ms=600000";

/// Runs all security benchmarks. Returns Markdown tables.
pub fn measure(programs: &Programs, folder: &Path, rounds: usize, duration: Duration) -> Result<String, BoxError> {
    let files = Files::create(&folder.join("security"))?;
    let extras = |modes: &[&str]| Extras {
        everywhere: if modes.is_empty() { Vec::new() } else { files.settings(modes) },
        ..Extras::default()
    };
    let start = |name: &str, modes: &[&str]| -> Result<Cluster, BoxError> {
        Ok(Cluster::start_with(&extras(modes), programs, &folder.join(name))?.0)
    };
    let with = |token: &str| Proof { tls: None, token: Some(token.to_owned()) };
    let case = |name: &str, modes: &[&str], proof| Case {
        name: name.to_owned(),
        extras: Extras { settings: vec![NO_FLUSH.to_owned()], ..extras(modes) },
        proof,
    };
    let cases = [
        case("no security, second cluster", &[], Proof::default()),
        case("token", &[CALLERS], with(&files.token)),
        case("JWT", &[CALLERS], with(&files.jwt)),
        case("no security, JWT sent anyway", &[], with(&files.jwt)),
        case("peer TLS", &[PEER_TLS], Proof::default()),
        case("HTTPS", &[HTTP_TLS], Proof { tls: Some(files.tls.clone()), token: None }),
    ];
    let mut text =
        requests::measure(programs, &case("no security", &[], Proof::default()), &cases, folder, rounds, duration)?;
    let callers = start("auth", &[CALLERS])?;
    load::start(plan(gateway(&callers), &with(&files.token), 64, 100, Length::EachOnce))?.finish()?;
    text += &crowds::greed(&callers, &files, rounds, duration)?;
    drop(callers);
    let mut connections = Vec::new();
    for (name, tls) in [("plain", None), ("TLS", Some(files.tls.clone()))] {
        connections.push((name, crowds::connections(&start(name, &[HTTP_TLS])?, &Proof { tls, token: None })?));
    }
    text += "\n| gateway connection | CPU to connect and serve a request, µs | 10,000 idle connections, MiB |\n\
             | --- | ---: | ---: |\n";
    text.extend(connections.iter().map(|(name, (cpu, memory))| format!("| {name} | {cpu:.0} | {memory:.0} |\n")));
    Ok(text + &crowds::strangers(&mut start("handshakes", &[PEER_TLS])?, &files)?)
}

fn plan(endpoints: Vec<SocketAddr>, proof: &Proof, connections: usize, put_percent: u8, length: Length) -> Plan {
    Plan {
        target: Target::Proven(endpoints, proof.clone()),
        connections,
        threads: 1,
        workload: Workload { keys: KEYS, value_bytes: 256, put_percent },
        length,
        deadline: Duration::from_secs(5),
        moments: false,
        among: None,
    }
}

fn gateway(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.gateway.iter().map(|gateway| gateway.endpoint).collect()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
