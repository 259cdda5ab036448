//! Packet loss on the loopback device of a private network namespace. Needs root, iproute2 and nftables.

use crate::namespace::Namespace;
use std::io;
use std::process::Command;

/// A network whose packet filters do not affect the host.
#[derive(Debug)]
pub struct Network(Namespace);

impl Network {
    /// Runs `action` in a new network. The threads and processes that it starts use that network too.
    pub fn run<T>(action: impl FnOnce(&Self) -> T) -> io::Result<T> {
        let explain = |error| io::Error::other(format!("creating a network (needs root and iproute2): {error}"));
        let network = Self(Namespace::new().map_err(explain)?);
        network.0.run(|| action(&network))
    }

    /// Drops `percent` of the TCP packets from and to `port`.
    pub fn drop_packets(&self, port: u16, percent: u8) -> io::Result<()> {
        let rules = ["sport", "dport"].map(|end| format!("tcp {end} {port} numgen random mod 100 < {percent} drop;"));
        let chain = format!("chain input {{ type filter hook input priority 0; {} }}", rules.concat());
        self.0.run(|| crate::run(Command::new("nft").arg(format!("table inet loss {{ {chain}; }}"))))?
    }

    /// Ends the loss that [`Self::drop_packets`] has started.
    pub fn stop_dropping(&self) -> io::Result<()> {
        self.0.run(|| crate::run(Command::new("nft").arg("delete table inet loss")))?
    }
}
