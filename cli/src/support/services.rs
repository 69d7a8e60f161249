//! The services process: a child of the broker that runs the schema registry, the console and the
//! Iceberg service, so that their crashes and memory use cannot stop the broker (decision 0038).
//!
//! The broker owns the listeners. It passes each accepted connection over a Unix socket, which is
//! the child's standard input. The child sends one byte when it is ready, and then the heartbeats
//! of each service's thread.

pub(crate) mod child;
pub(crate) mod standalone;
pub(crate) mod supervisor;

use std::ffi::OsString;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use client::ClusterConfig;
use serde::{Deserialize, Serialize};
use service_http::StartError;

use crate::support::console::ConsoleSettings;
use crate::support::http_service::HttpSettings;
use crate::support::iceberg::IcebergSettings;
use crate::support::logs::LogArgs;

/// The environment variable with the child's [`ServicesConfig`] and [`LocalBroker`], as JSON.
const CONFIG_VARIABLE: &str = "CORELOG_SERVICES_CONFIG";
/// How often each service sends a heartbeat, and the broker checks the process.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of the services process. They name the files with secrets, but contain none.
#[derive(Serialize, Deserialize)]
pub(crate) struct ServicesConfig {
    pub(crate) registry: Option<HttpSettings>,
    pub(crate) console: Option<ConsoleSettings>,
    pub(crate) iceberg: Option<IcebergSettings>,
    /// The directory against which relative paths are resolved.
    pub(crate) folder: OsString,
    /// The name of the I/O backend; `None` selects it automatically.
    pub(crate) io: Option<String>,
    pub(crate) memory_bytes: u64,
    pub(crate) log: LogArgs,
}

/// The byte that identifies the service of a connection or a heartbeat.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Service {
    Registry = 0,
    Console = 1,
    Iceberg = 2,
}

impl Service {
    /// The name of its section in a configuration file.
    pub(crate) const fn section(self) -> &'static str {
        match self {
            Self::Registry => "registry",
            Self::Console => "console",
            Self::Iceberg => "iceberg",
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Registry => "schema registry",
            Self::Console => "console",
            Self::Iceberg => "Iceberg catalog",
        }
    }
}

/// The Kafka listener of the broker that a service belongs to.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LocalBroker {
    pub(crate) address: String,
    pub(crate) advertised: Option<String>,
}

impl LocalBroker {
    /// Makes this broker the bootstrap server of `cluster`, unless that has one.
    pub(crate) fn complete(&self, mut cluster: ClusterConfig) -> ClusterConfig {
        if cluster.bootstrap.is_empty() {
            // The advertised address may be unreachable from here, as in a container.
            let Self { address, advertised } = self.clone();
            cluster.address_overrides.extend(advertised.zip(Some(address.clone())));
            cluster.bootstrap = vec![address];
        }
        cluster
    }
}

/// The listening socket of a service.
pub(crate) struct HttpListener {
    service: Service,
    pub(crate) socket: TcpListener,
    /// The base URL, such as `http://127.0.0.1:8081`.
    pub(crate) url: String,
    /// The default address and why it could not be bound, if a free port is used instead.
    unavailable: Option<(SocketAddr, io::Error)>,
}

impl HttpListener {
    /// Binds `address`. If it is only a default and is in use, binds a free port instead.
    pub(crate) fn bind(
        service: Service,
        address: SocketAddr,
        is_default: bool,
        is_https: bool,
    ) -> Result<Self, StartError> {
        let (socket, unavailable) = match TcpListener::bind(address) {
            Err(error) if is_default => {
                (TcpListener::bind((address.ip(), 0)), Some((address, error)))
            }
            bound => (bound, None),
        };
        let socket = socket.map_err(|error| StartError::Bind { address, error })?;
        let url = format!("{}://{}", if is_https { "https" } else { "http" }, socket.local_addr()?);
        Ok(Self { service, socket, url, unavailable })
    }

    /// The URL under which processes on this host reach the service.
    pub(crate) fn local_url(&self) -> String {
        self.url.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:")
    }

    /// Logs the address. Call it late, so that a failed start prints nothing but its error.
    pub(crate) fn log_address(&self) {
        let name = self.service.name();
        if let Some((address, error)) = &self.unavailable {
            tracing::info!(%error, "{address} is unavailable; the {name} uses a free port");
        }
        tracing::info!("{name} listening on {}", self.url);
    }
}
