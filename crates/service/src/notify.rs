//! The systemd notification protocol (`sd_notify`). A unit with `Type=notify` counts as started once the program calls
//! [`ready`]. Nothing is sent if `NOTIFY_SOCKET` is unset.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The variable that names the service manager's socket.
const SOCKET: &str = "NOTIFY_SOCKET";

/// Notifies systemd that the program has started serving.
pub fn ready() {
    notify("READY=1\nSTATUS=");
}

/// Sets the line that `systemctl status` shows, to explain what startup is waiting for.
pub fn set_status(status: &str) {
    notify(&format!("STATUS={}", status.replace('\n', " ")));
}

fn notify(state: &str) {
    let Some(socket) = std::env::var_os(SOCKET) else { return };
    if let Err(error) = send(&socket, state) {
        tracing::warn!(%error, ?socket, "cannot notify the service manager ({SOCKET})");
    }
}

/// Sends `state` to a Unix socket. A leading `@` denotes an abstract socket name.
fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(socket),
    }?;
    let from = UnixDatagram::unbound()?;
    // Do not block if the service manager has stopped reading.
    from.set_nonblocking(true)?;
    from.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(by: &UnixDatagram) -> String {
        let mut bytes = [0; 100];
        let length = by.recv(&mut bytes).expect("a datagram");
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    #[test]
    fn sockets_are_paths_or_abstract_names() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("notify");
        let by_path = UnixDatagram::bind(&path).expect("bound");
        send(path.as_os_str(), "READY=1").expect("sent");
        assert_eq!(receive(&by_path), "READY=1");

        let name = format!("scatter-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a name");
        let by_name = UnixDatagram::bind_addr(&address).expect("bound");
        send(OsStr::new(&format!("@{name}")), "STATUS=waits").expect("sent");
        assert_eq!(receive(&by_name), "STATUS=waits");
    }

    #[test]
    fn missing_socket_returns_an_error() {
        send(OsStr::new("/nowhere/notify"), "READY=1").expect_err("no such socket");
    }
}
