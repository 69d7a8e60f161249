//! The two halves of a connection, with the same interface for plaintext and TLS.

use std::io::{self, IoSlice};
use std::net::Shutdown;

use bytes::BytesMut;

use crate::tls;

/// The reading half.
pub enum Receiver {
    /// A plaintext connection.
    Plain(runtime::Receiver),
    /// A TLS connection.
    Tls(Box<tls::Receiver>),
}

/// The writing half.
pub enum Sender {
    /// A plaintext connection.
    Plain(runtime::Sender),
    /// A TLS connection.
    Tls(Box<tls::Sender>),
}

impl Receiver {
    /// Like [`runtime::Receiver::read`].
    ///
    /// # Errors
    /// Fails if the connection is lost or a TLS record is invalid.
    #[inline]
    pub async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(receiver) => receiver.read(buffer).await,
            Self::Tls(receiver) => receiver.read(buffer).await,
        }
    }

    /// Like [`runtime::Receiver::expect`]; `bytes` counts plaintext.
    #[inline]
    pub fn expect(&mut self, bytes: usize) {
        match self {
            Self::Plain(receiver) => receiver.expect(bytes),
            Self::Tls(receiver) => receiver.expect(bytes),
        }
    }

    /// Like [`runtime::Receiver::read_buf`].
    ///
    /// # Errors
    /// As for [`Receiver::read`].
    #[inline]
    pub async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Plain(receiver) => receiver.read_buf(buffer).await,
            Self::Tls(receiver) => receiver.read_buf(buffer).await,
        }
    }
}

impl Sender {
    /// Like [`runtime::Sender::send`].
    ///
    /// # Errors
    /// Fails if the connection is lost.
    #[inline]
    pub async fn send(&mut self, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        match self {
            Self::Plain(sender) => sender.send(slices).await,
            Self::Tls(sender) => sender.send(slices).await,
        }
    }

    /// Closes the connection. With TLS, first sends `close_notify` if that does not block.
    pub async fn end(&mut self) {
        match self {
            Self::Plain(sender) => sender.shutdown(Shutdown::Both),
            Self::Tls(sender) => sender.end().await,
        }
    }

    /// Like [`runtime::Sender::reset`].
    pub fn reset(&self) {
        match self {
            Self::Plain(sender) => sender.reset(),
            Self::Tls(sender) => sender.reset(),
        }
    }
}
