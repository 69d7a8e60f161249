//! Starts the schema registry from the `[registry]` section, for a broker or on its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::config::{Authorization, FileRegistry, HttpScheme};
use client::{ClusterConfig, Credentials, Trust};
use runtime::IoBackend;
use security::tls::{ClientAuth, KeySource, TlsFiles};
use serde::{Deserialize, Serialize};
use service_http::{AuthenticationConfig, AuthorizationConfig, Server, ServerConfig};

use crate::support::error::CliError;
use crate::support::password::password;
use crate::support::services::{HttpListener, LocalBroker, Service};

pub(crate) const DEFAULT_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 8081);
const DEFAULT_CONNECTIONS_MAX: usize = 1024;
const DEFAULT_IDLE_MS: u32 = 30_000;
/// Shorter than the client's defaults, so that a failover fits within an HTTP request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a registry. In all methods, relative paths start at `folder`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RegistrySettings {
    pub(crate) file: FileRegistry,
    /// `None` selects the default address or, if that is in use, a free port.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) authorization: Option<Authorization>,
}

impl RegistrySettings {
    /// Validates the settings and binds the address.
    pub(crate) fn bind(
        &self,
        folder: &Path,
        io: Option<IoBackend>,
    ) -> Result<HttpListener, CliError> {
        cluster_config(&self.file, folder)?;
        let config = self.server_config(folder, io)?;
        config.check_certificate().map_err(CliError::Registry)?;
        let address = self.address.unwrap_or(DEFAULT_ADDRESS);
        if !address.ip().is_loopback() {
            if !config.authentication.is_required() {
                tracing::warn!("the schema registry accepts remote clients without authentication");
            } else if config.tls.is_none() {
                tracing::warn!("the schema registry accepts remote credentials without TLS");
            }
        }
        HttpListener::bind(Service::Registry, address, self.address.is_none(), config.tls.is_some())
            .map_err(CliError::Registry)
    }

    /// Starts the registry's thread. Without `bootstrap`, the registry is a client of `broker`.
    pub(crate) fn start(
        &self,
        folder: &Path,
        io: Option<IoBackend>,
        broker: Option<&LocalBroker>,
    ) -> Result<Server, CliError> {
        let mut cluster = cluster_config(&self.file, folder)?;
        if let Some(broker) = broker {
            cluster = broker.complete(cluster);
        }
        // `services-memory` sets the data limit of the process. Schemas may take half of it; the
        // other half is for requests and for the console.
        let memory = rustix::process::getrlimit(rustix::process::Resource::Data).current;
        let max_bytes = memory.and_then(|it| usize::try_from(it / 2).ok()).unwrap_or(usize::MAX);
        let service = move |context| service_registry::service(max_bytes, context);
        Server::start(self.server_config(folder, io)?, cluster, Box::new(service))
            .map_err(CliError::Registry)
    }

    fn server_config(
        &self,
        folder: &Path,
        io: Option<IoBackend>,
    ) -> Result<ServerConfig, CliError> {
        let file = &self.file;
        let (tls, authentication) = (tls_files(file, folder)?, authentication(file)?);
        let is_loopback = self.address.is_none_or(|it| it.ip().to_canonical().is_loopback());
        let config = ServerConfig {
            name: "registry",
            hosts: (is_loopback && !authentication.is_required() || !file.hosts.is_empty())
                .then(|| file.hosts.clone()),
            tls,
            authentication,
            authorization: self.authorization.clone().map(|it| AuthorizationConfig {
                super_users: it.super_users,
                allow_everyone_if_no_acl_found: it.allow_everyone_if_no_acl_found,
            }),
            max_connections: (file.connections_max)
                .unwrap_or_else(|| DEFAULT_CONNECTIONS_MAX.min(runtime::raise_open_files() / 4)),
            idle_timeout: Duration::from_millis(file.idle_ms.unwrap_or(DEFAULT_IDLE_MS).into()),
            io,
        };
        if config.max_connections == 0 || config.idle_timeout.is_zero() {
            return Err(invalid("`connections-max` and `idle-ms` must be at least 1"));
        }
        Ok(config)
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
