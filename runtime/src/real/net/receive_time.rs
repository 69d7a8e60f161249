//! What the kernel reports about a connection for the flight recorder: when data arrived
//! (`SO_TIMESTAMPNS`), and the state of the path (`TCP_INFO`).
#![expect(unsafe_code, reason = "std exposes neither control messages nor TCP_INFO")]

use std::io;
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};

use super::socket::set_option_of;
use crate::net::PathStats;
use crate::real::clock;

/// Makes [`receive`] return timestamps. Connections inherit the option from their listener.
pub(super) fn enable(socket: RawFd) -> bool {
    set_option_of(socket, libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, 1).is_ok()
}

/// Whether the kernel supports receive timestamps.
pub(in crate::real) fn supports_receive_time() -> bool {
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).is_ok_and(|socket| enable(socket.as_raw_fd()))
}

/// Like `recv` without blocking. Also returns when the kernel received the newest of the bytes, in
/// nanoseconds since the Unix epoch, if it reports that.
pub(super) fn receive(
    socket: RawFd,
    into: &mut [MaybeUninit<u8>],
) -> io::Result<(usize, Option<u64>)> {
    /// One control message that holds a timestamp.
    #[repr(C)]
    struct Control {
        header: libc::cmsghdr,
        time: libc::timespec,
    }
    let mut data = libc::iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() };
    // SAFETY: both structures hold only integers and pointers, for which zero is valid.
    let (mut control, mut message): (Control, libc::msghdr) = unsafe { std::mem::zeroed() };
    (message.msg_iov, message.msg_iovlen) = (&raw mut data, 1);
    message.msg_control = (&raw mut control).cast();
    message.msg_controllen = size_of::<Control>() as _;
    // SAFETY: the header points to `into` and `control`, which are valid for writing their sizes.
    let got = unsafe { libc::recvmsg(socket, &raw mut message, libc::MSG_DONTWAIT) };
    let got = usize::try_from(got).map_err(|_negative| io::Error::last_os_error())?;
    let Control { header, time } = control;
    if (header.cmsg_level, header.cmsg_type) != (libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS) {
        return Ok((got, None));
    }
    Ok((got, Some(clock::nanos_of(time))))
}

/// Reads `struct tcp_info` of `linux/tcp.h`. Fields that an older kernel lacks stay 0.
pub(super) fn path_stats(socket: RawFd) -> PathStats {
    const TOTAL_RETRANS: usize = 100 / 4;
    const MIN_RTT: usize = 148 / 4;
    // The low half of a 64-bit field.
    const RWND_LIMITED: usize = 176 / 4 + cfg!(target_endian = "big") as usize;
    const RCV_OOOPACK: usize = 224 / 4;
    let mut info = [0u32; RCV_OOOPACK + 1];
    let mut size = size_of_val(&info) as libc::socklen_t;
    let at = info.as_mut_ptr().cast();
    // SAFETY: the call writes at most `size` bytes to `info`. If it fails, `info` stays zero.
    unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, at, &raw mut size) };
    // The kernel reports the maximum until it has a sample.
    let round_trip_us = if info[MIN_RTT] == u32::MAX { 0 } else { info[MIN_RTT] };
    let losses = info[TOTAL_RETRANS].wrapping_add(info[RCV_OOOPACK]);
    PathStats { round_trip_us, losses, window_limited_us: info[RWND_LIMITED] }
}
