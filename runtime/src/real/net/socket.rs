//! Socket system calls.
#![expect(unsafe_code, reason = "raw system calls")]

use std::io;
use std::mem::ManuallyDrop;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

pub(in crate::real) fn bound_socket(
    addr: SocketAddr,
    options: &[libc::c_int],
) -> io::Result<OwnedFd> {
    let socket = new_socket(addr)?;
    for &option in options {
        set_option(&socket, libc::SOL_SOCKET, option, 1)?;
    }
    let bound = with_sockaddr(addr, |name, size| {
        // SAFETY: `name` points to a socket address of `size` bytes that outlives the call.
        check(unsafe { libc::bind(socket.as_raw_fd(), name, size) })
    });
    bound.map_err(|error| io::Error::new(error.kind(), format!("{addr}: {error}")))?;
    Ok(socket)
}

pub(super) fn listen(socket: &OwnedFd, backlog: u32) -> io::Result<()> {
    let backlog = libc::c_int::try_from(backlog).unwrap_or(libc::c_int::MAX);
    // SAFETY: `socket` keeps the descriptor open for the duration of the call.
    check(unsafe { libc::listen(socket.as_raw_fd(), backlog) })
}

/// Creates a socket and starts a non-blocking connect.
pub(super) fn connecting_socket(addr: SocketAddr) -> io::Result<OwnedFd> {
    let socket = new_socket(addr)?;
    let outcome = with_sockaddr(addr, |name, size| {
        // SAFETY: `name` points to a socket address of `size` bytes that outlives the call.
        check(unsafe { libc::connect(socket.as_raw_fd(), name, size) })
    });
    match outcome {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

/// The result of a non-blocking connect, or `WouldBlock` while it is in progress.
pub(super) fn connected(socket: RawFd) -> io::Result<()> {
    // SAFETY: the descriptor is an open socket, and `ManuallyDrop` prevents the borrowed handle
    // from closing it.
    let stream = unsafe { ManuallyDrop::new(TcpStream::from_raw_fd(socket)) };
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        Err(error) if error.kind() == io::ErrorKind::NotConnected => {
            Err(io::ErrorKind::WouldBlock.into())
        }
        outcome => outcome.map(|_peer| ()),
    }
}

/// Accepts a connection and returns it with its peer address, or fails with `WouldBlock`.
pub(super) fn accept(listener: RawFd) -> io::Result<(OwnedFd, SocketAddr)> {
    let none = std::ptr::null_mut();
    // SAFETY: both address pointers are null, which `accept4` allows.
    let socket = unsafe { libc::accept4(listener, none, none.cast(), libc::SOCK_CLOEXEC) };
    check(socket)?;
    // SAFETY: the descriptor was just created and has no other owner.
    let stream = TcpStream::from(unsafe { OwnedFd::from_raw_fd(socket) });
    // The peer may have disconnected while in the backlog. `Interrupted` makes the caller accept
    // the next connection.
    let peer = stream.peer_addr().map_err(|_gone| io::ErrorKind::Interrupted)?;
    Ok((stream.into(), peer))
}

pub(super) fn shutdown(socket: RawFd, how: Shutdown) {
    let how = match how {
        Shutdown::Read => libc::SHUT_RD,
        Shutdown::Write => libc::SHUT_WR,
        Shutdown::Both => libc::SHUT_RDWR,
    };
    // SAFETY: the owner keeps the descriptor open. (The call fails only if the connection is
    // already closed.)
    unsafe { libc::shutdown(socket, how) };
}

/// Sends a TCP RST immediately, even if other references to the socket exist. On Linux, connecting
/// to `AF_UNSPEC` aborts a connection.
pub(super) fn reset(socket: RawFd) {
    let nowhere =
        libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; 14] };
    let bytes = size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: the owner keeps the descriptor open, and the address is valid for reading `bytes`
    // bytes.
    if unsafe { libc::connect(socket, &raw const nowhere, bytes) } != 0 {
        shutdown(socket, Shutdown::Both);
    }
}

pub(in crate::real) fn set_option(
    socket: &OwnedFd,
    level: i32,
    option: i32,
    value: i32,
) -> io::Result<()> {
    set_option_of(socket.as_raw_fd(), level, option, value)
}

pub(super) fn set_option_of(socket: RawFd, level: i32, option: i32, value: i32) -> io::Result<()> {
    let (at, size) = (std::ptr::from_ref(&value).cast(), size_of::<i32>() as libc::socklen_t);
    // SAFETY: `at` points to `size` bytes that outlive the call.
    check(unsafe { libc::setsockopt(socket, level, option, at, size) })
}

#[cfg(test)]
pub(super) fn option(socket: RawFd, level: i32, option: i32) -> io::Result<i32> {
    let (mut value, mut size) = (0, size_of::<i32>() as libc::socklen_t);
    let at = (&raw mut value).cast();
    // SAFETY: the call writes at most `size` bytes to `value`.
    check(unsafe { libc::getsockopt(socket, level, option, at, &raw mut size) })?;
    Ok(value)
}

pub(in crate::real) fn local_addr(socket: &OwnedFd) -> io::Result<SocketAddr> {
    local_addr_of(socket.as_raw_fd())
}

pub(super) fn local_addr_of(socket: RawFd) -> io::Result<SocketAddr> {
    // SAFETY: the descriptor is an open socket. `TcpListener` serves only as a borrowed handle, and
    // `ManuallyDrop` prevents it from closing the descriptor.
    let socket = unsafe { ManuallyDrop::new(TcpListener::from_raw_fd(socket)) };
    socket.local_addr()
}

fn new_socket(addr: SocketAddr) -> io::Result<OwnedFd> {
    let family = if addr.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let kind = libc::SOCK_STREAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: the call takes no pointers.
    let socket = unsafe { libc::socket(family, kind, 0) };
    check(socket)?;
    // SAFETY: the descriptor was just created and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(socket) })
}

/// Calls `call` with `addr` as a C `sockaddr` and its length.
fn with_sockaddr<T>(
    addr: SocketAddr,
    call: impl FnOnce(*const libc::sockaddr, libc::socklen_t) -> T,
) -> T {
    match addr {
        SocketAddr::V4(v4) => {
            let name = libc::sockaddr_in {
                sin_family: libc::AF_INET as libc::sa_family_t,
                sin_port: v4.port().to_be(),
                sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(v4.ip().octets()) },
                sin_zero: [0; 8],
            };
            call(std::ptr::from_ref(&name).cast(), size_of_val(&name) as libc::socklen_t)
        }
        SocketAddr::V6(v6) => {
            let name = libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as libc::sa_family_t,
                sin6_port: v6.port().to_be(),
                sin6_flowinfo: v6.flowinfo(),
                sin6_addr: libc::in6_addr { s6_addr: v6.ip().octets() },
                sin6_scope_id: v6.scope_id(),
            };
            call(std::ptr::from_ref(&name).cast(), size_of_val(&name) as libc::socklen_t)
        }
    }
}

fn check(outcome: libc::c_int) -> io::Result<()> {
    if outcome < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
