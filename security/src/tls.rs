//! TLS 1.2 and 1.3 on a shard: the handshake by rustls, and records that are encrypted and decrypted in place.
//!
//! rustls' own connections copy every byte twice in each direction. Here they end with the handshake: its keys go to the
//! two halves of the connection (`record`), which use the same ciphers of rustls and copy once, into the buffer that the
//! bytes are meant for and out of those they come from.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use runtime::sync::Semaphore;
use runtime::{Stream, World};
use rustls::ExtractedSecrets;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::kernel::KernelConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};

mod files;
mod record;

pub use files::{
    CipherSuite, ClientAuth, Contents, Files, FilesError, Identity, MEMBER, Members, Source, Trust,
    Version,
};
pub use record::{Receiver, Sender};

/// More than any handshake needs to have in hand at once: a chain of certificates.
const HANDSHAKE_BYTES_MAX: usize = 128 * 1024;
/// What is received at a time while the handshake lasts.
const HANDSHAKE_READ_BYTES: usize = 4 * 1024;

/// Why a handshake came to nothing.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The connection was lost or closed.
    #[error("the connection was lost: {0}")]
    Lost(#[from] io::Error),
    /// What the peer sent cannot lead to a connection, such as a certificate that nobody has signed.
    #[error(transparent)]
    Refused(#[from] rustls::Error),
    /// It sent far more than a handshake takes.
    #[error("the handshake is too long")]
    TooLong,
}

/// A connection whose handshake is complete.
pub struct Accepted {
    /// Reads what the peer encrypts.
    pub receiver: Receiver,
    /// Encrypts what is sent.
    pub sender: Sender,
    /// The peer's own certificate, if it showed one; whoever signed it is trusted.
    pub certificate: Option<CertificateDer<'static>>,
}

/// Serves one handshake. Its computations take a unit of `turns` until the shard has done other things, so that many
/// handshakes at a time hold those who are connected up no more than a few.
///
/// # Errors
/// The peer is gone or does not do what it must; if possible it was told.
pub async fn accept(
    world: &World,
    stream: Stream,
    identity: &Identity,
    turns: &Semaphore,
) -> Result<Accepted, HandshakeError> {
    let connection = UnbufferedServerConnection::new(Arc::clone(&identity.0))?;
    complete(world, stream, connection, turns).await
}

/// Connects to a server that must prove that it is `host`.
///
/// # Errors
/// The server is gone, or is not the one that is meant.
pub async fn connect(
    world: &World,
    stream: Stream,
    trust: &Trust,
    host: &str,
) -> Result<Accepted, HandshakeError> {
    let host = trust.name.unwrap_or(host);
    let name = ServerName::try_from(host.to_owned());
    let name =
        name.map_err(|_other| rustls::Error::General(format!("{host:?} is not a host name")))?;
    let connection = UnbufferedClientConnection::new(Arc::clone(&trust.config), name)?;
    complete(world, stream, connection, &Semaphore::new(1)).await
}

/// Either side of a handshake.
trait Handshake {
    type Data: 'static;

    fn process<'c, 'i>(
        &'c mut self,
        incoming: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, Self::Data>;
    /// Whether something is ready for the peer: then the next step does nothing but give it.
    fn has_to_send(&self) -> bool;
    /// The certificate that the peer has shown.
    fn certificate(&self) -> Option<CertificateDer<'static>>;
    fn finish(self) -> Result<(ExtractedSecrets, KernelConnection<Self::Data>), rustls::Error>;
}

macro_rules! handshakes {
    ($($connection:ident $data:ident;)*) => {$(
        impl Handshake for $connection {
            type Data = $data;

            fn process<'c, 'i>(
                &'c mut self,
                incoming: &'i mut [u8],
            ) -> UnbufferedStatus<'c, 'i, Self::Data> {
                self.process_tls_records(incoming)
            }

            fn has_to_send(&self) -> bool {
                self.wants_write()
            }

            fn certificate(&self) -> Option<CertificateDer<'static>> {
                self.peer_certificates()?.first().map(|it| it.clone().into_owned())
            }

            fn finish(
                self,
            ) -> Result<(ExtractedSecrets, KernelConnection<Self::Data>), rustls::Error> {
                self.dangerous_into_kernel_connection()
            }
        }
    )*};
}

handshakes! {
    UnbufferedServerConnection ServerConnectionData;
    UnbufferedClientConnection ClientConnectionData;
}

async fn complete<H: Handshake>(
    world: &World,
    stream: Stream,
    mut connection: H,
    turns: &Semaphore,
) -> Result<Accepted, HandshakeError> {
    let (mut receiver, mut sender) = stream.split();
    let mut incoming = BytesMut::new();
    let (mut outgoing, mut early) = (Vec::new(), BytesMut::new());
    loop {
        let turn = turns.acquire(1).await;
        let step = step(&mut connection, &mut incoming, &mut outgoing, &mut early);
        world.turn().await;
        // Nobody keeps it while he waits for his peer.
        drop(turn);
        if !outgoing.is_empty() {
            sender.send_all(&outgoing).await?;
            outgoing.clear();
        }
        match step? {
            Step::Complete => break,
            Step::NeedsMore => {
                if incoming.len() > HANDSHAKE_BYTES_MAX {
                    return Err(HandshakeError::TooLong);
                }
                incoming.reserve(HANDSHAKE_READ_BYTES);
                if receiver.read_buf(&mut incoming).await? == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                }
            }
        }
    }
    let certificate = connection.certificate();
    let (secrets, session) = connection.finish()?;
    let (receiver, sender) =
        record::halves((world, receiver, sender), secrets, session, (early, incoming))?;
    Ok(Accepted { receiver, sender, certificate })
}

/// What a handshake waits for.
enum Step {
    Complete,
    NeedsMore,
}

/// Goes as far as the bytes that have arrived allow. After an error `outgoing` has what the peer is told.
fn step(
    connection: &mut impl Handshake,
    incoming: &mut BytesMut,
    outgoing: &mut Vec<u8>,
    early: &mut BytesMut,
) -> Result<Step, HandshakeError> {
    let mut failure = None;
    loop {
        let UnbufferedStatus { discard, state } = connection.process(incoming);
        let step = match state {
            Ok(ConnectionState::EncodeTlsData(mut data)) => {
                let at = outgoing.len();
                if let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) {
                    outgoing.resize(at + size.required_size, 0);
                    // It has the size that it asked for.
                    let encoded = data.encode(&mut outgoing[at..]).unwrap_or(0);
                    outgoing.truncate(at + encoded);
                }
                None
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                data.done();
                None
            }
            // Requests that came with the end of the handshake.
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                while let Some(record) = traffic.next_record() {
                    early.extend_from_slice(record?.payload);
                }
                None
            }
            Ok(ConnectionState::WriteTraffic(_)) => Some(Step::Complete),
            Ok(ConnectionState::BlockedHandshake) => Some(Step::NeedsMore),
            Ok(_) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Err(error) => {
                failure = Some(error);
                None
            }
        };
        incoming.advance(discard);
        // After an error only the alert is fetched that says so. What has arrived must not be looked at again.
        if let Some(error) = failure.take_if(|_| !connection.has_to_send()) {
            return Err(error.into());
        }
        if let Some(step) = step {
            return Ok(step);
        }
    }
}

#[cfg(test)]
mod tests;
