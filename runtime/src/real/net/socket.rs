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
    let bound = with_name(addr, |name, size| {
        // SAFETY: `name` is a socket address of `size` bytes that lives through the call.
        check(unsafe { libc::bind(socket.as_raw_fd(), name, size) })
    });
    bound.map_err(|error| io::Error::new(error.kind(), format!("{addr}: {error}")))?;
    Ok(socket)
}

pub(super) fn listen(socket: &OwnedFd, backlog: u32) -> io::Result<()> {
    let backlog = libc::c_int::try_from(backlog).unwrap_or(libc::c_int::MAX);
    // SAFETY: a system call on a descriptor that `socket` keeps open.
    check(unsafe { libc::listen(socket.as_raw_fd(), backlog) })
}

/// A socket that has begun to connect.
pub(super) fn connecting_socket(addr: SocketAddr) -> io::Result<OwnedFd> {
    let socket = new_socket(addr)?;
    let outcome = with_name(addr, |name, size| {
        // SAFETY: `name` is a socket address of `size` bytes that lives through the call.
        check(unsafe { libc::connect(socket.as_raw_fd(), name, size) })
    });
    match outcome {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

/// What became of it: `WouldBlock` while it goes on.
pub(super) fn connected(socket: RawFd) -> io::Result<()> {
    // SAFETY: an open, connecting socket; `ManuallyDrop` keeps the handle from closing what it does
    // not own.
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

/// The next connection and its other end, or `WouldBlock`.
pub(super) fn accept(listener: RawFd) -> io::Result<(OwnedFd, SocketAddr)> {
    let none = std::ptr::null_mut();
    // SAFETY: a system call that is asked for no address; it returns a new descriptor.
    let socket = unsafe { libc::accept4(listener, none, none.cast(), libc::SOCK_CLOEXEC) };
    check(socket)?;
    // SAFETY: a new descriptor that nobody else owns.
    let stream = TcpStream::from(unsafe { OwnedFd::from_raw_fd(socket) });
    // It may have gone away while it waited; then the next one counts.
    let peer = stream.peer_addr().map_err(|_gone| io::ErrorKind::Interrupted)?;
    Ok((stream.into(), peer))
}

pub(super) fn shutdown(socket: RawFd, how: Shutdown) {
    let how = match how {
        Shutdown::Read => libc::SHUT_RD,
        Shutdown::Write => libc::SHUT_WR,
        Shutdown::Both => libc::SHUT_RDWR,
    };
    // SAFETY: a system call on a descriptor its owner keeps open. It fails only if the connection
    // is gone already, which is what was wanted.
    unsafe { libc::shutdown(socket, how) };
}

/// Sends a reset now, whoever else holds the socket: to connect to no address is how Linux is told to abort a connection.
pub(super) fn reset(socket: RawFd) {
    let nowhere =
        libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; 14] };
    let bytes = size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: a system call on a descriptor its owner keeps open, which only reads an address of that size.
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
    // SAFETY: `at` points to `size` bytes that live through the call.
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
    // SAFETY: the descriptor is an open socket; the listener type is a mere handle here, and
    // `ManuallyDrop` keeps it from closing what it does not own.
    let socket = unsafe { ManuallyDrop::new(TcpListener::from_raw_fd(socket)) };
    socket.local_addr()
}

fn new_socket(addr: SocketAddr) -> io::Result<OwnedFd> {
    let family = if addr.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let kind = libc::SOCK_STREAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: a system call without pointers.
    let socket = unsafe { libc::socket(family, kind, 0) };
    check(socket)?;
    // SAFETY: a new descriptor that nobody else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(socket) })
}

/// Calls with the address as the kernel reads it.
fn with_name<T>(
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
