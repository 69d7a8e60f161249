//! TCP listeners and streams, built on non-blocking system calls and readiness polls.
#![expect(unsafe_code, reason = "socket calls that std does not make, or makes differently")]

mod receive_time;
mod socket;

pub(super) use receive_time::supports_receive_time;
pub(super) use socket::{bound_socket, local_addr, set_option};

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::BytesMut;

use super::source::{Direction, PolledFd};
use super::{World, clock};
use crate::net::{ListenOptions, PathStats};
use crate::recorder::{STALL_MIN, Span};
use crate::{IoBackend, Nanos};

/// Maximum number of slices in one `sendmsg` (IOV_MAX).
const SLICES_MAX: usize = 1024;
/// Maximum bytes per send call. The kernel would accept megabytes, which blocks the shard for a
/// millisecond. This fits 256 KiB of data plus TLS record headers.
const SEND_BYTES_MAX: usize = 260 << 10;
/// Backoff after a failed accept, which gives other tasks time to close descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Listener {
    /// `None` once the listener is closed.
    socket: RefCell<Option<PolledFd>>,
    world: World,
    addr: SocketAddr,
}

impl Listener {
    /// Accepted connections inherit the options that are set here.
    pub(crate) fn bind(
        world: &World,
        addr: SocketAddr,
        options: ListenOptions,
    ) -> io::Result<Self> {
        let socket = if options.shared {
            bound_socket(addr, &[libc::SO_REUSEADDR, libc::SO_REUSEPORT])?
        } else {
            bound_socket(addr, &[libc::SO_REUSEADDR])?
        };
        set_option(&socket, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1)?;
        if let Some(after) = options.keepalive {
            let seconds = libc::c_int::try_from(after.as_secs().max(1)).unwrap_or(libc::c_int::MAX);
            set_option(&socket, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)?;
            set_option(&socket, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, seconds)?;
            set_option(&socket, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, seconds)?;
        }
        if world.0.recorder.is_enabled() {
            receive_time::enable(socket.as_raw_fd());
        }
        socket::listen(&socket, options.backlog)?;
        let addr = local_addr(&socket)?;
        let socket = RefCell::new(Some(PolledFd::new(&world.0.kernel, socket)));
        Ok(Self { socket, world: world.clone(), addr })
    }

    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        let accepted = poll_fn(|context| match &*self.socket.borrow() {
            Some(socket) => socket.poll(Direction::In, context, || socket::accept(socket.raw())),
            None => Err(io::ErrorKind::ConnectionAborted.into()).into(),
        });
        match accepted.await {
            Ok((socket, peer)) => Ok(Stream::new(&self.world, socket, peer)),
            Err(error) => {
                if self.socket.borrow().is_some() {
                    self.world.sleep(ACCEPT_PAUSE).await;
                }
                Err(error)
            }
        }
    }

    pub(crate) fn close(&self) {
        // Dropping the socket wakes pending `accept` calls, which then fail.
        if let Some(listener) = self.socket.take() {
            // glommio cancels the poll only in its next round, so stop listening explicitly.
            if self.world.io() == IoBackend::Glommio {
                socket::shutdown(listener.raw(), Shutdown::Both);
            }
            drop(listener);
            // The poll keeps the port bound, so process its cancellation now.
            self.world.0.kernel.enter_for_cancelled();
        }
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.close();
    }
}

/// A connected socket shared by both halves. One task may wait to read while another waits to
/// write.
struct Socket {
    watched: PolledFd,
    world: World,
    peer: SocketAddr,
    /// The current `SO_RCVLOWAT`: the reader is not woken for fewer bytes.
    low_watermark: Cell<usize>,
    /// When the kernel received the newest bytes of the last read.
    received_at: Cell<Option<Nanos>>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        // A poll keeps the socket open until the next round, so shut it down to notify the peer
        // now.
        if self.watched.is_polled() {
            socket::shutdown(self.watched.raw(), Shutdown::Both);
        }
    }
}

pub(crate) struct Stream(Rc<Socket>);
pub(crate) struct Receiver(Rc<Socket>);
pub(crate) struct Sender(Rc<Socket>);
pub(crate) struct Closer(Weak<Socket>);

impl Closer {
    pub(crate) fn shutdown(&self, how: Shutdown) {
        if let Some(socket) = self.0.upgrade() {
            socket.shutdown(how);
        }
    }
    pub(crate) fn received_at(&self) -> Option<Nanos> {
        self.0.upgrade()?.received_at.get()
    }
    pub(crate) fn path_stats(&self) -> PathStats {
        self.0.upgrade().map(|it| receive_time::path_stats(it.watched.raw())).unwrap_or_default()
    }
}

impl Stream {
    fn new(world: &World, socket: OwnedFd, peer: SocketAddr) -> Self {
        let watched = PolledFd::new(&world.0.kernel, socket);
        let (low_watermark, received_at) = (Cell::new(1), Cell::new(None));
        Self(Rc::new(Socket { watched, world: world.clone(), peer, low_watermark, received_at }))
    }

    pub(crate) async fn connect(world: &World, addr: SocketAddr) -> io::Result<Self> {
        let socket = socket::connecting_socket(addr)?;
        set_option(&socket, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1)?;
        if world.0.recorder.is_enabled() {
            receive_time::enable(socket.as_raw_fd());
        }
        let stream = Self::new(world, socket, addr);
        let watched = &stream.0.watched;
        let connected = || socket::connected(watched.raw());
        poll_fn(|context| watched.poll(Direction::Out, context, connected)).await?;
        Ok(stream)
    }

    pub(crate) fn split(self) -> (Receiver, Sender) {
        (Receiver(self.0.clone()), Sender(self.0))
    }
    pub(crate) fn closer(&self) -> Closer {
        Closer(Rc::downgrade(&self.0))
    }
    pub(crate) fn peer_addr(&self) -> SocketAddr {
        self.0.peer
    }
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        socket::local_addr_of(self.0.watched.raw())
    }
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.0.shutdown(how);
    }
    #[cfg(test)]
    pub(super) fn option(&self, level: i32, option: i32) -> io::Result<i32> {
        socket::option(self.0.watched.raw(), level, option)
    }
}

impl Receiver {
    pub(crate) fn expect(&self, bytes: usize) {
        self.0.expect(bytes);
    }

    pub(crate) async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // SAFETY: `[u8]` and `[MaybeUninit<u8>]` have the same layout, and `receive` writes only
        // initialized bytes from recv(2).
        let buffer = unsafe { &mut *(std::ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
        self.0.receive(buffer).await
    }

    pub(crate) async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let count = self.0.receive(buffer.spare_capacity_mut()).await?;
        // SAFETY: the kernel wrote `count` bytes at the start of the spare capacity.
        unsafe { buffer.set_len(buffer.len() + count) };
        Ok(count)
    }

    pub(crate) fn peer_addr(&self) -> SocketAddr {
        self.0.peer
    }
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.0.shutdown(how);
    }
}

/// Upper bound for `SO_RCVLOWAT`. The receive buffer must keep enough space for the peer to
/// continue sending while these bytes are read.
const LOW_WATERMARK_MAX: usize = 64 * 1024;

impl Socket {
    fn expect(&self, bytes: usize) {
        let bytes = bytes.clamp(1, LOW_WATERMARK_MAX);
        if self.low_watermark.replace(bytes) != bytes {
            let value = libc::c_int::try_from(bytes).unwrap_or(1);
            // Best effort: a failure only causes more reads for the same data.
            let _tried = socket::set_option_of(
                self.watched.raw(),
                libc::SOL_SOCKET,
                libc::SO_RCVLOWAT,
                value,
            );
        }
    }

    /// Receives the available bytes. Cancel safe: bytes are consumed only when the call returns.
    async fn receive(&self, into: &mut [MaybeUninit<u8>]) -> io::Result<usize> {
        let recorder = &self.world.0.recorder;
        // Before its first read, a connection was waited for by the listener.
        let is_first = self.received_at.get().is_none();
        let waiting_since = recorder.woken_by().filter(|_| !is_first).unwrap_or(Nanos::ZERO);
        let receive = || {
            if recorder.is_enabled() {
                let (got, timestamp) = receive_time::receive(self.watched.raw(), into)?;
                self.record_receive_time(timestamp, waiting_since);
                return Ok(got);
            }
            let (memory, size) = (into.as_mut_ptr().cast(), into.len());
            // SAFETY: `memory` is the exclusively borrowed `into`, valid for writing `size` bytes.
            let got = unsafe { libc::recv(self.watched.raw(), memory, size, libc::MSG_DONTWAIT) };
            usize::try_from(got).map_err(|_negative| io::Error::last_os_error())
        };
        let mut receive = receive;
        let got =
            poll_fn(|context| self.watched.poll(Direction::In, context, &mut receive)).await?;
        if got < into.len() {
            self.watched.drained();
        }
        Ok(got)
    }

    /// Records when the kernel received the bytes that were just read. `timestamp` is in
    /// nanoseconds since the Unix epoch.
    fn record_receive_time(&self, timestamp: Option<u64>, waiting_since: Nanos) {
        let Some(timestamp) = timestamp else { return self.received_at.set(None) };
        let inner = &self.world.0;
        let convert = |now| Nanos::new(timestamp.wrapping_sub(inner.wall_offset.at(now)));
        // The bytes usually arrived before this poll began, and then the clock need not be read.
        let mut now = inner.observer.poll_began();
        if convert(now) > now {
            now = clock::now();
        }
        // After a step of the wall clock, the time can be in the future or before the last read.
        let earliest = self.received_at.get().unwrap_or(Nanos::ZERO);
        let received_at = convert(now).min(now).max(earliest);
        self.received_at.set(Some(received_at));
        if Span::new(received_at, now).nanos() >= STALL_MIN {
            inner.observer.read_late(&inner.recorder, received_at, waiting_since);
        }
    }

    /// Sends from the front of `slices`, no more than [`SEND_BYTES_MAX`].
    fn send_some(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut remaining = SEND_BYTES_MAX;
        for (at, slice) in slices.iter().enumerate().take(SLICES_MAX) {
            if slice.len() > remaining {
                return self
                    .send_now(&[&slices[..at], &[IoSlice::new(&slice[..remaining])]].concat());
            }
            remaining -= slice.len();
        }
        self.send_now(slices)
    }

    /// Performs one non-blocking vectored send.
    fn send_now(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        // SAFETY: an all-zero `msghdr` is valid: no address, iovecs or control data.
        let mut message: libc::msghdr = unsafe { MaybeUninit::zeroed().assume_init() };
        // `IoSlice` is documented to have the layout of `iovec`.
        message.msg_iov = slices.as_ptr() as *mut libc::iovec;
        message.msg_iovlen = slices.len().min(SLICES_MAX);
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        // SAFETY: the header points to `msg_iovlen` slices that outlive the call and are only read,
        // and `self` keeps the descriptor open.
        let sent = unsafe { libc::sendmsg(self.watched.raw(), &raw const message, flags) };
        usize::try_from(sent).map_err(|_negative| io::Error::last_os_error())
    }

    fn shutdown(&self, how: Shutdown) {
        socket::shutdown(self.watched.raw(), how);
    }
}

impl Sender {
    pub(crate) async fn send(&mut self, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            let send = || self.0.send_some(slices);
            let sent =
                poll_fn(|context| self.0.watched.poll(Direction::Out, context, send)).await?;
            IoSlice::advance_slices(&mut slices, sent);
            if !slices.is_empty() {
                self.0.world.yield_until_idle().await;
            }
        }
        Ok(())
    }

    pub(crate) fn peer_addr(&self) -> SocketAddr {
        self.0.peer
    }
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.0.shutdown(how);
    }
    pub(crate) fn reset(&self) {
        socket::reset(self.0.watched.raw());
    }
}
