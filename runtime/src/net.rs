//! TCP connections, real or simulated.

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use bytes::BytesMut;

use crate::sim::apart::uncounted;
use crate::{Nanos, real, sim};

/// Options for a listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenOptions {
    /// Let several shards of this process listen on the same port (SO_REUSEPORT). Claim the port
    /// with [`PortClaim`] first, or the kernel would silently let a second broker share it.
    pub shared: bool,
    /// Maximum number of connections waiting to be accepted.
    pub backlog: u32,
    /// Idle time before TCP keepalive probes start, in whole seconds. `None` leaves liveness checks
    /// to the application protocol.
    pub keepalive: Option<Duration>,
}

impl Default for ListenOptions {
    fn default() -> Self {
        Self { shared: false, backlog: 1024, keepalive: None }
    }
}

/// Accepts connections.
pub struct Listener(ListenerKind);

enum ListenerKind {
    Real(real::net::Listener),
    Sim(sim::net::Listener),
}

/// A connection. Dropping its last half shuts it down at once.
pub struct Stream(StreamKind);

enum StreamKind {
    Real(real::net::Stream),
    Sim(sim::net::Stream),
}

/// A handle that shuts down a connection from outside the tasks that use it. Does not keep the
/// connection open.
pub struct Closer(CloserKind);

enum CloserKind {
    Real(real::net::Closer),
    Sim(sim::net::Closer),
}

impl Closer {
    /// Shuts down one or both directions immediately. Tasks that are reading or writing are woken.
    pub fn shutdown(&self, how: Shutdown) {
        match &self.0 {
            CloserKind::Real(closer) => closer.shutdown(how),
            CloserKind::Sim(closer) => closer.shutdown(how),
        }
    }
}

/// Reads what the kernel has measured on a connection. Does not keep the connection open.
pub struct SocketProbe(CloserKind);

/// The state of a connection's network path, from `TCP_INFO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathStats {
    /// The shortest round trip, in microseconds.
    pub round_trip_us: u32,
    /// Segments that were retransmitted or that arrived out of order. The count wraps around.
    pub losses: u32,
    /// Microseconds for which sending waited for the peer's receive window. The time wraps around.
    pub window_limited_us: u32,
}

impl SocketProbe {
    /// When the kernel received the newest bytes of the last read. TCP keeps one time for data that
    /// waits together, so earlier bytes may have waited longer. `None` without a timestamp; see
    /// [`crate::World::start_recorder`].
    pub fn received_at(&self) -> Option<Nanos> {
        match &self.0 {
            CloserKind::Real(socket) => socket.received_at(),
            CloserKind::Sim(socket) => socket.received_at(),
        }
    }

    /// The state of the path, or zeros if the connection is closed. Makes a system call.
    pub fn path_stats(&self) -> PathStats {
        match &self.0 {
            CloserKind::Real(socket) => socket.path_stats(),
            CloserKind::Sim(socket) => socket.path_stats(),
        }
    }
}

/// The reading half of a connection.
pub struct Receiver(ReceiverKind);

enum ReceiverKind {
    Real(real::net::Receiver),
    Sim(sim::net::Receiver),
}

/// The writing half of a connection.
pub struct Sender(SenderKind);

enum SenderKind {
    Real(real::net::Sender),
    Sim(sim::net::Sender),
}

/// Reserves a port for this process so that its shards can share it. Keep the claim for as long as
/// the shards listen.
pub struct PortClaim(real::port::PortClaim);

impl PortClaim {
    /// Claims `addr`; port 0 picks a free port.
    ///
    /// # Errors
    /// Fails if the address cannot be bound, for example because another process listens on it.
    pub fn new(addr: SocketAddr) -> io::Result<Self> {
        real::port::PortClaim::new(addr).map(Self)
    }
    /// The address with its real port, for [`crate::World::listen`] with
    /// [`ListenOptions::shared`].
    pub fn addr(&self) -> SocketAddr {
        self.0.addr()
    }
}

impl Listener {
    pub(crate) fn real(listener: real::net::Listener) -> Self {
        Self(ListenerKind::Real(listener))
    }
    pub(crate) fn sim(listener: sim::net::Listener) -> Self {
        Self(ListenerKind::Sim(listener))
    }

    /// Accepts the next connection. Cancel safe.
    ///
    /// # Errors
    /// `ConnectionAborted` after [`Listener::close`]. Other errors, such as too many open files,
    /// are transient and the caller should retry.
    pub async fn accept(&self) -> io::Result<Stream> {
        match &self.0 {
            ListenerKind::Real(listener) => listener.accept().await.map(Stream::real),
            ListenerKind::Sim(listener) => listener.accept().await.map(Stream::sim),
        }
    }

    /// Stops accepting and frees the port immediately. Accepted connections stay open.
    pub fn close(&self) {
        match &self.0 {
            ListenerKind::Real(listener) => listener.close(),
            ListenerKind::Sim(listener) => listener.close(),
        }
    }

    /// The bound address, including the assigned port.
    pub fn local_addr(&self) -> SocketAddr {
        match &self.0 {
            ListenerKind::Real(listener) => listener.local_addr(),
            ListenerKind::Sim(listener) => listener.local_addr(),
        }
    }
}

impl Stream {
    pub(crate) fn real(stream: real::net::Stream) -> Self {
        Self(StreamKind::Real(stream))
    }
    pub(crate) fn sim(stream: sim::net::Stream) -> Self {
        Self(StreamKind::Sim(stream))
    }

    /// Splits the stream into a reading and a writing half, which can be used by different tasks.
    pub fn split(self) -> (Receiver, Sender) {
        match self.0 {
            StreamKind::Real(stream) => {
                let (receiver, sender) = stream.split();
                (Receiver(ReceiverKind::Real(receiver)), Sender(SenderKind::Real(sender)))
            }
            StreamKind::Sim(stream) => {
                let (receiver, sender) = stream.split();
                (Receiver(ReceiverKind::Sim(receiver)), Sender(SenderKind::Sim(sender)))
            }
        }
    }

    /// Returns a handle that can shut down the connection from another task.
    pub fn closer(&self) -> Closer {
        match &self.0 {
            StreamKind::Real(stream) => Closer(CloserKind::Real(stream.closer())),
            StreamKind::Sim(stream) => Closer(CloserKind::Sim(stream.closer())),
        }
    }

    /// Returns a handle that reads the connection's measurements.
    pub fn probe(&self) -> SocketProbe {
        SocketProbe(self.closer().0)
    }

    /// The peer's address.
    pub fn peer_addr(&self) -> SocketAddr {
        match &self.0 {
            StreamKind::Real(stream) => stream.peer_addr(),
            StreamKind::Sim(stream) => stream.peer_addr(),
        }
    }

    /// The local address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            StreamKind::Real(stream) => stream.local_addr(),
            StreamKind::Sim(stream) => Ok(stream.local_addr()),
        }
    }

    /// Shuts down one or both directions immediately.
    pub fn shutdown(&self, how: Shutdown) {
        match &self.0 {
            StreamKind::Real(stream) => stream.shutdown(how),
            StreamKind::Sim(stream) => stream.shutdown(how),
        }
    }
}

impl Receiver {
    /// Waits for at least one byte and reads into `buffer`. Returns 0 at the end of the stream or
    /// if `buffer` is empty. Cancel safe: bytes are consumed only when the call returns.
    pub async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            ReceiverKind::Real(receiver) => receiver.read(buffer).await,
            ReceiverKind::Sim(receiver) => uncounted(receiver.read(buffer)).await,
        }
    }

    /// Hints that at least `bytes` more bytes will arrive, so that the reader is woken once many
    /// are available instead of for each packet. The hint stays in effect until the next call;
    /// reset it to 1 once they have been read.
    pub fn expect(&self, bytes: usize) {
        match &self.0 {
            ReceiverKind::Real(receiver) => receiver.expect(bytes),
            // A simulated reader is woken by any data.
            ReceiverKind::Sim(_) => {}
        }
    }

    /// Like [`Receiver::read`], appending to `buffer` within its spare capacity, without zeroing
    /// it first. Reserve before calling; without spare capacity it fails with `InvalidInput`.
    pub async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        if buffer.capacity() == buffer.len() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the read buffer has no spare capacity",
            ));
        }
        match &mut self.0 {
            ReceiverKind::Real(receiver) => receiver.read_buf(buffer).await,
            ReceiverKind::Sim(receiver) => uncounted(receiver.read_buf(buffer)).await,
        }
    }

    /// The peer's address.
    pub fn peer_addr(&self) -> SocketAddr {
        match &self.0 {
            ReceiverKind::Real(receiver) => receiver.peer_addr(),
            ReceiverKind::Sim(receiver) => receiver.peer_addr(),
        }
    }

    /// Shuts down one or both directions of the connection immediately.
    pub fn shutdown(&self, how: Shutdown) {
        match &self.0 {
            ReceiverKind::Real(receiver) => receiver.shutdown(how),
            ReceiverKind::Sim(receiver) => receiver.shutdown(how),
        }
    }
}

impl Sender {
    /// Sends all slices in order, with as few system calls as possible. The slices are consumed.
    /// Not cancel safe: if the future is dropped, an unknown prefix was sent and the connection
    /// must be closed.
    pub async fn send(&mut self, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        match &mut self.0 {
            SenderKind::Real(sender) => sender.send(slices).await,
            SenderKind::Sim(sender) => uncounted(sender.send(slices)).await,
        }
    }

    /// Sends all of `bytes`, or fails.
    pub async fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.send(&mut [IoSlice::new(bytes)]).await
    }

    /// The peer's address.
    pub fn peer_addr(&self) -> SocketAddr {
        match &self.0 {
            SenderKind::Real(sender) => sender.peer_addr(),
            SenderKind::Sim(sender) => sender.peer_addr(),
        }
    }

    /// Shuts down one or both directions of the connection immediately.
    pub fn shutdown(&self, how: Shutdown) {
        match &self.0 {
            SenderKind::Real(sender) => sender.shutdown(how),
            SenderKind::Sim(sender) => sender.shutdown(how),
        }
    }

    /// Aborts the connection with a TCP RST, so that the peer reads an error instead of end of
    /// stream. Data in flight may be lost.
    pub fn reset(&self) {
        match &self.0 {
            SenderKind::Real(sender) => sender.reset(),
            SenderKind::Sim(sender) => sender.reset(),
        }
    }
}
