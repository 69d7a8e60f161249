//! The `[otlp]` section of a configuration file. The broker does not use it; the CLI starts the
//! exporter from it.

use std::path::PathBuf;

use serde::Deserialize;

/// Settings of the export of slow requests as spans; see `docs/user/latency.md`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FileOtlp {
    /// The collector's base URL for OTLP over HTTP, such as `http://127.0.0.1:4318`.
    pub endpoint: String,
    /// The CA of the collector's certificate, in PEM. The default is the system's trust store.
    pub endpoint_ca: Option<PathBuf>,
    /// A file with additional HTTP headers, one `Name: value` per line.
    pub headers_file: Option<PathBuf>,
    /// Shorter incidents are not exported. The default is 10.
    pub min_duration_ms: Option<u32>,
    /// The Kafka listeners that the exporter connects to, as `HOST:PORT,...`.
    pub bootstrap: Option<String>,
    /// The CA of the brokers' certificates, in PEM. Enables TLS for `bootstrap`.
    pub ca: Option<PathBuf>,
    /// The SCRAM user that the exporter authenticates as.
    pub user: Option<String>,
    /// The file with the password of `user`.
    pub password_file: Option<PathBuf>,
}
