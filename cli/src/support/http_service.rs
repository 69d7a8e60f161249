//! Starts the HTTP server of the `[registry]` or `[iceberg]` section, for a broker or on its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::config::{Authorization, FileRegistry, HttpScheme};
use client::{ClusterConfig, Credentials, Trust};
use runtime::IoBackend;
use security::tls::{ClientAuth, KeySource, TlsFiles};
use serde::{Deserialize, Serialize};
use service_http::{
    AuthenticationConfig, AuthorizationConfig, Server, ServerConfig, ServiceBuilder, StartError,
};

use crate::support::error::CliError;
use crate::support::password::password;
use crate::support::services::{HttpListener, LocalBroker, Service};

const DEFAULT_CONNECTIONS_MAX: usize = 1024;
const DEFAULT_IDLE_MS: u32 = 30_000;
/// Shorter than the client's defaults, so that a failover fits within an HTTP request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of an HTTP service. In all methods, relative paths start at `folder`.
#[derive(Serialize, Deserialize)]
pub(crate) struct HttpSettings {
    pub(crate) service: Service,
    pub(crate) file: FileRegistry,
    /// `None` selects the default address or, if that is in use, a free port.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) authorization: Option<Authorization>,
}

impl HttpSettings {
    pub(crate) fn address_or_default(&self) -> SocketAddr {
        let port = if matches!(self.service, Service::Iceberg) { 8181 } else { 8081 };
        self.address.unwrap_or((Ipv4Addr::LOCALHOST, port).into())
    }

    fn failed(&self, error: StartError) -> CliError {
        CliError::Service(self.service.name(), error)
    }

    fn invalid(&self, reason: &str) -> CliError {
        CliError::Usage(format!("[{}]: {reason}", self.service.section()))
    }

    /// Validates the settings and binds the address.
    pub(crate) fn bind(
        &self,
        folder: &Path,
        io: Option<IoBackend>,
    ) -> Result<HttpListener, CliError> {
        self.cluster_config(folder, None)?;
        let config = self.server_config(folder, io)?;
        config.check_certificate().map_err(|it| self.failed(it))?;
        let (address, name) = (self.address_or_default(), self.service.name());
        if !address.ip().is_loopback() {
            if !config.authentication.is_required() {
                tracing::warn!("the {name} accepts remote clients without authentication");
            } else if config.tls.is_none() {
                tracing::warn!("the {name} accepts remote credentials without TLS");
            }
        }
        HttpListener::bind(self.service, address, self.address.is_none(), config.tls.is_some())
            .map_err(|it| self.failed(it))
    }

    /// Starts the registry's thread. An Iceberg service in the same process copies its schemas.
    pub(crate) fn start_registry(
        &self,
        folder: &Path,
        io: Option<IoBackend>,
        broker: Option<&LocalBroker>,
        has_iceberg: bool,
    ) -> Result<Server, CliError> {
        // `services-memory` sets the data limit of the process. Schemas may take half of what its
        // threads and its allocator leave; the rest is for requests and for the other services.
        const RESERVED_BYTES: u64 = 64 << 20;
        let memory = rustix::process::getrlimit(rustix::process::Resource::Data).current;
        let max_bytes = memory
            .map(|it| it - RESERVED_BYTES.min(it / 2))
            .and_then(|it| usize::try_from(it / if has_iceberg { 4 } else { 2 }).ok())
            .unwrap_or(usize::MAX);
        self.start(
            folder,
            io,
            self.cluster_config(folder, broker)?,
            Box::new(move |context| service_registry::service(max_bytes, context)),
        )
    }

    pub(crate) fn start(
        &self,
        folder: &Path,
        io: Option<IoBackend>,
        cluster: ClusterConfig,
        service: ServiceBuilder,
    ) -> Result<Server, CliError> {
        Server::start(self.server_config(folder, io)?, cluster, service)
            .map_err(|it| self.failed(it))
    }

    fn server_config(
        &self,
        folder: &Path,
        io: Option<IoBackend>,
    ) -> Result<ServerConfig, CliError> {
        let file = &self.file;
        let (tls, authentication) = (
            tls_files(file, folder).map_err(|it| self.invalid(it))?,
            authentication(file).map_err(|it| self.invalid(it))?,
        );
        let is_loopback = self.address.is_none_or(|it| it.ip().to_canonical().is_loopback());
        let config = ServerConfig {
            name: self.service.section(),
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
            return Err(self.invalid("`connections-max` and `idle-ms` must be at least 1"));
        }
        Ok(config)
    }

    /// Without `bootstrap`, the service is a client of `broker`.
    pub(crate) fn cluster_config(
        &self,
        folder: &Path,
        broker: Option<&LocalBroker>,
    ) -> Result<ClusterConfig, CliError> {
        let file = &self.file;
        let credentials = match (&file.user, &file.password_file) {
            (Some(user), Some(path)) => {
                Some(Credentials { user: user.clone(), password: password(&folder.join(path))? })
            }
            (None, None) => None,
            _ => return Err(self.invalid("`user` and `password-file` require each other")),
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
        if cluster.bootstrap.is_empty()
            && (cluster.trust.is_some() || cluster.credentials.is_some())
        {
            return Err(
                self.invalid("`user` and `ca` require `bootstrap`, a listener with SASL or TLS")
            );
        }
        Ok(match broker {
            Some(broker) => broker.complete(cluster),
            None => cluster,
        })
    }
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

fn tls_files(file: &FileRegistry, folder: &Path) -> Result<Option<TlsFiles>, &'static str> {
    match (&file.certificate, &file.key) {
        (Some(certificate), Some(key)) => Ok(Some(pem_files(folder, certificate, key))),
        (None, None) => Ok(None),
        _ => Err("`certificate` and `key` require each other"),
    }
}

fn authentication(file: &FileRegistry) -> Result<AuthenticationConfig, &'static str> {
    // A registry with credentials of its own must not pass them on to callers by default.
    let default = file.user.iter().map(|_| HttpScheme::Basic).collect();
    let schemes: Vec<_> = file.authentication.clone().unwrap_or(default);
    if !schemes.is_empty() && file.user.is_none() {
        return Err("`authentication` requires `bootstrap` with SASL, and `user`");
    }
    let has_bearer = schemes.contains(&HttpScheme::Bearer);
    if file.subject_claim.is_some() && !has_bearer {
        return Err("`subject-claim` requires \"bearer\" in `authentication`");
    }
    Ok(AuthenticationConfig {
        basic: schemes.contains(&HttpScheme::Basic),
        bearer_claim: has_bearer.then(|| file.subject_claim.as_deref().unwrap_or("sub").to_owned()),
    })
}
