//! A connection that may be encrypted: whoever reads and writes does not see the difference.

use std::io::{self, IoSlice};
use std::net::Shutdown;

use bytes::BytesMut;

use crate::tls;

/// The reading half.
pub enum Receiver {
    /// Bytes as they come.
    Plain(runtime::Receiver),
    /// Bytes inside TLS.
    Tls(Box<tls::Receiver>),
}

/// The writing half.
pub enum Sender {
    /// Bytes as they are.
    Plain(runtime::Sender),
    /// Bytes inside TLS.
    Tls(Box<tls::Sender>),
}

impl Receiver {
    /// As [`runtime::Receiver::read`].
    ///
    /// # Errors
    /// The connection is lost, or what came is not what the peer has encrypted.
    #[inline]
    pub async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(receiver) => receiver.read(buffer).await,
            Self::Tls(receiver) => receiver.read(buffer).await,
        }
    }

    /// As [`runtime::Receiver::expect`], for bytes before they are encrypted.
    #[inline]
    pub fn expect(&mut self, bytes: usize) {
        match self {
            Self::Plain(receiver) => receiver.expect(bytes),
            Self::Tls(receiver) => receiver.expect(bytes),
        }
    }

    /// As [`runtime::Receiver::read_buf`].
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
    /// As [`runtime::Sender::send`].
    ///
    /// # Errors
    /// The connection is lost.
    #[inline]
    pub async fn send(&mut self, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        match self {
            Self::Plain(sender) => sender.send(slices).await,
            Self::Tls(sender) => sender.send(slices).await,
        }
    }

    /// Ends the connection. Inside TLS the peer is told first that this is the end, unless it does not read any more.
    pub async fn end(&mut self) {
        match self {
            Self::Plain(sender) => sender.shutdown(Shutdown::Both),
            Self::Tls(sender) => sender.end().await,
        }
    }

    /// As [`runtime::Sender::reset`].
    pub fn reset(&self) {
        match self {
            Self::Plain(sender) => sender.reset(),
            Self::Tls(sender) => sender.reset(),
        }
    }
}
