//! The `[console]` section of the configuration file.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Settings of the web console; see `docs/user/console.md`.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct FileConsole {
    /// The listen address as `HOST:PORT`, or `off`.
    pub address: Option<String>,
    /// The certificate chain for HTTPS, in PEM.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`, in PEM.
    pub key: Option<PathBuf>,
    /// Kafka listeners with SCRAM-SHA-512, as `HOST:PORT,...`. If set, users must sign in.
    pub bootstrap: Option<String>,
    /// The CA of the certificates of `bootstrap` and `registry`, in PEM. Enables TLS to brokers.
    pub ca: Option<PathBuf>,
    /// Allows a non-loopback `address` without `bootstrap`.
    pub allow_anonymous: bool,
    /// Rejects every change.
    pub read_only: bool,
    /// Host names, with an optional port, under which browsers reach the console.
    pub hosts: Vec<String>,
    /// The URL of the schema registry. The default is the registry of this broker.
    pub registry: Option<String>,
    /// The bytes per second that all searches, counts and exports read together, such as `50MB`.
    pub scan_rate: Option<String>,
}
