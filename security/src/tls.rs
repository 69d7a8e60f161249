//! TLS 1.2 and 1.3 over the runtime's sockets, using the unbuffered API of rustls.

use std::io;
use std::mem;
use std::sync::Arc;

use runtime::sync::Semaphore;
use runtime::{Stream, World};
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;

mod files;
mod halves;
mod session;

pub use files::{
    CipherSuite, ClientAuth, Contents, FilesDigest, FilesError, Identity, InterBrokerTls,
    KeySource, MEMBER, TlsFiles, Trust,
};
pub use halves::{Receiver, Sender};
use session::{Connection, Progress, Session, Write};

/// The limit on buffered handshake data in bytes; ample for a certificate chain.
const HANDSHAKE_BYTES_MAX: usize = 128 * 1024;
/// The read size during the handshake, in bytes.
const HANDSHAKE_READ_BYTES: usize = 4 * 1024;

/// Why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The connection was lost or closed.
    #[error("the connection was lost: {0}")]
    Lost(#[from] io::Error),
    /// rustls rejected the peer's messages, for example because of an untrusted certificate.
    #[error(transparent)]
    Rejected(#[from] rustls::Error),
    /// The peer sent more data than a handshake needs.
    #[error("the peer's handshake data exceeds the size limit")]
    TooLong,
}

/// An X.509 certificate in DER.
pub type Certificate = CertificateDer<'static>;

/// A connection whose handshake is complete.
pub struct TlsConnection {
    /// The half that decrypts incoming data.
    pub receiver: Receiver,
    /// The sending half of a TLS connection.
    pub sender: Sender,
    /// The peer's verified leaf certificate, if it presented one.
    pub certificate: Option<Certificate>,
}

/// Performs the server side of a handshake. Each step holds a permit of each of `turns` until the
/// shard has run other tasks, which bounds the delay that concurrent handshakes cause for
/// established connections.
///
/// # Errors
/// Fails if the connection is lost or the peer violates the protocol. An alert is sent if possible.
pub async fn accept(
    world: &World,
    stream: Stream,
    identity: &Identity,
    turns: &[&Semaphore],
) -> Result<TlsConnection, HandshakeError> {
    let connection = UnbufferedServerConnection::new(Arc::clone(&identity.0))?;
    complete(world, stream, Connection::Server(connection), turns).await
}

/// Performs the client side of a handshake, verifying the server's certificate for `host`.
///
/// # Errors
/// Fails if the connection is lost or the server cannot be verified.
pub async fn connect(
    world: &World,
    stream: Stream,
    trust: &Trust,
    host: &str,
) -> Result<TlsConnection, HandshakeError> {
    let host = trust.name.unwrap_or(host);
    let name = ServerName::try_from(host.to_owned());
    let name =
        name.map_err(|_other| rustls::Error::General(format!("{host:?} is not a host name")))?;
    let connection = UnbufferedClientConnection::new(Arc::clone(&trust.config), name)?;
    complete(world, stream, Connection::Client(connection), &[]).await
}

async fn complete(
    world: &World,
    stream: Stream,
    connection: Connection,
    turns: &[&Semaphore],
) -> Result<TlsConnection, HandshakeError> {
    let (mut receiver, mut sender) = stream.split();
    let mut session = Session::new(connection);
    loop {
        let mut permits = Vec::with_capacity(turns.len());
        for turn in turns {
            permits.push(turn.acquire(1).await);
        }
        let progress = session.write(Write::Nothing);
        world.yield_now().await;
        // The permits are not held while waiting for the peer.
        drop(permits);
        let outgoing = mem::take(&mut session.buffers.outgoing);
        if !outgoing.is_empty() {
            sender.send_all(&outgoing).await?;
        }
        if progress? == Progress::Established {
            break;
        }
        if session.incoming.len() > HANDSHAKE_BYTES_MAX {
            return Err(HandshakeError::TooLong);
        }
        session.incoming.reserve(HANDSHAKE_READ_BYTES);
        if session.buffers.peer_closed || receiver.read_buf(&mut session.incoming).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
    let chain = session.connection.state().peer_certificates();
    let certificate = chain.and_then(<[_]>::first).map(|leaf| leaf.clone().into_owned());
    let (receiver, sender) = halves::split(world, (receiver, sender), session);
    Ok(TlsConnection { receiver, sender, certificate })
}

#[cfg(test)]
mod tests;
