//! Notifies systemd that the process is ready (`Type=notify`); see sd_notify(3).

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends `READY=1` if `NOTIFY_SOCKET` is set, which lets dependent units start.
pub(crate) fn ready() {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send_ready(&socket) {
        tracing::warn!(%error, "failed to notify systemd of readiness");
    }
}

fn send_ready(socket: &OsStr) -> io::Result<()> {
    let address = match socket.as_bytes() {
        // A leading `@` denotes the abstract socket namespace.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(|_sent| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_is_sent_to_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("corelog-notify-{}", std::process::id());
        let sockets = [
            (path.clone().into_os_string(), SocketAddr::from_pathname(&path).unwrap()),
            (format!("@{name}").into(), SocketAddr::from_abstract_name(&name).unwrap()),
        ];
        for (socket_name, address) in sockets {
            let systemd = UnixDatagram::bind_addr(&address).unwrap();
            send_ready(&socket_name).unwrap();
            let mut received = [0; 16];
            let count = systemd.recv(&mut received).unwrap();
            assert_eq!(&received[..count], b"READY=1");
        }
        assert!(send_ready(OsStr::new("/nowhere/notify")).is_err());
    }
}
