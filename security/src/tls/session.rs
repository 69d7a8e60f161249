//! Drives a rustls unbuffered connection. This module performs no I/O.

use bytes::{Buf, BufMut, BytesMut};
use rustls::CommonState;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, UnbufferedStatus, WriteTraffic,
};

/// The server or client side of a TLS connection.
pub(super) enum Connection {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

impl Connection {
    pub(super) fn state(&self) -> &CommonState {
        match self {
            Self::Server(connection) => connection,
            Self::Client(connection) => connection,
        }
    }
}

/// What [`Session::process`] encrypts after it has processed the received records.
#[derive(Clone, Copy)]
pub(super) enum Write<'a> {
    Nothing,
    Data(&'a [u8]),
    CloseNotify,
    /// A `KeyUpdate` message that requests one in return (RFC 8446, 4.6.3).
    #[cfg(test)]
    KeyUpdate,
}

/// Why [`Session::process`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The handshake needs more bytes from the peer.
    Handshaking,
    /// The handshake is complete and the [`Write`] has been encrypted.
    Established,
    /// Both sides have sent `close_notify`.
    Closed,
}

/// The bytes that enter and leave a connection.
#[derive(Default)]
pub(super) struct Buffers {
    /// Decrypted bytes that did not fit into the caller's buffer.
    pub(super) plaintext: BytesMut,
    /// TLS records that have not been written to the socket yet.
    pub(super) outgoing: Vec<u8>,
    /// The peer has sent `close_notify`.
    pub(super) peer_closed: bool,
}

/// A TLS connection with its buffers. The read half and the write half share one.
pub(super) struct Session {
    pub(super) connection: Connection,
    /// Received TLS records that rustls has not consumed yet.
    pub(super) incoming: BytesMut,
    pub(super) buffers: Buffers,
    failure: Option<rustls::Error>,
}

impl Session {
    pub(super) fn new(connection: Connection) -> Self {
        Self { connection, incoming: BytesMut::new(), buffers: Buffers::default(), failure: None }
    }

    /// Decrypts all complete records into `sink`, keeping what does not fit, then encrypts `write`.
    ///
    /// The first error is final, and `buffers.outgoing` then ends with the alert for the peer.
    pub(super) fn process(
        &mut self,
        sink: &mut impl BufMut,
        write: Write<'_>,
    ) -> Result<Progress, rustls::Error> {
        let buffered = self.buffers.plaintext.len().min(sink.remaining_mut());
        sink.put_slice(&self.buffers.plaintext[..buffered]);
        self.buffers.plaintext.advance(buffered);
        loop {
            // After an error rustls is called only to fetch the alert. It must not parse the
            // same input again.
            if let Some(error) = &self.failure
                && !self.connection.state().wants_write()
            {
                return Err(error.clone());
            }
            let (incoming, buffers) = (&mut self.incoming, &mut self.buffers);
            let (discard, result) = match &mut self.connection {
                Connection::Server(server) => {
                    buffers.handle(server.process_tls_records(incoming), sink, write)
                }
                Connection::Client(client) => {
                    buffers.handle(client.process_tls_records(incoming), sink, write)
                }
            };
            self.incoming.advance(discard);
            match result {
                Ok(Some(progress)) => return Ok(progress),
                Ok(None) => {}
                Err(error) => self.failure = self.failure.take().or(Some(error)),
            }
        }
    }

    /// [`Self::process`] for a caller that does not read plaintext.
    pub(super) fn write(&mut self, write: Write<'_>) -> Result<Progress, rustls::Error> {
        self.process(&mut <&mut [u8]>::default(), write)
    }
}

impl Buffers {
    /// Handles one state of the connection. Returns the number of consumed input bytes, and `None`
    /// if rustls has more to do.
    fn handle<Data>(
        &mut self,
        status: UnbufferedStatus<'_, '_, Data>,
        sink: &mut impl BufMut,
        write: Write<'_>,
    ) -> (usize, Result<Option<Progress>, rustls::Error>) {
        let mut discard = status.discard;
        let result = status.state.and_then(|state| match state {
            ConnectionState::ReadTraffic(mut traffic) => {
                while let Some(record) = traffic.next_record() {
                    let record = record?;
                    discard += record.discard;
                    let fitting = record.payload.len().min(sink.remaining_mut());
                    sink.put_slice(&record.payload[..fitting]);
                    self.plaintext.extend_from_slice(&record.payload[fitting..]);
                }
                Ok(None)
            }
            ConnectionState::EncodeTlsData(mut data) => {
                if let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) {
                    self.append(size.required_size, |output| data.encode(output))?;
                }
                Ok(None)
            }
            ConnectionState::TransmitTlsData(data) => {
                data.done();
                Ok(None)
            }
            ConnectionState::WriteTraffic(traffic) => {
                self.encrypt(traffic, write).map(|()| Some(Progress::Established))
            }
            ConnectionState::BlockedHandshake => Ok(Some(Progress::Handshaking)),
            ConnectionState::PeerClosed => {
                self.peer_closed = true;
                Ok(None)
            }
            // The only other state is early data, which is never enabled.
            _ => Ok(Some(Progress::Closed)),
        });
        (discard, result)
    }

    fn encrypt<Data>(
        &mut self,
        mut traffic: WriteTraffic<'_, Data>,
        write: Write<'_>,
    ) -> Result<(), rustls::Error> {
        #[cfg(test)]
        if matches!(write, Write::KeyUpdate) {
            return traffic.refresh_traffic_keys();
        }
        let mut encrypt = |output: &mut [u8]| match write {
            Write::Data(data) => traffic.encrypt(data, output),
            Write::CloseNotify => traffic.queue_close_notify(output),
            _ => Ok(0),
        };
        // A call without space reports the required size.
        match encrypt(&mut []) {
            Ok(_) => Ok(()),
            Err(EncryptError::InsufficientSize(size)) => self.append(size.required_size, encrypt),
            Err(error) => Err(rustls::Error::General(error.to_string())),
        }
    }

    /// Appends what `fill` writes into `size` bytes of space to `outgoing`.
    fn append<E: ToString>(
        &mut self,
        size: usize,
        fill: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(), rustls::Error> {
        let start = self.outgoing.len();
        self.outgoing.resize(start + size, 0);
        let written = fill(&mut self.outgoing[start..]);
        self.outgoing.truncate(start + written.as_ref().unwrap_or(&0));
        written.map(drop).map_err(|error| rustls::Error::General(error.to_string()))
    }
}
