//! Ends a process like a power failure: its peers get no FIN, RST or ICMP message. Needs nftables.

use super::Site;
use crate::member::Member;
use crate::namespace::check;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::process::Command;
use std::sync::PoisonError;
use std::time::Duration;

/// The time in which a vanished server must not answer the hub.
const SILENCE: Duration = Duration::from_millis(200);
/// Replaces the rules but keeps the sets. Processes can share a local port, so a connection is named by both ports.
const RULES: &str = "
    add table ip vanished
    add set ip vanished listeners { type inet_service; }
    add set ip vanished connections { type inet_service . inet_service; }
    add chain ip vanished output { type filter hook output priority 0; }
    flush chain ip vanished output
    add rule ip vanished output tcp sport @listeners drop
    add rule ip vanished output tcp sport . tcp dport @connections drop
";

impl Site {
    /// Stops a server of this site, drops all further packets from its sockets, and kills it. Call this at the hub.
    /// Fails if a connection to the server is then closed, accepted or refused.
    pub fn vanish(&self, server: &mut Member) -> io::Result<()> {
        server.process().signal(libc::SIGSTOP)?;
        wait_until_stopped(server.pid())?;
        // A server that has only just started does not listen yet.
        let open = TcpStream::connect_timeout(&server.peer, SILENCE).ok();
        self.silence([server.peer.port(), server.http.port()], &connections(server.pid())?)?;
        server.process().kill()?;

        let new = TcpStream::connect_timeout(&server.peer, SILENCE).map(drop);
        let old = open.map(|open| open.set_nonblocking(true).and_then(|()| open.peek(&mut [0])).map(drop));
        match [Some(new), old].map(|outcome| outcome.map(|outcome| outcome.map_err(|error| error.kind()))) {
            [Some(Err(ErrorKind::TimedOut)), None | Some(Err(ErrorKind::WouldBlock))] => Ok(()),
            [new, old] => Err(io::Error::other(format!("a new connection got {new:?}, and an old one {old:?}"))),
        }
    }

    fn silence(&self, listeners: [u16; 2], connections: &[(u16, u16)]) -> io::Result<()> {
        let mut script = RULES.to_owned();
        script.extend(listeners.map(|port| format!("add element ip vanished listeners {{ {port} }}\n")));
        let mut retired = self.retired_ports.lock().unwrap_or_else(PoisonError::into_inner);
        for (local, remote) in connections.iter().filter(|(local, _)| !listeners.contains(local)) {
            script += &format!("add element ip vanished connections {{ {local} . {remote} }}\n");
            retired.insert(*local);
        }
        let ports = Vec::from_iter(retired.iter().map(u16::to_string)).join(",");
        self.run(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_local_reserved_ports", ports)?;
            crate::run(Command::new("nft").arg(script))
        })?
    }
}

/// Waits until no thread of a child process can open another socket.
fn wait_until_stopped(pid: u32) -> io::Result<()> {
    let mut info = std::mem::MaybeUninit::uninit();
    // SAFETY: the call writes one `siginfo_t`. With WNOWAIT, it does not reap the child.
    check(unsafe { libc::waitid(libc::P_PID, pid, info.as_mut_ptr(), libc::WSTOPPED | libc::WEXITED | libc::WNOWAIT) })
}

/// Returns the local and the remote port of each IPv4 TCP socket of a process.
fn connections(pid: u32) -> io::Result<Vec<(u16, u16)>> {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let files: BTreeSet<_> =
        files.filter_map(|file| Some(file.path().read_link().ok()?.display().to_string())).collect();
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let parse = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let (local, remote, inode) = (fields.nth(1)?, fields.next()?, fields.nth(6)?);
        port(local).zip(port(remote)).filter(|_| files.contains(&format!("socket:[{inode}]")))
    };
    Ok(std::fs::read_to_string(format!("/proc/{pid}/net/tcp"))?.lines().filter_map(parse).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sockets_that_a_process_holds_are_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (client, server) = (stream.local_addr().unwrap().port(), stream.peer_addr().unwrap().port());
        let found = connections(std::process::id()).unwrap();
        assert!(found.contains(&(client, server)), "{found:?}");
        assert!(!found.contains(&(server, client)), "the other end was not accepted: {found:?}");
    }
}
