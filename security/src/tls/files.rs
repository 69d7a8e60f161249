//! Loads a listener's certificate, key and client CAs from PEM files or a key store, and detects
//! changes for reloading.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use ring::digest;
use runtime::{Disk, World};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedCipherSuite};
use webpki::{BorrowedCertRevocationList, CertRevocationList};

use crate::nodes::AllowedNodes;
use crate::validity::{Validity, ValidityError};
use crate::{provider, store};

/// The maximum size of a certificate file in bytes; larger than a system CA bundle.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Whether clients must present a certificate (Kafka's `ssl.client.auth`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientAuth {
    /// No client certificate is requested.
    #[default]
    None,
    /// A client certificate is requested but optional.
    Requested,
    /// A valid client certificate is required.
    Required,
}

/// The TLS files and settings of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The listener's certificate and its private key.
    pub source: KeySource,
    /// Whether clients must present a certificate.
    pub client_auth: ClientAuth,
    /// The CA certificates that client certificates are verified against.
    pub client_ca: Option<PathBuf>,
    /// Certificate revocation lists (RFC 5280, section 5) in PEM, one for each CA in a client's
    /// chain. A client is also rejected if its issuer has no list.
    pub client_crl: Option<PathBuf>,
    /// The allowed cipher suites in order of preference. If empty, all supported suites are allowed
    /// and the client's order applies.
    pub cipher_suites: Vec<CipherSuite>,
}

/// A cipher suite, parsed from its IANA name, which Java also uses: `TLS_AES_256_GCM_SHA384`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CipherSuite(SupportedCipherSuite);

impl Eq for CipherSuite {}

impl FromStr for CipherSuite {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = |suite: &SupportedCipherSuite| {
            suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
        };
        let known = &provider().cipher_suites;
        known.iter().find(|suite| name(suite) == text).copied().map(Self).ok_or_else(|| {
            let names: Vec<String> = known.iter().map(name).collect();
            format!("unknown cipher suite {text:?}; the supported suites are {}", names.join(", "))
        })
    }
}

/// The location of a certificate chain and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeySource {
    /// PEM files.
    Pem {
        /// The certificate chain, leaf first.
        certificate: PathBuf,
        /// The private key: PKCS#8, PKCS#1 or SEC1.
        key: PathBuf,
    },
    /// A PKCS#12 key store.
    Store {
        /// The key store file.
        store: PathBuf,
        /// A file that contains the store's password.
        password: PathBuf,
    },
}

impl KeySource {
    /// Returns the certificate and key files, or the store and password files.
    fn files(&self) -> (&Path, &Path) {
        match self {
            Self::Pem { certificate, key } => (certificate, key),
            Self::Store { store, password } => (store, password),
        }
    }

    /// Parses the chain and key from the contents of the two [`Self::files`].
    fn open(&self, first: &[u8], second: &[u8]) -> Result<store::Contents, FilesError> {
        match self {
            Self::Pem { certificate, key } => {
                let chain =
                    certificates(first).map_err(|error| invalid_file(certificate, error))?;
                Ok((chain, private_key(second).map_err(|error| invalid_file(key, error))?))
            }
            Self::Store { store, password } => {
                let text = std::str::from_utf8(second);
                let text = text.map_err(|error| invalid_file(password, error))?;
                let open = store::open(first, text.trim_end_matches(['\r', '\n']));
                open.map_err(|error| invalid_file(store, error))
            }
        }
    }
}

/// Why a listener's TLS files could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A file is missing or cannot be read.
    #[error("{}: {error}", path.display())]
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// A file has invalid contents.
    #[error("{}: {reason}", path.display())]
    Invalid {
        /// The file's path.
        path: PathBuf,
        /// Why the contents are invalid.
        reason: String,
    },
    /// The certificate has expired or is not valid yet.
    #[error("{}: {error}", path.display())]
    Validity {
        /// The file's path.
        path: PathBuf,
        /// The end of the validity period that the current time is beyond.
        error: ValidityError,
    },
}

/// A listener's server-side TLS configuration. Handshakes in progress keep their copy across a
/// reload.
#[derive(Clone)]
pub struct Identity(pub(super) Arc<ServerConfig>, Validity);

impl Identity {
    /// Returns the rustls configuration, for a server that does not run on a shard.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0)
    }

    /// The validity period of the server's own (leaf) certificate.
    pub fn validity(&self) -> Validity {
        self.1
    }
}

/// A digest of the contents of [`TlsFiles`], used to detect changes without retaining the keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilesDigest(Vec<u8>);

/// The raw contents of [`TlsFiles`].
pub struct Contents {
    first: Vec<u8>,
    second: Vec<u8>,
    authorities: Option<Vec<u8>>,
    revoked: Option<Vec<u8>>,
}

impl Contents {
    /// Returns a digest of the contents, for change detection.
    pub fn digest(&self) -> FilesDigest {
        let mut context = digest::Context::new(&digest::SHA256);
        let files = [
            Some(&self.first),
            Some(&self.second),
            self.authorities.as_ref(),
            self.revoked.as_ref(),
        ];
        for file in files.into_iter().flatten() {
            context.update(&file.len().to_be_bytes());
            context.update(file);
        }
        FilesDigest(context.finish().as_ref().to_vec())
    }
}

impl TlsFiles {
    /// Reads all configured files.
    ///
    /// # Errors
    /// Fails at the first file that cannot be read.
    pub async fn read(&self, disk: &Disk) -> Result<Contents, FilesError> {
        let (first, second) = self.source.files();
        Ok(Contents {
            first: read(disk, first).await?,
            second: read(disk, second).await?,
            authorities: match &self.client_ca {
                Some(path) => Some(read(disk, path).await?),
                None => None,
            },
            revoked: match &self.client_crl {
                Some(path) => Some(read(disk, path).await?),
                None => None,
            },
        })
    }

    /// Builds the listener's TLS configuration on a blocking thread, because opening a key store
    /// can take a second of CPU time.
    ///
    /// # Errors
    /// Fails at the first file with invalid contents, if the key does not match the certificate, or
    /// if the certificate is not valid at the current time.
    pub async fn open(&self, world: &World, contents: Contents) -> Result<Identity, FilesError> {
        let files = self.clone();
        let opened = world.blocking(move || files.identity(&contents)).await;
        let path = self.source.files().0;
        let identity = opened.unwrap_or_else(|panicked| Err(invalid_file(path, panicked)))?;
        let checked = identity.validity().check(world.wall_ms());
        checked.map_err(|error| FilesError::Validity { path: path.to_owned(), error })?;
        Ok(identity)
    }

    fn identity(&self, contents: &Contents) -> Result<Identity, FilesError> {
        let (certificate, key_file) = self.source.files();
        let (chain, key) = self.source.open(&contents.first, &contents.second)?;
        let validity = leaf_validity(&chain).map_err(|error| invalid_file(certificate, error))?;
        let mut ciphers = Arc::unwrap_or_clone(provider());
        if !self.cipher_suites.is_empty() {
            ciphers.cipher_suites = self.cipher_suites.iter().map(|suite| suite.0).collect();
        }
        let builder = ServerConfig::builder_with_provider(Arc::new(ciphers))
            .with_safe_default_protocol_versions()
            .map_err(|error| invalid_file(certificate, error))?;
        let builder = match (self.client_auth, &self.client_ca, &contents.authorities) {
            (ClientAuth::None, ..) => builder.with_no_client_auth(),
            (auth, Some(path), Some(authorities)) => {
                let roots = roots(authorities).map_err(|error| invalid_file(path, error))?;
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
                let verifier = match auth {
                    ClientAuth::Required => verifier,
                    ClientAuth::None | ClientAuth::Requested => verifier.allow_unauthenticated(),
                };
                let (verifier, path) = match self.client_crl.as_ref().zip(contents.revoked.as_ref())
                {
                    Some((path, pem)) => {
                        let lists =
                            revocation_lists(pem).map_err(|error| invalid_file(path, error))?;
                        (verifier.with_crls(lists), path)
                    }
                    None => (verifier, path),
                };
                builder.with_client_cert_verifier(
                    verifier.build().map_err(|error| invalid_file(path, error))?,
                )
            }
            _ => return Err(invalid_file(certificate, "client authentication requires client-ca")),
        };
        let mut config = builder.with_single_cert(chain, key).map_err(|error| {
            invalid_file(
                key_file,
                format!("the private key does not match the certificate: {error}"),
            )
        })?;
        config.ignore_client_order = !self.cipher_suites.is_empty();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        if self.client_auth == ClientAuth::None {
            // Enable session tickets only without client authentication, because a resumed session
            // would not re-verify the client's certificate.
            config.ticketer = rustls::crypto::ring::Ticketer::new()
                .map_err(|error| invalid_file(certificate, error))?;
        } else {
            config.send_tls13_tickets = 0;
        }
        // The secrets are passed to `record` and never leave the process.
        Ok(Identity(Arc::new(config), validity))
    }
}

/// A client's TLS configuration: the trusted CAs and an optional client certificate.
#[derive(Clone)]
pub struct Trust {
    pub(super) config: Arc<ClientConfig>,
    /// The name that server certificates must have; defaults to the host being connected to.
    pub(super) name: Option<&'static str>,
}

impl std::fmt::Debug for Trust {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Trust")
    }
}

impl Trust {
    /// Builds a client configuration from the CA certificates to trust and an optional (certificate
    /// chain, private key) pair, each in PEM.
    ///
    /// # Errors
    /// Fails with a one-line message if an input cannot be parsed or the key does not match the
    /// certificate.
    pub fn new(authorities: &[u8], own: Option<(&[u8], &[u8])>) -> Result<Self, String> {
        Self::with_roots(roots(authorities)?, own)
    }

    /// Like [`Self::new`], with the CAs of the operating system, or those in `SSL_CERT_FILE` and
    /// `SSL_CERT_DIR`. It reads their files, so do not call it on a shard.
    ///
    /// # Errors
    /// As [`Self::new`], or the system has no CA certificate.
    pub fn system(own: Option<(&[u8], &[u8])>) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            return Err("the system has no CA certificates".to_owned());
        }
        Self::with_roots(roots, own)
    }

    fn with_roots(roots: RootCertStore, own: Option<(&[u8], &[u8])>) -> Result<Self, String> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => builder
                .with_client_auth_cert(certificates(chain)?, private_key(key)?)
                .map_err(|error| error.to_string())?,
        };
        // Session tickets are not stored.
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), name: None })
    }
}

/// The DNS name that every inter-broker certificate must contain.
pub const MEMBER: &str = "corelog-member";

/// The mutual TLS configuration between the cluster's nodes. Their CA must issue certificates only
/// to nodes.
#[derive(Clone)]
pub struct InterBrokerTls {
    /// The server configuration, which requires a client certificate.
    pub identity: Identity,
    /// The client configuration.
    pub trust: Trust,
    /// The node ids that this node's certificate is valid for.
    pub nodes: AllowedNodes,
}

impl std::fmt::Debug for InterBrokerTls {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("InterBrokerTls")
    }
}

impl InterBrokerTls {
    /// Builds the inter-broker TLS identity from a CA, a certificate chain and a key, each in PEM.
    ///
    /// # Errors
    /// Fails with a one-line message if an input cannot be parsed or the key does not match the
    /// certificate.
    pub fn new(authority: &[u8], chain: &[u8], key: &[u8]) -> Result<Self, String> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots(authority)?), provider());
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier.build().map_err(|error| error.to_string())?)
            .with_single_cert(certificates(chain)?, private_key(key)?)
            .map_err(|error| error.to_string())?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let trust = Trust::new(authority, Some((chain, key)))?;
        Ok(Self {
            identity: Identity(Arc::new(config), chain_validity(&certificates(chain)?)?),
            trust: Trust { name: Some(MEMBER), ..trust },
            nodes: AllowedNodes::of(certificates(chain)?.first()),
        })
    }

    /// Checks that a node that trusts `authority` now accepts `chain`. Both are in PEM.
    ///
    /// # Errors
    /// Fails with a one-line message if an input cannot be parsed or the chain is not accepted.
    pub fn check_chain(authority: &[u8], chain: &[u8]) -> Result<(), String> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots(authority)?), provider());
        let (verifier, chain) =
            (verifier.build().map_err(|error| error.to_string())?, certificates(chain)?);
        let verified = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
        verified.map(drop).map_err(|error| error.to_string())
    }
}

async fn read(disk: &Disk, path: &Path) -> Result<Vec<u8>, FilesError> {
    let read = disk.read_to_end(path, FILE_BYTES_MAX).await;
    read.map_err(|error| FilesError::Unreadable { path: path.to_owned(), error })
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err("the file contains no PEM certificate".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn leaf_validity(chain: &[CertificateDer<'_>]) -> Result<Validity, String> {
    let validity = chain.first().and_then(|leaf| Validity::of(leaf));
    validity.ok_or_else(|| "the certificate has no readable validity period".to_owned())
}

/// The validity of the certificate that expires first. Other nodes need every one of the chain.
fn chain_validity(chain: &[CertificateDer<'_>]) -> Result<Validity, String> {
    let (leaf, issuers) = (leaf_validity(chain)?, chain.iter().filter_map(|it| Validity::of(it)));
    Ok(issuers.fold(leaf, |first, it| std::cmp::min_by_key(first, it, Validity::not_after_ms)))
}

fn revocation_lists(pem: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| error.to_string())?;
    if found.is_empty() {
        // Reject an empty file, so that a partially written one does not disable revocation.
        return Err("the file contains no PEM certificate revocation list".to_owned());
    }
    let mut scopes = BTreeSet::new();
    for list in &found {
        let list = BorrowedCertRevocationList::from_der(list).map_err(|error| error.to_string())?;
        let list = CertRevocationList::from(list);
        let point = list.issuing_distribution_point().map(<[u8]>::to_vec);
        if !scopes.insert((list.issuer().to_vec(), point)) {
            return Err(
                "the file contains two revocation lists from the same CA; keep only the newer list"
                    .to_owned(),
            );
        }
    }
    Ok(found)
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let key = PrivateKeyDer::from_pem_slice(pem);
    key.map_err(|_other| "the file contains no PEM private key".to_owned())
}

fn roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(pem)? {
        roots.add(authority).map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

fn invalid_file(path: &Path, reason: impl std::fmt::Display) -> FilesError {
    FilesError::Invalid { path: path.to_owned(), reason: reason.to_string() }
}
