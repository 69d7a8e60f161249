//! The simulated network: ordered byte streams with injected faults.
//!
//! Each connection is a pair of pipes. Data arrives in order after the link's delay, in pieces of
//! any size. A cut link delays all data in that direction until it is healed. A reset breaks both
//! directions and drops the data in flight. A [`PortFault`] affects only the connections to one
//! port, as a firewall rule does.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};

use super::disk::Latency;
use super::{NodeId, World, salt};
use crate::Nanos;
use crate::net::{ListenOptions, PathStats};
use crate::random::Rng;
use crate::sync::{Notify, Queue};

/// Bytes in flight per direction before the sender must wait.
const WINDOW_BYTES: usize = 256 << 10;
const FIRST_EPHEMERAL_PORT: u16 = 49152;

/// The network of a simulation. Cheap to clone.
#[derive(Clone)]
pub struct SimNet(Rc<State>);

struct State {
    listeners: RefCell<BTreeMap<SocketAddr, Vec<Rc<AcceptQueue>>>>,
    connections: RefCell<Vec<Weak<Connection>>>,
    links: RefCell<BTreeMap<(NodeId, NodeId), LinkFaults>>,
    default_link: RefCell<LinkFaults>,
    /// By the connecting node and the listener's address.
    ports: RefCell<BTreeMap<(NodeId, SocketAddr), PortFault>>,
    /// A link was healed or changed.
    changed: Notify,
    next_port: Cell<u16>,
    rng: RefCell<Rng>,
    sends: RefCell<BTreeMap<(NodeId, NodeId), u64>>,
}

/// Latency and faults of the link from one node to another.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkFaults {
    /// One-way latency.
    pub delay: Latency,
    /// Probability that a send resets its connection.
    pub reset: f64,
    /// While true, no data is delivered.
    pub cut: bool,
    /// Probability that a read returns only part of the available data.
    pub split: f64,
}

/// What happens to the connections from one node to one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortFault {
    /// No data is delivered in either direction, and new connections wait.
    Drop,
    /// Open connections are reset, and new ones are refused.
    Reject,
}

impl Default for LinkFaults {
    /// A good local network that splits reads now and then.
    fn default() -> Self {
        let delay = Latency { min: Duration::from_micros(20), jitter: Duration::from_micros(80) };
        Self { delay, reset: 0.0, cut: false, split: 0.25 }
    }
}

impl SimNet {
    pub(super) fn new(seed: u64) -> Self {
        Self(Rc::new(State {
            listeners: RefCell::default(),
            connections: RefCell::default(),
            links: RefCell::default(),
            default_link: RefCell::default(),
            ports: RefCell::default(),
            changed: Notify::new(),
            next_port: Cell::new(FIRST_EPHEMERAL_PORT),
            rng: RefCell::new(Rng::new(seed, salt::NET)),
            sends: RefCell::default(),
        }))
    }

    /// The number of socket writes by sender and receiver since the last call.
    pub fn take_sends(&self) -> BTreeMap<(NodeId, NodeId), u64> {
        self.0.sends.take()
    }

    /// Sets the faults of all links that have no individual setting.
    pub fn set_all(&self, faults: LinkFaults) {
        *self.0.default_link.borrow_mut() = faults;
        self.0.changed.notify_all();
    }

    /// Resets all links and ports to the default, healthy state.
    pub fn heal(&self) {
        self.0.ports.borrow_mut().clear();
        self.0.links.borrow_mut().clear();
        self.set_all(LinkFaults::default());
    }

    /// Sets the faults of the link from `from` to `to`, in that direction only.
    pub fn set_link(&self, from: NodeId, to: NodeId, faults: LinkFaults) {
        self.0.links.borrow_mut().insert((from, to), faults);
        self.0.changed.notify_all();
    }

    /// The current faults of the link from `from` to `to`.
    pub fn link(&self, from: NodeId, to: NodeId) -> LinkFaults {
        let links = self.0.links.borrow();
        links.get(&(from, to)).cloned().unwrap_or_else(|| self.0.default_link.borrow().clone())
    }

    /// Cuts or heals the link from `from` to `to`, in that direction only.
    pub fn set_cut(&self, from: NodeId, to: NodeId, cut: bool) {
        let link = LinkFaults { cut, ..self.link(from, to) };
        self.set_link(from, to, link);
    }

    /// Closes the port at `address` for connections from `from`, until [`Self::heal`].
    pub fn close_port(&self, from: NodeId, address: SocketAddr, fault: PortFault) {
        self.0.ports.borrow_mut().insert((from, address), fault);
        if fault == PortFault::Reject {
            self.break_where(|it| (it.nodes[0], it.addrs[1]) == (from, address));
        }
        self.0.changed.notify_all();
    }

    fn port_fault(&self, from: NodeId, address: SocketAddr) -> Option<PortFault> {
        self.0.ports.borrow().get(&(from, address)).copied()
    }

    /// Resets all connections between two nodes.
    pub fn reset(&self, one: NodeId, other: NodeId) {
        self.break_where(|it| it.nodes == [one, other] || it.nodes == [other, one]);
    }

    /// Frees a node's ports and resets its connections.
    pub(super) fn break_node(&self, node: NodeId) {
        let gone: Vec<_> = {
            let mut listeners = self.0.listeners.borrow_mut();
            let gone = listeners.values().flatten().filter(|l| l.node == node).cloned().collect();
            for accepting in listeners.values_mut() {
                accepting.retain(|accepting| accepting.node != node);
            }
            listeners.retain(|_, accepting| !accepting.is_empty());
            gone
        };
        for accepting in gone {
            accepting.accepted.close();
        }
        self.break_where(|it| it.nodes.contains(&node));
    }

    fn break_where(&self, chosen: impl Fn(&Connection) -> bool) {
        let live: Vec<_> = {
            let mut connections = self.0.connections.borrow_mut();
            connections.retain(|connection| connection.strong_count() > 0);
            connections.iter().filter_map(Weak::upgrade).collect()
        };
        for connection in live {
            if chosen(&connection) {
                connection.reset();
            }
        }
    }

    fn port(&self) -> u16 {
        let port = self.0.next_port.get();
        self.0.next_port.set(port.checked_add(1).unwrap_or(FIRST_EPHEMERAL_PORT));
        port
    }

    fn delay(&self, from: NodeId, to: NodeId) -> Duration {
        let delay = self.link(from, to).delay;
        let spread = delay.jitter.as_nanos() as u64;
        let more = if spread == 0 { 0 } else { self.0.rng.borrow_mut().below(spread) };
        delay.min + Duration::from_nanos(more)
    }

    /// Waits until a change of the faults makes `is_cut` false.
    async fn wait_while(&self, is_cut: impl Fn() -> bool) {
        while is_cut() {
            self.0.changed.notified().await;
        }
    }
}

/// A listener's accept queue.
struct AcceptQueue {
    node: NodeId,
    shared: bool,
    accepted: Queue<Stream>,
}

pub(crate) struct Listener {
    net: SimNet,
    accepting: Rc<AcceptQueue>,
    addr: SocketAddr,
}

impl Listener {
    pub(crate) fn bind(
        world: &World,
        mut addr: SocketAddr,
        options: ListenOptions,
    ) -> io::Result<Self> {
        let net = world.net().clone();
        if addr.port() == 0 {
            addr.set_port(net.port());
        }
        let accepting = Rc::new(AcceptQueue {
            node: world.node(),
            shared: options.shared,
            accepted: Queue::new(options.backlog as usize),
        });
        let mut listeners = net.0.listeners.borrow_mut();
        let bound = listeners.entry(addr).or_default();
        let may_join =
            bound.iter().all(|other| other.shared && options.shared && other.node == world.node());
        if !may_join {
            let message = format!("{addr}: address in use");
            return Err(io::Error::new(ErrorKind::AddrInUse, message));
        }
        bound.push(accepting.clone());
        drop(listeners);
        Ok(Self { net, accepting, addr })
    }

    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        let closed = || io::Error::new(ErrorKind::ConnectionAborted, "no longer listening");
        self.accepting.accepted.pop().await.ok_or_else(closed)
    }

    pub(crate) fn close(&self) {
        let mut listeners = self.net.0.listeners.borrow_mut();
        if let Some(bound) = listeners.get_mut(&self.addr) {
            bound.retain(|other| !Rc::ptr_eq(other, &self.accepting));
            if bound.is_empty() {
                listeners.remove(&self.addr);
            }
        }
        drop(listeners);
        self.accepting.accepted.close();
        while self.accepting.accepted.try_pop().is_some() {}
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

/// A connection's two pipes. End 0 is the client and end 1 is the server.
struct Connection {
    world: World,
    nodes: [NodeId; 2],
    addrs: [SocketAddr; 2],
    /// `pipes[end]` holds what `end` sent.
    pipes: [Pipe; 2],
    broken: Cell<bool>,
}

#[derive(Default)]
struct Pipe {
    in_flight: RefCell<VecDeque<(Nanos, Bytes)>>,
    in_flight_bytes: Cell<usize>,
    /// Arrival time of the last byte sent. Later data never arrives earlier.
    last_arrival: Cell<Nanos>,
    /// Arrival time of the newest byte that was read. As with TCP, a read has only that time.
    received_at: Cell<Nanos>,
    /// Arrival time of the end of stream, once the sender has shut down.
    ended: Cell<Option<Nanos>>,
    /// The receiver has shut down reading.
    read_closed: Cell<bool>,
    /// Notified when data is sent or read, and on shutdown or reset.
    changed: Notify,
}

impl Connection {
    fn reset(&self) {
        self.broken.set(true);
        for pipe in &self.pipes {
            pipe.in_flight.borrow_mut().clear();
            pipe.changed.notify_all();
        }
    }

    fn shutdown(&self, end: usize, how: Shutdown) {
        if matches!(how, Shutdown::Write | Shutdown::Both) {
            let pipe = &self.pipes[end];
            if pipe.ended.get().is_none() {
                let delay = self.world.net().delay(self.nodes[end], self.nodes[1 - end]);
                let at = (self.world.now() + delay).max(pipe.last_arrival.get());
                pipe.ended.set(Some(at));
                pipe.changed.notify_all();
            }
        }
        if matches!(how, Shutdown::Read | Shutdown::Both) {
            self.pipes[1 - end].read_closed.set(true);
            self.pipes[1 - end].changed.notify_all();
        }
    }

    /// Waits until something can be read: bytes, or the end of the stream.
    async fn readable(&self, end: usize) -> io::Result<()> {
        let (from, to) = (self.nodes[1 - end], self.nodes[end]);
        let pipe = &self.pipes[1 - end];
        loop {
            if self.broken.get() {
                return Err(ErrorKind::ConnectionReset.into());
            }
            if pipe.read_closed.get() {
                return Ok(());
            }
            let changed = pipe.changed.notified();
            let first = pipe.in_flight.borrow().front().map(|(at, _)| *at);
            let Some(arrival) = first.or(pipe.ended.get()) else {
                changed.await;
                continue;
            };
            let net = self.world.net();
            let is_cut =
                || net.link(from, to).cut || net.port_fault(self.nodes[0], self.addrs[1]).is_some();
            if is_cut() {
                futures_lite::future::or(net.wait_while(is_cut), changed).await;
                // Nothing has arrived while the link was cut.
                pipe.received_at.set(self.world.now());
            } else if arrival > self.world.now() {
                let arrives = self.world.executor().sleep_until(arrival);
                futures_lite::future::or(arrives, changed).await;
            } else {
                return Ok(());
            }
        }
    }

    async fn read(&self, end: usize, into: &mut [u8]) -> io::Result<usize> {
        if into.is_empty() {
            return Ok(0);
        }
        self.readable(end).await?;
        let mut rest = &mut *into;
        Ok(self.take(end, rest.len(), |bytes| {
            let (now, later) = std::mem::take(&mut rest).split_at_mut(bytes.len());
            now.copy_from_slice(bytes);
            rest = later;
        }))
    }

    /// Passes up to `limit` received bytes to `into` and returns their number. May return fewer
    /// than are available.
    fn take(&self, end: usize, mut limit: usize, mut into: impl FnMut(&[u8])) -> usize {
        let pipe = &self.pipes[1 - end];
        if pipe.read_closed.get() {
            return 0;
        }
        let now = self.world.now();
        let split = self.world.net().link(self.nodes[1 - end], self.nodes[end]).split;
        {
            let mut rng = self.world.net().0.rng.borrow_mut();
            if rng.chance(split) {
                limit = 1 + rng.below(limit.min(2048) as u64) as usize;
            }
        }
        let mut in_flight = pipe.in_flight.borrow_mut();
        let mut taken = 0;
        while let Some((at, bytes)) = in_flight.front_mut() {
            if *at > now || taken == limit {
                break;
            }
            let count = bytes.len().min(limit - taken);
            pipe.received_at.update(|earlier| earlier.max(*at));
            into(&bytes[..count]);
            bytes.advance(count);
            taken += count;
            if bytes.is_empty() {
                in_flight.pop_front();
            }
        }
        drop(in_flight);
        pipe.in_flight_bytes.set(pipe.in_flight_bytes.get() - taken);
        pipe.changed.notify_all();
        taken
    }

    async fn send(&self, end: usize, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let (from, to) = (self.nodes[end], self.nodes[1 - end]);
        let pipe = &self.pipes[end];
        let mut rest: VecDeque<&[u8]> = slices.iter().map(|slice| &**slice).collect();
        rest.retain(|slice| !slice.is_empty());
        while !rest.is_empty() {
            let changed = pipe.changed.notified();
            if self.broken.get() {
                return Err(ErrorKind::ConnectionReset.into());
            }
            if pipe.ended.get().is_some() || pipe.read_closed.get() {
                return Err(ErrorKind::BrokenPipe.into());
            }
            let capacity = WINDOW_BYTES.saturating_sub(pipe.in_flight_bytes.get());
            if capacity == 0 {
                changed.await;
                continue;
            }
            let reset = self.world.net().link(from, to).reset;
            if self.world.net().0.rng.borrow_mut().chance(reset) {
                self.reset();
                continue;
            }
            *self.world.net().0.sends.borrow_mut().entry((from, to)).or_default() += 1;
            let packet = gather(&mut rest, capacity);
            let delay = self.world.net().delay(from, to);
            let at = (self.world.now() + delay).max(pipe.last_arrival.get());
            pipe.last_arrival.set(at);
            pipe.in_flight_bytes.set(pipe.in_flight_bytes.get() + packet.len());
            pipe.in_flight.borrow_mut().push_back((at, packet));
            pipe.changed.notify_all();
        }
        Ok(())
    }
}

/// Takes up to `capacity` bytes from the front of `slices` as one packet.
fn gather(slices: &mut VecDeque<&[u8]>, capacity: usize) -> Bytes {
    let all: usize = slices.iter().map(|slice| slice.len()).sum();
    let mut packet = BytesMut::with_capacity(all.min(capacity));
    while let Some(slice) = slices.pop_front() {
        let (now, later) = slice.split_at(slice.len().min(capacity - packet.len()));
        packet.extend_from_slice(now);
        if !later.is_empty() {
            slices.push_front(later);
            break;
        }
    }
    packet.freeze()
}

/// One end of a connection. Dropping it shuts down both directions.
struct End {
    connection: Rc<Connection>,
    end: usize,
}

impl Drop for End {
    fn drop(&mut self) {
        self.connection.shutdown(self.end, Shutdown::Both);
    }
}

pub(crate) struct Stream(Rc<End>);
pub(crate) struct Receiver(Rc<End>);
pub(crate) struct Sender(Rc<End>);
pub(crate) struct Closer(Weak<End>);

impl Closer {
    pub(crate) fn shutdown(&self, how: Shutdown) {
        if let Some(end) = self.0.upgrade() {
            end.connection.shutdown(end.end, how);
        }
    }
    pub(crate) fn received_at(&self) -> Option<Nanos> {
        self.0.upgrade().map(|end| end.connection.pipes[1 - end.end].received_at.get())
    }
    pub(crate) fn path_stats(&self) -> PathStats {
        let Some(end) = self.0.upgrade() else { return PathStats::default() };
        let (net, [one, other]) = (end.connection.world.net(), end.connection.nodes);
        let round_trip = net.link(one, other).delay.min + net.link(other, one).delay.min;
        PathStats { round_trip_us: round_trip.as_micros() as u32, ..PathStats::default() }
    }
}

impl Stream {
    pub(crate) async fn connect(world: &World, addr: SocketAddr) -> io::Result<Self> {
        let net = world.net().clone();
        let rejection = || io::Error::new(ErrorKind::ConnectionRefused, format!("{addr}: refused"));
        let find = || {
            let listeners = net.0.listeners.borrow();
            let bound = listeners.get(&addr)?;
            let choice = net.0.rng.borrow_mut().below(bound.len() as u64) as usize;
            Some(bound[choice].clone())
        };
        let Some(target) = find() else {
            world.sleep(net.delay(world.node(), world.node())).await;
            return Err(rejection());
        };
        let (from, to) = (world.node(), target.node);
        let port_has = |fault| net.port_fault(from, addr) == Some(fault);
        net.wait_while(|| net.link(from, to).cut || port_has(PortFault::Drop)).await;
        world.sleep(net.delay(from, to)).await;
        net.wait_while(|| net.link(to, from).cut).await;
        world.sleep(net.delay(to, from)).await;
        // The listener may have been closed or replaced in the meantime.
        let target = find().filter(|_| !port_has(PortFault::Reject)).ok_or_else(rejection)?;
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, net.port()));
        let connection = Rc::new(Connection {
            world: world.clone(),
            nodes: [from, target.node],
            addrs: [local, addr],
            pipes: Default::default(),
            broken: Cell::new(false),
        });
        let mut connections = net.0.connections.borrow_mut();
        if connections.len() == connections.capacity() {
            connections.retain(|connection| connection.strong_count() > 0);
        }
        connections.push(Rc::downgrade(&connection));
        drop(connections);
        let ours = Self(Rc::new(End { connection: connection.clone(), end: 0 }));
        let theirs = Self(Rc::new(End { connection, end: 1 }));
        target.accepted.try_push(theirs).map_err(|_full_or_closed| rejection())?;
        Ok(ours)
    }

    pub(crate) fn split(self) -> (Receiver, Sender) {
        (Receiver(self.0.clone()), Sender(self.0))
    }
    pub(crate) fn closer(&self) -> Closer {
        Closer(Rc::downgrade(&self.0))
    }
    pub(crate) fn peer_addr(&self) -> SocketAddr {
        self.0.peer_addr()
    }
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.0.connection.addrs[self.0.end]
    }
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.0.connection.shutdown(self.0.end, how);
    }
}

impl End {
    fn peer_addr(&self) -> SocketAddr {
        self.connection.addrs[1 - self.end]
    }
}

impl Receiver {
    pub(crate) async fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.connection.read(self.0.end, into).await
    }
    pub(crate) async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.0.connection.readable(self.0.end).await?;
        let capacity = buffer.capacity() - buffer.len();
        Ok(self.0.connection.take(self.0.end, capacity, |bytes| buffer.extend_from_slice(bytes)))
    }
    pub(crate) fn peer_addr(&self) -> SocketAddr {
        self.0.peer_addr()
    }
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.0.connection.shutdown(self.0.end, how);
    }
}

impl Sender {
    pub(crate) async fn send(&mut self, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.0.connection.send(self.0.end, slices).await
    }
    pub(crate) fn peer_addr(&self) -> SocketAddr {
        self.0.peer_addr()
    }
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.0.connection.shutdown(self.0.end, how);
    }
    pub(crate) fn reset(&self) {
        self.0.connection.reset();
    }
}
