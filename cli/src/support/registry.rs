//! Starts the schema registry from the `[registry]` section, in a broker or in its own process.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::config::{Authorization, FileRegistry, HttpScheme};
use client::{ClusterConfig, Credentials, Trust};
use runtime::IoBackend;
use security::tls::{ClientAuth, KeySource, TlsFiles};
use service_http::{AuthenticationConfig, AuthorizationConfig, Server, ServerConfig, StartError};

use crate::support::error::CliError;
use crate::support::password::password;

pub(crate) const DEFAULT_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 8081);
const DEFAULT_CONNECTIONS_MAX: usize = 1024;
const DEFAULT_IDLE_MS: u32 = 30_000;
/// Shorter than the client's defaults, so that a failover fits within an HTTP request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A registry that is bound to its address and does not serve yet.
pub(crate) struct Registry {
    pub(crate) server: Server,
    /// Its `bootstrap` is empty if the section has none.
    pub(crate) cluster: ClusterConfig,
    /// Why the default address could not be bound, if a free port was used instead.
    default_address_error: Option<std::io::Error>,
}

impl Registry {
    /// Validates `file` and binds `address`. Without one, it binds the default address or, if that
    /// is in use, a free port. Relative paths start at `folder`.
    pub(crate) fn bind(
        file: &FileRegistry,
        folder: &Path,
        address: Option<SocketAddr>,
        authorization: Option<Authorization>,
        io: Option<IoBackend>,
    ) -> Result<Self, CliError> {
        let cluster = cluster_config(file, folder)?;
        let mut config = ServerConfig {
            name: "registry",
            address: address.unwrap_or(DEFAULT_ADDRESS),
            tls: tls_files(file, folder)?,
            authentication: authentication(file)?,
            authorization: authorization.map(|it| AuthorizationConfig {
                super_users: it.super_users,
                allow_everyone_if_no_acl_found: it.allow_everyone_if_no_acl_found,
            }),
            max_connections: file.connections_max.unwrap_or_else(|| {
                DEFAULT_CONNECTIONS_MAX
                    .min(runtime::DescriptorShares::of_process().registry_connections)
            }),
            idle_timeout: Duration::from_millis(file.idle_ms.unwrap_or(DEFAULT_IDLE_MS).into()),
            io,
        };
        if config.max_connections == 0 || config.idle_timeout.is_zero() {
            return Err(invalid("`connections-max` and `idle-ms` must be at least 1"));
        }
        if !config.address.ip().is_loopback() {
            if !config.authentication.is_required() {
                tracing::warn!("the schema registry accepts remote clients without authentication");
            } else if config.tls.is_none() {
                tracing::warn!("the schema registry accepts remote credentials without TLS");
            }
        }
        let mut default_address_error = None;
        let server = match Server::bind(config.clone(), service_registry::service) {
            Err(StartError::Bind { error, .. }) if address.is_none() => {
                default_address_error = Some(error);
                config.address.set_port(0);
                Server::bind(config, service_registry::service)
            }
            bound => bound,
        };
        let server = server.map_err(CliError::Registry)?;
        Ok(Self { server, cluster, default_address_error })
    }

    /// The URL under which this process reaches the registry.
    pub(crate) fn local_url(&self) -> String {
        self.server.url().replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:")
    }

    /// Starts to serve requests from `cluster`. The address is logged only now, so that a process
    /// that fails to start prints nothing but its error.
    pub(crate) fn serve(&self, cluster: ClusterConfig) {
        if let Some(error) = &self.default_address_error {
            tracing::info!(%error, "{DEFAULT_ADDRESS} is unavailable; the registry uses a free port");
        }
        tracing::info!("schema registry listening on {}", self.server.url());
        self.server.serve(cluster);
    }
}

fn cluster_config(file: &FileRegistry, folder: &Path) -> Result<ClusterConfig, CliError> {
    let credentials = match (&file.user, &file.password_file) {
        (Some(user), Some(path)) => {
            Some(Credentials { user: user.clone(), password: password(&folder.join(path))? })
        }
        (None, None) => None,
        _ => return Err(invalid("`user` and `password-file` require each other")),
    };
    let trust = file.ca.as_ref().map(|ca| read_trust(folder.join(ca)));
    let cluster = ClusterConfig {
        client_id: "corelog-schema-registry".to_owned(),
        connect_timeout: CONNECT_TIMEOUT,
        request_timeout: REQUEST_TIMEOUT,
        metadata_timeout: REQUEST_TIMEOUT,
        trust: trust.transpose()?,
        credentials,
        ..ClusterConfig::kafka(file.bootstrap.as_deref().unwrap_or_default())
    };
    if cluster.bootstrap.is_empty() && (cluster.trust.is_some() || cluster.credentials.is_some()) {
        return Err(invalid("`user` and `ca` require `bootstrap`, a listener with SASL or TLS"));
    }
    Ok(cluster)
}

/// Reads the CA certificates of the brokers.
pub(crate) fn read_trust(path: PathBuf) -> Result<Trust, CliError> {
    let pem = std::fs::read(&path).map_err(|error| CliError::File { path: path.clone(), error })?;
    Trust::new(&pem, None).map_err(|what| CliError::Config { path, what })
}

/// The files of an HTTPS listener that does not request client certificates.
pub(crate) fn pem_files(folder: &Path, certificate: &Path, key: &Path) -> TlsFiles {
    TlsFiles {
        source: KeySource::Pem { certificate: folder.join(certificate), key: folder.join(key) },
        client_auth: ClientAuth::None,
        client_ca: None,
        client_crl: None,
        cipher_suites: Vec::new(),
    }
}

fn tls_files(file: &FileRegistry, folder: &Path) -> Result<Option<TlsFiles>, CliError> {
    match (&file.certificate, &file.key) {
        (Some(certificate), Some(key)) => Ok(Some(pem_files(folder, certificate, key))),
        (None, None) => Ok(None),
        _ => Err(invalid("`certificate` and `key` require each other")),
    }
}

fn authentication(file: &FileRegistry) -> Result<AuthenticationConfig, CliError> {
    // A registry with credentials of its own must not pass them on to callers by default.
    let default = file.user.iter().map(|_| HttpScheme::Basic).collect();
    let schemes: Vec<_> = file.authentication.clone().unwrap_or(default);
    if !schemes.is_empty() && file.user.is_none() {
        return Err(invalid("`authentication` requires `bootstrap` with SASL, and `user`"));
    }
    let has_bearer = schemes.contains(&HttpScheme::Bearer);
    if file.subject_claim.is_some() && !has_bearer {
        return Err(invalid("`subject-claim` requires \"bearer\" in `authentication`"));
    }
    Ok(AuthenticationConfig {
        basic: schemes.contains(&HttpScheme::Basic),
        bearer_claim: has_bearer.then(|| file.subject_claim.as_deref().unwrap_or("sub").to_owned()),
    })
}

fn invalid(reason: &str) -> CliError {
    CliError::Usage(format!("[registry]: {reason}"))
}
