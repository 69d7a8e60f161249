//! The read half and the write half of an established TLS connection.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::mem;
use std::net::Shutdown;
use std::rc::Rc;

use bytes::{BufMut, BytesMut};
use futures_lite::future::poll_once;
use runtime::World;

use super::session::{Progress, Session, Write};
use super::{HANDSHAKE_BYTES_MAX, HandshakeError};

/// The most plaintext in one TLS record (RFC 8446, 5.1).
const RECORD_BYTES: usize = 16 * 1024;
/// The size of a socket read on a connection that is idle or sends small requests.
const READ_BYTES_MIN: usize = 2 * 1024;
const READ_BYTES_MAX: usize = 64 * 1024;
/// The read size shrinks after this many consecutive small reads. One small read is not enough,
/// because the tail of a large request may arrive alone.
const SMALL_READS_MAX: u8 = 4;
/// Other tasks of the shard run after this much has been encrypted and sent.
const SEND_BYTES: usize = 256 * 1024;

pub(super) fn split(
    world: &World,
    (receiver, sender): (runtime::Receiver, runtime::Sender),
    session: Session,
) -> (Receiver, Sender) {
    let session = Rc::new(RefCell::new(session));
    let receiver = Receiver {
        socket: receiver,
        session: Rc::clone(&session),
        read_bytes: READ_BYTES_MIN,
        small_reads: 0,
        expected: 1,
    };
    (receiver, Sender { socket: sender, world: world.clone(), session })
}

fn invalid_data(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Receives and decrypts.
pub struct Receiver {
    socket: runtime::Receiver,
    session: Rc<RefCell<Session>>,
    read_bytes: usize,
    small_reads: u8,
    /// The caller needs at least this many plaintext bytes.
    expected: usize,
}

impl Receiver {
    /// Like [`runtime::Receiver::expect`], in plaintext bytes.
    pub const fn expect(&mut self, bytes: usize) {
        self.expected = bytes;
    }

    /// Like [`runtime::Receiver::read`]: returns the number of plaintext bytes, or 0 at the end of
    /// the stream. Cancel safe.
    ///
    /// # Errors
    /// The socket fails, a record cannot be authenticated, or the peer sends a fatal alert.
    pub async fn read(&mut self, mut buffer: &mut [u8]) -> io::Result<usize> {
        self.read_into(&mut buffer).await
    }

    /// Like [`Self::read`], into the spare capacity of `buffer`.
    ///
    /// # Errors
    /// As for [`Self::read`], and if `buffer` has no spare capacity.
    pub async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let spare = buffer.capacity() - buffer.len();
        if spare == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the read buffer is full"));
        }
        self.read_into(&mut buffer.limit(spare)).await
    }

    async fn read_into(&mut self, sink: &mut impl BufMut) -> io::Result<usize> {
        let capacity = sink.remaining_mut();
        loop {
            let result = self.session.borrow_mut().process(sink, Write::Nothing);
            let count = capacity - sink.remaining_mut();
            // An error is final, so the next read reports it.
            if count > 0 || capacity == 0 {
                return Ok(count);
            }
            result.map_err(invalid_data)?;
            let peer_closed = self.session.borrow().buffers.peer_closed;
            if peer_closed || self.receive().await? == 0 {
                return Ok(0);
            }
        }
    }

    /// Reads from the socket once.
    async fn receive(&mut self) -> io::Result<usize> {
        // The write half uses the session during the read, so the read gets only the spare
        // capacity.
        let mut spare = {
            let session = &mut *self.session.borrow_mut();
            let buffered = session.incoming.len();
            // Records stay in the buffer until the handshake message that they carry is complete.
            if buffered > HANDSHAKE_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, HandshakeError::TooLong));
            }
            if buffered == 0 && self.read_bytes == READ_BYTES_MIN {
                session.incoming = BytesMut::new();
                session.buffers.plaintext = BytesMut::new();
            }
            self.socket.expect(self.expected.saturating_sub(buffered).max(1));
            session.incoming.reserve(self.read_bytes);
            session.incoming.split_off(buffered)
        };
        let capacity = spare.capacity();
        let count = self.socket.read_buf(&mut spare).await?;
        self.session.borrow_mut().incoming.unsplit(spare);

        self.small_reads = if count < READ_BYTES_MIN { self.small_reads + 1 } else { 0 };
        if self.small_reads == SMALL_READS_MAX {
            (self.small_reads, self.read_bytes) = (0, READ_BYTES_MIN);
        } else if count == capacity {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        }
        Ok(count)
    }
}

/// Encrypts and sends.
pub struct Sender {
    socket: runtime::Sender,
    world: World,
    session: Rc<RefCell<Session>>,
}

impl Sender {
    /// Like [`runtime::Sender::send`]. Small slices are combined into full TLS records.
    ///
    /// # Errors
    /// The socket fails, or the TLS connection has failed or is closed.
    pub async fn send(&mut self, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut unsent: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut partial = Vec::new();
        for slice in slices {
            let mut rest: &[u8] = slice;
            while !rest.is_empty() {
                let needs_copy = !partial.is_empty() || rest.len() < RECORD_BYTES.min(unsent);
                let (part, tail) = rest.split_at(rest.len().min(RECORD_BYTES - partial.len()));
                (rest, unsent) = (tail, unsent - part.len());
                if needs_copy {
                    partial.extend_from_slice(part);
                    if partial.len() < RECORD_BYTES && unsent > 0 {
                        continue;
                    }
                }
                let encrypted = self.encrypt(if needs_copy { &partial } else { part }, unsent)?;
                partial.clear();
                if encrypted >= SEND_BYTES && unsent > 0 {
                    self.flush().await?;
                    self.world.yield_until_idle().await;
                }
            }
        }
        self.flush().await?;
        self.world.yield_if_needed().await;
        Ok(())
    }

    /// Encrypts one record, after which `unsent` bytes follow. Returns the bytes ready to be sent.
    fn encrypt(&self, plaintext: &[u8], unsent: usize) -> io::Result<usize> {
        let mut session = self.session.borrow_mut();
        if session.buffers.outgoing.is_empty() {
            // Headers and tags add less than 32 bytes to a record.
            let bytes = (plaintext.len() + unsent).min(SEND_BYTES);
            session.buffers.outgoing.reserve(bytes + 32 * bytes.div_ceil(RECORD_BYTES));
        }
        match session.write(Write::Data(plaintext)).map_err(invalid_data)? {
            Progress::Established => Ok(session.buffers.outgoing.len()),
            Progress::Handshaking | Progress::Closed => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    async fn flush(&mut self) -> io::Result<()> {
        let records = mem::take(&mut self.session.borrow_mut().buffers.outgoing);
        if records.is_empty() { Ok(()) } else { self.socket.send_all(&records).await }
    }

    /// Sends `close_notify` if the socket accepts it without waiting, and shuts the socket down.
    pub async fn end(&mut self) {
        // A failed connection has queued its alert instead. A peer that receives neither still
        // sees the socket close.
        let _queued = self.session.borrow_mut().write(Write::CloseNotify);
        let _sent = poll_once(self.flush()).await;
        self.socket.shutdown(Shutdown::Both);
    }

    /// Like [`runtime::Sender::reset`].
    pub fn reset(&self) {
        self.socket.reset();
    }
}
