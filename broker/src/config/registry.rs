//! The `[registry]` section of a configuration file. The broker does not use it; the CLI starts the
//! schema registry from it.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Settings of the schema registry; see `docs/user/schema-registry.md`.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct FileRegistry {
    /// The listen address as `HOST:PORT`, or `off`.
    pub address: Option<String>,
    /// The certificate chain for HTTPS, in PEM.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`, in PEM.
    pub key: Option<PathBuf>,
    /// The accepted authentication schemes. The default is `basic` if `user` is set, else none.
    pub authentication: Option<Vec<HttpScheme>>,
    /// The claim of a bearer token that holds the user name. The default is `sub`.
    pub subject_claim: Option<String>,
    /// Host names, with an optional port, that are accepted besides `localhost` and IP addresses.
    /// If it is empty, only a registry on loopback without authentication checks the name.
    pub hosts: Vec<String>,
    /// Maximum number of open HTTP connections. The default is 1024, or 1/4 of the open file limit
    /// if that is less.
    pub connections_max: Option<usize>,
    /// Time after which an idle HTTP connection is closed, in milliseconds. The default is 30000.
    pub idle_ms: Option<u32>,
    /// The Kafka listeners that the registry connects to, as `HOST:PORT,...`.
    pub bootstrap: Option<String>,
    /// The CA of the brokers' certificates, in PEM. Enables TLS for `bootstrap`.
    pub ca: Option<PathBuf>,
    /// The SCRAM user that the registry authenticates as.
    pub user: Option<String>,
    /// The file with the password of `user`.
    pub password_file: Option<PathBuf>,
}

/// An HTTP authentication scheme.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HttpScheme {
    /// A user name and a password (RFC 7617).
    Basic,
    /// An OAuth token (RFC 6750).
    Bearer,
}
