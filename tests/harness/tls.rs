//! Minimal TLS for tests: a client that exposes the peer's identity, and an acceptor for test
//! servers.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
};
use security::{names, provider};

use crate::certificates::Certificate;

/// Read and write timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A TLS connection to a broker, usable as the stream of a [`Wire`](crate::wire::Wire).
pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// A TLS client configuration (trusted CA and optional client certificate), reusable across
/// connections.
#[derive(Debug, Clone)]
pub struct Client(Arc<ClientConfig>);

impl Client {
    /// Trusts the CA in the given file. Session resumption is disabled, so every handshake is a
    /// full one.
    ///
    /// # Errors
    /// Fails if the file is missing or contains no certificate.
    pub fn trusting(authority: &Path) -> io::Result<Self> {
        Self::new(authority, None)
    }

    /// Like [`Client::trusting`], with a client certificate for mutual TLS.
    ///
    /// # Errors
    /// See [`Client::trusting`].
    pub fn with_certificate(authority: &Path, own: &Certificate) -> io::Result<Self> {
        Self::new(authority, Some(own))
    }

    fn new(authority: &Path, own: Option<&Certificate>) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_file(authority).map_err(io::Error::other)?;
        roots.add(authority).map_err(io::Error::other)?;
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
        let builder = builder.with_root_certificates(roots);
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some(own) => {
                let (chain, key) = read(own)?;
                builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?
            }
        };
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Self(Arc::new(config)))
    }

    /// Connects to localhost and completes the handshake.
    ///
    /// # Errors
    /// Fails if the connection fails or the server's certificate is not trusted.
    pub fn connect(&self, port: u16) -> io::Result<TlsStream> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
        let mut session =
            ClientConnection::new(Arc::clone(&self.0), name).map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut stream)?;
        }
        Ok(StreamOwned::new(session, stream))
    }
}

/// Returns the subject of the peer's certificate, such as `CN=server,OU=tests`.
pub fn peer_subject(secured: &TlsStream) -> Option<String> {
    names::subject(secured.conn.peer_certificates()?.first()?)
}

fn read(files: &Certificate) -> io::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let certificate = CertificateDer::from_pem_file(&files.certificate);
    let key = PrivateKeyDer::from_pem_file(&files.key).map_err(io::Error::other)?;
    Ok((vec![certificate.map_err(io::Error::other)?], key))
}

/// Wraps `stream` in a server-side TLS session with the given certificate.
///
/// # Errors
/// Fails if the certificate or key cannot be loaded.
pub fn accept(
    stream: TcpStream,
    by: &Certificate,
) -> io::Result<StreamOwned<ServerConnection, TcpStream>> {
    let (chain, key) = read(by)?;
    let builder = ServerConfig::builder_with_provider(provider());
    let config = builder
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .map_err(io::Error::other)?;
    let session = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
    Ok(StreamOwned::new(session, stream))
}
