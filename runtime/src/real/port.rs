//! Claims a port for the whole process, and identifies the process that holds it on failure.
//!
//! The kernel tears down a killed process's io_uring after the process has exited, and its
//! listeners stay bound until then: usually 10 to 15 ms, but seconds on a busy host. Such an
//! orphaned listener belongs to no process, which distinguishes it from one that is in use.

use std::fmt;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use super::net::{bound_socket, local_addr, set_option};

/// How long to retry a port that another process holds, in case that process is about to exit.
const HELD_PORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to retry a port with an orphaned listener, which the kernel is about to free.
const ORPHANED_PORT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(10);
/// How often to look up the port's holder again.
const HOLDER_REFRESH_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct PortClaim {
    _socket: OwnedFd,
    addr: SocketAddr,
}

impl PortClaim {
    /// Binds without SO_REUSEPORT, which fails if another socket listens on the port, and then
    /// enables it so that this process's shards can bind too. SO_REUSEADDR ignores connections that
    /// are closing.
    pub(crate) fn new(addr: SocketAddr) -> io::Result<Self> {
        let started_at = Instant::now();
        let mut last_lookup = None;
        let socket = loop {
            match bound_socket(addr, &[libc::SO_REUSEADDR]) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    if last_lookup
                        .as_ref()
                        .is_none_or(|(at, _): &(Instant, _)| at.elapsed() > HOLDER_REFRESH_INTERVAL)
                    {
                        last_lookup = Some((Instant::now(), holder(addr.port())));
                    }
                    let holder = last_lookup.as_ref().map(|(_, holder)| holder);
                    let timeout = match holder {
                        Some(Holder::Orphaned) => ORPHANED_PORT_TIMEOUT,
                        _ => HELD_PORT_TIMEOUT,
                    };
                    if started_at.elapsed() >= timeout {
                        let detail = holder.map(ToString::to_string).unwrap_or_default();
                        return Err(io::Error::new(error.kind(), format!("{error}{detail}")));
                    }
                    std::thread::sleep(RETRY_BACKOFF);
                }
                bound => break bound?,
            }
        };
        set_option(&socket, libc::SOL_SOCKET, libc::SO_REUSEPORT, 1)?;
        let addr = local_addr(&socket)?;
        Ok(Self { _socket: socket, addr })
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }
}

/// The owner of the listener on a port.
#[derive(Debug, PartialEq, Eq)]
enum Holder {
    Process {
        id: u32,
        name: String,
    },
    /// A listener without a process: the kernel is about to free it.
    Orphaned,
    /// There is no listener (the port may still be bound), or /proc is not fully readable.
    Unknown,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process { id, name } => write!(f, "; process {id} ({name}) listens there"),
            Self::Orphaned => {
                f.write_str("; its process has ended, but the kernel has not freed it")
            }
            Self::Unknown => Ok(()),
        }
    }
}

/// Searches /proc for the process that listens on `port`.
fn holder(port: u16) -> Holder {
    let listeners: Vec<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .filter_map(|table| fs::read_to_string(table).ok())
        .flat_map(|table| {
            listening(&table, port).map(|inode| format!("socket:[{inode}]")).collect::<Vec<_>>()
        })
        .collect();
    let Ok(processes) = fs::read_dir("/proc") else { return Holder::Unknown };
    if listeners.is_empty() {
        return Holder::Unknown;
    }
    let mut all_seen = true;
    for process in processes.flatten() {
        let Some(id) = process.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let descriptors = match fs::read_dir(process.path().join("fd")) {
            Ok(descriptors) => descriptors,
            Err(error) => {
                all_seen &= error.kind() == io::ErrorKind::NotFound;
                continue;
            }
        };
        let holds = descriptors
            .flatten()
            .filter_map(|descriptor| fs::read_link(descriptor.path()).ok())
            .any(|target| listeners.iter().any(|listener| target.as_os_str() == listener.as_str()));
        if holds {
            let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            return Holder::Process { id, name: name.trim().to_owned() };
        }
    }
    if all_seen { Holder::Orphaned } else { Holder::Unknown }
}

/// The inodes of the sockets that listen on `port`, from the text of /proc/net/tcp or tcp6.
fn listening(table: &str, port: u16) -> impl Iterator<Item = &str> {
    const LISTEN: &str = "0A";
    table.lines().skip(1).filter_map(move |line| {
        let mut fields = line.split_ascii_whitespace();
        let (_address, number) = fields.nth(1)?.rsplit_once(':')?;
        let state = fields.nth(1)?;
        let inode = fields.nth(5)?;
        let ours = u16::from_str_radix(number, 16) == Ok(port) && state == LISTEN;
        ours.then_some(inode)
    })
}

#[cfg(test)]
#[expect(unsafe_code, reason = "std cannot pass descriptors over a socket")]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, TcpListener};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixDatagram;

    #[test]
    fn proc_net_tcp_is_parsed() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:2384 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 100 0 0 10 0\n\
             1: 0100007F:2384 0100007F:9C40 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0 20 4 30 10 -1\n\
             2: 0100007F:2385 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4713 1 0 100 0 0 10 0\n\
             3: short";
        assert_eq!(listening(table, 0x2384).collect::<Vec<_>>(), ["4711"]);
        assert_eq!(listening(table, 1).count(), 0);
    }

    #[test]
    fn orphaned_listener_is_detected() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        // A descriptor that is queued in a Unix socket belongs to no process.
        let (queue, other_end) = UnixDatagram::pair().unwrap();
        send_descriptor(&queue, &listener);
        drop(listener);
        assert_eq!(holder(addr.port()), Holder::Orphaned);
        drop((queue, other_end));
        assert_eq!(PortClaim::new(addr).unwrap().addr(), addr);
    }

    fn send_descriptor(queue: &UnixDatagram, sent: &impl AsRawFd) {
        let mut byte = 0_u8;
        let mut piece = libc::iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };
        let mut control = [0_u64; 4];
        // SAFETY: an all-zero `msghdr` is valid and empty.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        message.msg_iov = &raw mut piece;
        message.msg_iovlen = 1;
        message.msg_control = control.as_mut_ptr().cast();
        // SAFETY: `CMSG_SPACE` only computes a size.
        message.msg_controllen = unsafe { libc::CMSG_SPACE(size_of::<i32>() as u32) } as usize;
        assert!(message.msg_controllen <= size_of_val(&control));
        // SAFETY: `control` is aligned for a control header and large enough for one descriptor.
        unsafe {
            let header = libc::CMSG_FIRSTHDR(&raw const message);
            (*header).cmsg_level = libc::SOL_SOCKET;
            (*header).cmsg_type = libc::SCM_RIGHTS;
            (*header).cmsg_len = libc::CMSG_LEN(size_of::<i32>() as u32) as usize;
            libc::CMSG_DATA(header).cast::<i32>().write_unaligned(sent.as_raw_fd());
        }
        // SAFETY: the message points to `byte` and `control`, which outlive the call.
        let count = unsafe { libc::sendmsg(queue.as_raw_fd(), &raw const message, 0) };
        assert_eq!(count, 1);
    }

    #[test]
    fn error_names_the_listening_process() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        let Holder::Process { id, name } = holder(addr.port()) else {
            panic!("{:?}", holder(addr.port()));
        };
        assert_eq!(id, std::process::id());
        let error = PortClaim::new(addr).err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(
            error.to_string().contains(&format!("process {id} ({name}) listens there")),
            "{error}"
        );
        drop(listener);
        assert_eq!(PortClaim::new(addr).unwrap().addr(), addr);
    }
}
