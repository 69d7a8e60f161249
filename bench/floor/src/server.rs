//! The event loop: waits for completions, handles requests, writes batches and sends responses.

use std::convert::Infallible;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd};

use crate::FloorError;
use crate::disk::Disk;
use crate::kafka::{Reply, RequestError, Sink, Topics};
use crate::peer::{NextFrame, Peer};
use crate::ring::{Event, Ring};

/// Maximum number of connections. Further connections are closed immediately.
const PEERS_MAX: usize = 64;

pub(crate) struct Server {
    ring: Ring,
    listener: TcpListener,
    disk: Disk,
    topics: Topics,
    peers: Vec<Option<Peer>>,
}

/// A `Sink` that appends batches to the data file.
struct Appender<'a> {
    disk: &'a mut Disk,
    ring: &'a mut Ring,
}

impl Sink for Appender<'_> {
    fn has_capacity(&self, bytes: usize) -> bool {
        self.disk.has_capacity(bytes)
    }

    fn append(&mut self, batch: &[u8]) -> io::Result<u64> {
        self.disk.append(self.ring, batch)
    }
}

impl Server {
    pub(crate) fn new(
        listener: TcpListener,
        disk: Disk,
        topics: Topics,
    ) -> Result<Self, FloorError> {
        let mut ring = Ring::new().map_err(FloorError::at("io_uring"))?;
        disk.register(&ring).map_err(FloorError::at("registering buffers"))?;
        ring.accept(listener.as_raw_fd()).map_err(FloorError::at("accept"))?;
        Ok(Self { ring, listener, disk, topics, peers: Vec::new() })
    }

    pub(crate) fn run(&mut self) -> Result<Infallible, FloorError> {
        let mut events = Vec::new();
        loop {
            self.ring.wait(&mut events).map_err(FloorError::at("io_uring"))?;
            for &(event, result) in &events {
                self.on_completion(event, result).map_err(FloorError::at("completion"))?;
            }
            for slot in 0..self.peers.len() {
                self.handle_all(slot).map_err(FloorError::at("writing"))?;
            }
            self.disk.flush(&mut self.ring).map_err(FloorError::at("writing"))?;
            for slot in 0..self.peers.len() {
                self.submit_io(slot).map_err(FloorError::at("the socket"))?;
            }
        }
    }

    fn on_completion(&mut self, event: Event, result: i32) -> io::Result<()> {
        match event {
            Event::Accepted => {
                self.ring.accept(self.listener.as_raw_fd())?;
                if result >= 0 {
                    self.add_peer(owned(result));
                }
            }
            Event::Received(slot) => {
                if let Some(Some(peer)) = self.peers.get_mut(slot as usize) {
                    peer.receiving = false;
                    match usize::try_from(result) {
                        Ok(bytes) if bytes > 0 => peer.received(bytes),
                        _ => peer.closed = true,
                    }
                }
            }
            Event::Sent(slot) => {
                if let Some(Some(peer)) = self.peers.get_mut(slot as usize) {
                    let fd = peer.fd();
                    match usize::try_from(result) {
                        Ok(bytes) if bytes > 0 => {
                            if let Some(rest) = peer.sent(bytes) {
                                self.ring.send(fd, rest, slot)?;
                            }
                        }
                        _ => peer.drop_output(),
                    }
                }
            }
            Event::Written(number) => self.disk.written(number, result)?,
        }
        Ok(())
    }

    fn add_peer(&mut self, stream: TcpStream) {
        if stream.set_nodelay(true).is_err() {
            return;
        }
        let peer = Some(Peer::new(stream));
        if let Some(empty) = self.peers.iter_mut().find(|slot| slot.is_none()) {
            *empty = peer;
        } else if self.peers.len() < PEERS_MAX {
            self.peers.push(peer);
        }
    }

    /// Handles all complete frames of a peer while the write buffers have capacity.
    fn handle_all(&mut self, slot: usize) -> io::Result<()> {
        let Some(Some(peer)) = self.peers.get_mut(slot) else { return Ok(()) };
        while !peer.closed {
            let frame = match peer.next_frame() {
                NextFrame::Frame(frame) => frame,
                NextFrame::Incomplete => break,
                NextFrame::TooLarge => {
                    peer.closed = true;
                    break;
                }
            };
            let mut sink = Appender { disk: &mut self.disk, ring: &mut self.ring };
            let (bytes, out) = peer.buffers(&frame);
            match self.topics.handle(bytes, &mut sink, out) {
                Ok(Reply::Now) => peer.handled(&frame, None),
                Ok(Reply::After(write)) => peer.handled(&frame, Some(write)),
                Ok(Reply::Full) => break,
                Err(RequestError::Disk(error)) => return Err(error),
                Err(_) => peer.closed = true,
            }
        }
        Ok(())
    }

    /// Sends ready responses and submits the next receive, or removes the peer if it is closed.
    fn submit_io(&mut self, slot: usize) -> io::Result<()> {
        let Some(entry) = self.peers.get_mut(slot) else { return Ok(()) };
        let Some(peer) = entry else { return Ok(()) };
        if peer.closed {
            if peer.close() {
                *entry = None;
            }
            return Ok(());
        }
        let (fd, number) = (peer.fd(), slot as u32);
        peer.release(|write| self.disk.may_respond(write));
        if let Some(bytes) = peer.start_sending() {
            self.ring.send(fd, bytes, number)?;
        }
        if !peer.receiving {
            let buffer = peer.spare_capacity();
            if !buffer.is_empty() {
                self.ring.receive(fd, buffer, number)?;
                peer.receiving = true;
            }
        }
        Ok(())
    }
}

/// Takes ownership of a newly accepted socket.
#[expect(unsafe_code, reason = "takes ownership of a raw file descriptor")]
fn owned(descriptor: i32) -> TcpStream {
    // SAFETY: the descriptor comes from a completed accept and has no other owner.
    unsafe { TcpStream::from_raw_fd(descriptor) }
}
