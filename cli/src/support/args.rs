//! The connection flags that all client commands share.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// How to reach the cluster; part of every command that talks to one.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ClusterArgs {
    /// Brokers to ask first, separated by commas [default: 127.0.0.1:9092, or :9192 with --protocol native].
    #[arg(long, short = 'b', value_name = "HOST:PORT,...", env = "CORELOG_BOOTSTRAP")]
    pub(crate) bootstrap: Option<String>,
    /// Which protocol to speak [default: kafka].
    #[arg(long, value_enum, value_name = "PROTOCOL")]
    pub(crate) protocol: Option<Protocol>,
    /// Speak TLS with brokers whose certificates these authorities have signed; a file in PEM.
    #[arg(long, value_name = "FILE", env = "CORELOG_CA")]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate to authenticate with, a PEM file.
    #[arg(long, value_name = "FILE", requires_all = ["ca", "certificate_key"], env = "CORELOG_CERTIFICATE")]
    pub(crate) certificate: Option<PathBuf>,
    /// The certificate's private key.
    #[arg(
        id = "certificate_key",
        long = "certificate-key",
        value_name = "FILE",
        env = "CORELOG_CERTIFICATE_KEY"
    )]
    pub(crate) key: Option<PathBuf>,
    /// Log in as this user.
    #[arg(long, value_name = "NAME", env = "CORELOG_USER", requires = "password")]
    pub(crate) user: Option<String>,
    /// The file that the user's password is in.
    #[arg(
        id = "password",
        long = "user-password-file",
        value_name = "FILE",
        env = "CORELOG_USER_PASSWORD_FILE"
    )]
    pub(crate) user_password_file: Option<PathBuf>,
    /// Read bootstrap and protocol from this TOML file; flags win over it, unknown keys are errors.
    #[arg(long, value_name = "FILE", env = "CORELOG_CLIENT_CONFIG")]
    pub(crate) config: Option<PathBuf>,
}

/// The two protocols a broker serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    /// Kafka's own, as every Kafka client speaks it.
    Kafka,
    /// Corelog's native frames.
    Native,
}
