//! Starts a ZooKeeper ensemble on loopback, with a cgroup for each server.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use scatter_testbed::ports::{self, Port};
use scatter_testbed::process::Process;
use scatter_testbed::quota::Quota;
use tempfile::TempDir;

use crate::error::BoxError;
use crate::interrupt;
use crate::scale::fleet::UNTHROTTLED;
use crate::scale::recorder::Recorded;

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SETTINGS: &str = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\n";
/// Options for a server with less than one core. The JVM's optimising compiler would use up the quota long after the
/// warm-up, and handing requests to thread pools only costs time.
const JAVA_OPTIONS: &[&str] = &[
    "-Xmx512m",
    "-Xmn64m",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-XX:TieredStopAtLevel=1",
    "-Dzookeeper.nio.numWorkerThreads=0",
    "-Dzookeeper.commitProcessor.numWorkerThreads=0",
];

/// A running ensemble. Dropping it kills the servers, and removes their cgroups and data.
pub(super) struct Ensemble {
    servers: Vec<(Process, Quota)>,
    /// The client addresses.
    pub(super) endpoints: Vec<SocketAddr>,
    dir: TempDir,
    _ports: Vec<Port>,
}

impl Ensemble {
    /// Starts `size` unthrottled servers, and waits until they serve requests.
    pub(super) fn start(jar: &Path, size: usize, dir: &Path) -> Result<Self, BoxError> {
        if !jar.is_file() {
            return Err(format!("{} is missing; run `scripts/tools.sh zookeeper`", jar.display()).into());
        }
        let reserved = (0..3 * size).map(|_| ports::reserve()).collect::<io::Result<Vec<_>>>()?;
        let ports = Vec::from_iter(reserved.iter().map(|port| port.address));
        let member =
            |(id, own): (usize, &[SocketAddr])| format!("server.{id}={}:{};{}\n", own[1], own[2].port(), own[0]);
        let members: String = (1..).zip(ports.chunks(3)).map(member).collect();
        let endpoints = ports.into_iter().step_by(3).collect();
        let mut ensemble = Self { servers: Vec::new(), endpoints, dir: tempfile::tempdir_in(dir)?, _ports: reserved };
        for id in 1..=size {
            let name = format!("zookeeper-{id}");
            let data = ensemble.dir.path().join(&name);
            fs::create_dir(&data)?;
            fs::write(data.join("myid"), id.to_string())?;
            fs::write(data.join("zoo.cfg"), format!("{SETTINGS}dataDir={}\n{members}", data.display()))?;
            let (mut command, quota) = (Command::new("java"), Quota::new(UNTHROTTLED)?);
            command.args(JAVA_OPTIONS).arg("-cp").arg(jar);
            command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(data.join("zoo.cfg"));
            quota.confine(&mut command)?;
            ensemble.servers.push((Process::spawn(&name, command, &data.with_extension("log"), None)?, quota));
        }
        ensemble.wait_ready()?;
        Ok(ensemble)
    }

    fn wait_ready(&mut self) -> Result<(), BoxError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        for ((server, _), endpoint) in self.servers.iter_mut().zip(&self.endpoints) {
            while !status(*endpoint).is_ok_and(|status| status.contains("Mode: ")) {
                if server.exit_status().is_some() || Instant::now() >= deadline {
                    return Err(format!("{} did not become ready:\n{}", server.name(), server.log_tail()).into());
                }
                interrupt::sleep(POLL_INTERVAL)?;
            }
        }
        Ok(())
    }
}

fn status(server: SocketAddr) -> io::Result<String> {
    let (mut socket, mut text) = (TcpStream::connect_timeout(&server, PROBE_TIMEOUT)?, String::new());
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    socket.write_all(b"srvr")?;
    socket.read_to_string(&mut text)?;
    Ok(text)
}

impl Recorded for Ensemble {
    fn nodes(&mut self) -> impl Iterator<Item = &mut Process> {
        self.servers.iter_mut().map(|(server, _)| server)
    }

    fn quotas(&self) -> impl Iterator<Item = Option<&Quota>> {
        self.servers.iter().map(|(_, quota)| Some(quota))
    }
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        // A throttled process exits slowly. An error here only costs time.
        for (_, quota) in &self.servers {
            let _ = quota.set(UNTHROTTLED);
        }
    }
}
