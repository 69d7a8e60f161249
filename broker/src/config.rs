//! The broker's startup configuration (addresses, data directory, memory, limits and defaults) and
//! the results of starting.
//!
//! Every value can be set in a TOML file ([`FileConfig`]); command line flags override the file.
//! Unknown keys are errors, because a misspelt `retention` must not be silently ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use protocol::BrokerId;
use runtime::{IoBackend, ObjectStore};
use security::secret::Secret;
use security::tls::{InterBrokerTls, Trust};
use serde::Deserialize;
pub use storage::{DeviceLimits, Tuning};

mod console;
mod limits;
mod listeners;
mod otlp;
mod recorder;
mod registry;

pub use console::{FileConsole, FileOidc};
pub use limits::Limits;
pub use listeners::{
    FileListener, JwksSource, ListenerConfig, ListenerError, Mechanism, OauthConfig,
    SecurityProtocol, WireProtocol,
};
pub use otlp::FileOtlp;
pub use recorder::RecorderConfig;
pub use registry::{FileRegistry, HttpScheme};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// Decodes the payload of a PushTelemetry request (KIP-714); returns `None` if it is malformed. The
/// broker calls it on the blocking pool.
pub type ClientMetricsDecoder = fn(&[u8]) -> Option<Vec<inspect::clients::ClientMetric>>;

/// A SCRAM user defined in the configuration file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FileUser {
    /// Path of the file that contains the password.
    pub password_file: PathBuf,
}

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is not valid TOML or contains an unknown key.
    #[error("{0}")]
    Syntax(#[from] toml::de::Error),
    /// A size such as `64MiB` could not be parsed.
    #[error("'{0}' is not a size: write a number of bytes, or a number with KiB, MiB, GiB or TiB")]
    Size(String),
    /// An address such as `127.0.0.1:9092` could not be parsed.
    #[error("'{value}' is not an address of the form HOST:PORT: {reason}")]
    Address { value: String, reason: String },
    /// `slow-request-ms` is zero, negative or not finite.
    #[error("slow-request-ms must be a positive number of milliseconds, not {0}")]
    SlowRequest(f64),
    /// The authorization settings are invalid or inconsistent.
    #[error("{0}")]
    Authorization(String),
}

/// A broker's effective configuration, after merging the file and the flags.
#[derive(Debug, Clone)]
pub struct BrokerConfig {
    /// The broker's id, as in Kafka's `broker.id`.
    pub broker_id: BrokerId,
    /// How to reach the cluster's coordinators.
    pub membership: Membership,
    /// The expected cluster id. If `None`, the id is fetched from the coordinators.
    pub cluster_id: Option<String>,
    /// The data directory. Created if it does not exist.
    pub dir: PathBuf,
    /// The directories for partitions, as in Kafka's `log.dirs`; empty for just `dir`. There must
    /// be a shard for each.
    pub log_dirs: Vec<PathBuf>,
    /// Address of the default Kafka listener.
    pub kafka: SocketAddr,
    /// Address of the native protocol listener.
    pub native: SocketAddr,
    /// Address of the HTTP listener for `/metrics` and `/health`.
    pub admin: SocketAddr,
    /// Additional client listeners.
    pub listeners: Vec<ListenerConfig>,
    /// Users whose SCRAM credentials are created at startup if they have none, with their
    /// passwords.
    pub users: Vec<(String, Secret)>,
    /// Host and port advertised to Kafka clients, if different from `kafka`.
    pub advertise: Option<(String, u16)>,
    /// Host and port advertised to native clients and other brokers. Defaults to the host of
    /// `advertise`, or else to `native`.
    pub advertise_native: Option<(String, u16)>,
    /// The broker's rack, as in Kafka's `broker.rack`.
    pub rack: Option<String>,
    /// Number of shards. Each uses one core and has its own executor, journal and cache.
    pub shards: usize,
    /// How many of the shards hold partitions; `None` for all. The others only serve connections.
    pub storage_shards: Option<usize>,
    /// The I/O backend. Defaults to io_uring, or to epoll where io_uring is not permitted.
    pub io: Option<IoBackend>,
    /// Cache memory across all shards, in bytes.
    pub memory_bytes: u64,
    /// The journal's configured size per shard, in bytes.
    pub journal_bytes: u64,
    /// Interval at which all data on disk is read and verified, using at most 2% of the time.
    /// `None` disables scrubbing.
    pub scrub_interval: Option<Duration>,
    /// Accept a non-durable file system such as tmpfs.
    pub any_file_system: bool,
    /// If `None`, the broker does not request metrics from clients.
    pub client_metrics_decoder: Option<ClientMetricsDecoder>,
    /// The object store for tiered topics, if any.
    pub object_storage: Option<ObjectStore>,
    /// Encrypts the credentials in the object store. Without it, they are not backed up.
    pub backup_key: Option<security::backup_key::BackupKey>,
    /// The master keys of delegation tokens. Without them, the tokens are disabled.
    pub token_keys: Option<TokenKeys>,
    /// Broker-wide settings under their Kafka names, e.g. `log.retention.ms`.
    pub kafka_settings: BTreeMap<String, String>,
    /// ACL authorization settings. If `None`, every operation is allowed.
    pub authorization: Option<Authorization>,
    /// Limits on the resources that clients can consume.
    pub limits: Limits,
    /// The flight recorder, which explains slow requests.
    pub recorder: RecorderConfig,
    /// The budgets of each disk, where the operator states them. The others are learned.
    pub disk_limits: DeviceLimits,
    /// Internal sizes of the store; simulations set them very small.
    pub tuning: Tuning,
}

/// The file that permits an empty directory to replace the log directory that had its path.
pub const REPLACEMENT_FILE: &str = "replacement";
/// The file in the first log directory that says why the broker lost its id to another directory.
pub const REPLACED_FILE: &str = "replaced";
/// The file in the first log directory that permits a replaced broker to take its id back once.
pub const TAKEOVER_FILE: &str = "takeover";

/// The number of storage shards that a disk with these budgets can serve; `None` if its operations
/// are not limited. Each shard has a journal of its own, which needs about 1,500 writes a second
/// for a latency of 1 ms, and one core handles about 100 MB a second.
pub fn storage_shards_for(disk: DeviceLimits) -> Option<usize> {
    let for_bandwidth = disk.bytes_per_second.map_or(0, |it| it.div_ceil(100_000_000));
    usize::try_from(disk.iops?.div_ceil(1_500).max(for_bandwidth)).ok()
}

impl BrokerConfig {
    /// The number of shards that hold partitions, which are the first ones.
    pub fn storage_shards(&self) -> usize {
        self.storage_shards.map_or(self.shards, |it| it.min(self.shards)).max(self.log_dirs().len())
    }

    /// The directories for partitions; at least one. Of `n`, shard `s` uses the one at `s % n`.
    pub fn log_dirs(&self) -> &[PathBuf] {
        if self.log_dirs.is_empty() { std::slice::from_ref(&self.dir) } else { &self.log_dirs }
    }

    /// The position in [`Self::log_dirs`] of a shard's directory. The shard with that number is the
    /// directory's first.
    pub(crate) fn directory_of(&self, shard: runtime::ShardId) -> usize {
        shard.index() % self.log_dirs().len()
    }

    /// The shards that use the directory at this position.
    pub(crate) fn shards_of(
        &self,
        directory: usize,
    ) -> impl Iterator<Item = runtime::ShardId> + use<> {
        runtime::ShardId::all(self.shards).skip(directory).step_by(self.log_dirs().len())
    }

    /// How many of those hold partitions.
    pub(crate) fn storage_shards_of(&self, directory: usize) -> usize {
        self.shards_of(directory).filter(|it| it.index() < self.storage_shards()).count()
    }

    /// Maximum lifetime of a SASL session (`connections.max.reauth.ms`). `None` if the session
    /// lasts as long as its connection.
    pub(crate) fn reauth_max(&self) -> Option<Duration> {
        let millis = self.kafka_settings.get("connections.max.reauth.ms")?.trim().parse().ok()?;
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    /// Returns the advertised host and port of an additional listener bound to `at`.
    pub(crate) fn advertised_at(&self, listener: &ListenerConfig, at: SocketAddr) -> (String, u16) {
        let by_name = || self.advertise.as_ref().map(|(host, _)| (host.clone(), at.port()));
        listener.advertise.clone().or_else(by_name).unwrap_or_else(|| connectable_address(at))
    }

    /// Returns the advertised host and port of the Kafka listener and of the native listener, given
    /// their bound addresses.
    ///
    /// The native listener defaults to the advertised Kafka host name. A wildcard address is never
    /// advertised, because clients cannot connect to it.
    pub(crate) fn advertised(
        &self,
        kafka: SocketAddr,
        native: SocketAddr,
    ) -> ((String, u16), (String, u16)) {
        let by_name = self.advertise.as_ref().map(|(host, _)| (host.clone(), native.port()));
        (
            self.advertise.clone().unwrap_or_else(|| connectable_address(kafka)),
            self.advertise_native
                .clone()
                .or(by_name)
                .unwrap_or_else(|| connectable_address(native)),
        )
    }
}

/// The master keys of delegation tokens.
#[derive(Debug, Clone)]
pub struct TokenKeys {
    /// The keys with which the broker starts.
    pub initial: security::delegation::MasterKeys,
    /// The file from which they are reloaded when it changes.
    pub file: Option<PathBuf>,
}

/// Authorizer settings that complement the ACLs stored in the cluster metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, serde::Serialize)]
pub struct Authorization {
    /// Principals such as `User:admin` that may perform any operation regardless of ACLs.
    pub super_users: BTreeSet<String>,
    /// Allows all access to a resource that no ACL matches.
    pub allow_everyone_if_no_acl_found: bool,
    /// Also writes the audit log to an internal topic.
    pub audit_topic: bool,
}

/// Returns `at` as host and port, replacing a wildcard address with `localhost`.
fn connectable_address(at: SocketAddr) -> (String, u16) {
    match at.ip().is_unspecified() {
        true => ("localhost".to_owned(), at.port()),
        false => (at.ip().to_string(), at.port()),
    }
}

/// How a broker reaches its cluster.
#[derive(Debug, Clone)]
pub struct Membership {
    /// The coordinators' addresses as `HOST:PORT`. One reachable coordinator is enough.
    pub coordinators: Vec<String>,
    /// Whether a coordinator runs in this process, with the same settings.
    pub has_embedded_coordinator: bool,
    /// Mutual TLS between nodes. If `None`, any peer that connects to the native listener or to a
    /// coordinator is trusted as a node.
    pub cluster_tls: Option<InterBrokerTls>,
}

impl Membership {
    /// Returns this node's TLS identity and the CA used to verify other nodes.
    pub(crate) fn trust(&self) -> Option<Trust> {
        self.cluster_tls.as_ref().map(|members| members.trust.clone())
    }
}

/// The `[members]` section of a broker's or coordinator's configuration file: mutual TLS between
/// nodes.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FileClusterTls {
    /// PEM file of the CA that signs the certificates of this cluster's nodes. It must not sign any
    /// others.
    pub ca: PathBuf,
    /// PEM file of this node's certificate.
    pub certificate: PathBuf,
    /// PEM file of this node's private key.
    pub key: PathBuf,
}

/// A configuration file. Every key is optional.
///
/// ```toml
/// dir = "/var/lib/corelog"
/// kafka = "0.0.0.0:9092"
/// advertise = "broker-1.example.com:9092"
/// memory = "4GiB"
///
/// [defaults]
/// "log.retention.hours" = "72"
///
/// [limits]
/// connections-max = 2000
/// ```
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct FileConfig {
    /// The id of the cluster that this broker must belong to.
    pub cluster_id: Option<String>,
    /// This broker's id.
    pub id: Option<i32>,
    /// The coordinators' addresses, each as `HOST:PORT`.
    pub coordinators: Vec<String>,
    /// The nodes of `corelog server` that run a coordinator, as `N@HOST:PORT,...`.
    pub quorum: Option<String>,
    /// Listen address of the coordinator embedded in `corelog dev` or `corelog server`, as
    /// `HOST:PORT`.
    pub coordinator: Option<String>,
    /// Address of the metrics and health endpoints of the coordinator in `corelog server`.
    pub coordinator_admin: Option<String>,
    /// The data directory.
    pub dir: Option<PathBuf>,
    /// The directories for partitions, one on each disk. By default, partitions are in `dir`.
    pub log_dirs: Vec<PathBuf>,
    /// Accept a non-durable file system such as tmpfs.
    pub any_file_system: bool,
    /// Address of the default Kafka listener, as `HOST:PORT`.
    pub kafka: Option<String>,
    /// Address of the native protocol listener, as `HOST:PORT`.
    pub native: Option<String>,
    /// Address of the metrics and health endpoints, as `HOST:PORT`.
    pub admin: Option<String>,
    /// Address advertised to clients, as `HOST:PORT`.
    pub advertise: Option<String>,
    /// The broker's rack, as in Kafka's `broker.rack`.
    pub rack: Option<String>,
    /// The URL of the object store for tiered topics: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`,
    /// `az://CONTAINER/PREFIX` or `file:///PATH`.
    pub object_storage: Option<String>,
    /// A file with the key that encrypts users' credentials in the object store. Without it, they
    /// are not backed up.
    pub backup_key_file: Option<PathBuf>,
    /// A file with the master keys of delegation tokens, one per line. It enables the tokens, and
    /// must be the same on all brokers.
    pub delegation_token_key_file: Option<PathBuf>,
    /// Additional client listeners and their security settings.
    pub listeners: Vec<FileListener>,
    /// The schema registry of this broker.
    pub registry: FileRegistry,
    /// The Iceberg service of this broker, which has the same keys as the registry.
    pub iceberg: FileRegistry,
    /// The web console of this broker.
    pub console: FileConsole,
    /// The memory limit of the process that runs the registry and the console, such as `1GiB`. The
    /// default is a quarter of the available memory, at least 256MiB and at most 2GiB.
    pub services_memory: Option<String>,
    /// Users whose SCRAM credentials are created at startup if they have none, keyed by user name.
    pub users: BTreeMap<String, FileUser>,
    /// Mutual TLS between the nodes of the cluster.
    pub members: Option<FileClusterTls>,
    /// Number of shards, one per core.
    pub shards: Option<usize>,
    /// How many of the shards hold partitions. By default, as many as `disk-iops` and
    /// `disk-bandwidth` call for, or all.
    pub storage_shards: Option<usize>,
    /// The I/O backend: `uring`, `epoll` or `glommio`.
    pub io: Option<String>,
    /// Memory for caches, e.g. `2GiB`.
    pub memory: Option<String>,
    /// Maximum size of each shard's journal. Default: `512MiB`.
    pub journal: Option<String>,
    /// The disk's budget of operations per second. Default: learned at run time.
    pub disk_iops: Option<u32>,
    /// The disk's budget of bytes per second, e.g. `125MiB`. Default: learned at run time.
    pub disk_bandwidth: Option<String>,
    /// Minimum time between two small writes to a shard's journal, in milliseconds. Default: 0.
    pub journal_interval_ms: Option<u8>,
    /// Interval at which all data on disk is read and verified, in hours; 0 disables scrubbing.
    /// Default: 24.
    pub scrub_hours: Option<u32>,
    /// The export of slow requests as OpenTelemetry spans.
    pub otlp: Option<FileOtlp>,
    /// Whether clients are requested to push their own metrics (KIP-714). Default: true.
    pub client_telemetry: Option<bool>,
    /// Whether the flight recorder explains slow requests. Default: true.
    pub recorder: Option<bool>,
    /// The time above which a request is slow, in milliseconds. Default: twice the API's median,
    /// from 1 to 100.
    pub slow_request_ms: Option<f64>,
    /// Broker-wide settings under their Kafka names.
    pub defaults: BTreeMap<String, toml::Value>,
    /// Set to `acl` to enforce ACLs. If unset, every operation is allowed.
    pub authorization: Option<String>,
    /// Principals that may perform any operation, such as `User:admin`.
    pub super_users: Vec<String>,
    /// Whether to allow all access to a resource that no ACL matches.
    pub allow_everyone_if_no_acl_found: bool,
    /// Whether the audit log is also written to the topic `__corelog_audit`.
    pub audit_topic: bool,
    /// Limits on the resources that clients can consume.
    pub limits: Limits,
    /// The keys that the file sets under `[limits]`. Others may be derived from the machine.
    #[serde(skip)]
    pub explicit_limits: BTreeSet<String>,
}

impl FileConfig {
    /// Parses the contents of a configuration file.
    ///
    /// # Errors
    /// Returns [`ConfigError::Syntax`], with line and key, if the text is not valid TOML or a key
    /// is unknown.
    // Inlined so that it is compiled in `cli`, which is optimized less: it is 200 KB of code that
    // runs once.
    #[inline]
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let file: Self = toml::from_str(text)?;
        let table: toml::Table = toml::from_str(text)?;
        let limits = table.get("limits").and_then(toml::Value::as_table);
        let explicit_limits = limits.into_iter().flat_map(toml::Table::keys).cloned().collect();
        Ok(Self { explicit_limits, ..file })
    }

    /// Returns the interval set by `scrub-hours`, or `None` if scrubbing is disabled.
    pub fn scrub_interval(&self) -> Option<Duration> {
        let hours = self.scrub_hours.unwrap_or(24);
        (hours > 0).then(|| Duration::from_secs(u64::from(hours) * 3600))
    }

    /// Returns the validated authorization settings, or `None` if authorization is disabled.
    ///
    /// # Errors
    /// Returns [`ConfigError::Authorization`] if `authorization` is not `acl`, a super user is not
    /// a valid principal, or a dependent key is set without `authorization`.
    pub fn authorization(&self) -> Result<Option<Authorization>, ConfigError> {
        let invalid = |what: String| Err(ConfigError::Authorization(what));
        match self.authorization.as_deref() {
            Some("acl") => {}
            Some(other) => {
                return invalid(format!(
                    "authorization = {other:?} is unknown; the only supported value is \"acl\""
                ));
            }
            None if !self.super_users.is_empty() || self.allow_everyone_if_no_acl_found => {
                let what = "without authorization = \"acl\" all operations are allowed, and super-users and \
                            allow-everyone-if-no-acl-found have no effect";
                return invalid(what.to_owned());
            }
            None if self.audit_topic => {
                return invalid("audit-topic needs authorization = \"acl\"".to_owned());
            }
            None => return Ok(None),
        }
        let is_principal = |name: &&String| {
            name.split_once(':').is_some_and(|(kind, name)| !kind.is_empty() && !name.is_empty())
        };
        if let Some(name) = self.super_users.iter().find(|name| !is_principal(name)) {
            return invalid(format!(
                "super-users: {name:?} is not a principal; write \"User:{name}\""
            ));
        }
        Ok(Some(Authorization {
            super_users: self.super_users.iter().cloned().collect(),
            allow_everyone_if_no_acl_found: self.allow_everyone_if_no_acl_found,
            audit_topic: self.audit_topic,
        }))
    }

    /// Returns the `[defaults]` table with every value converted to a string, as in Kafka.
    pub fn settings(&self) -> BTreeMap<String, String> {
        flatten_settings(&self.defaults)
    }
}

/// Converts a `[defaults]` table to Kafka settings. TOML reads an unquoted `log.retention.hours` as
/// nested tables, so their keys are joined with dots again.
pub fn flatten_settings<'a>(
    table: impl IntoIterator<Item = (&'a String, &'a toml::Value)>,
) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    let mut pending: Vec<_> = table.into_iter().map(|(key, it)| (key.clone(), it)).collect();
    while let Some((name, value)) = pending.pop() {
        match value {
            toml::Value::Table(inner) => {
                pending.extend(inner.iter().map(|(key, it)| (format!("{name}.{key}"), it)));
            }
            toml::Value::String(text) => drop(settings.insert(name, text.clone())),
            other => drop(settings.insert(name, other.to_string())),
        }
    }
    settings
}

/// Parses a size: plain bytes, or a number with a binary unit (`KiB`, `MiB`, `GiB`, `TiB`; `K`,
/// `M`, `G`, `T`).
///
/// # Errors
/// Returns [`ConfigError::Size`] if the text is not a size or overflows 64 bits.
pub fn parse_size(text: &str) -> Result<u64, ConfigError> {
    let invalid = || ConfigError::Size(text.to_owned());
    let trimmed = text.trim();
    let digits = trimmed.find(|c: char| !c.is_ascii_digit()).unwrap_or(trimmed.len());
    let (number, unit) = trimmed.split_at_checked(digits).ok_or_else(invalid)?;
    let number: u64 = number.parse().map_err(|_ignored: std::num::ParseIntError| invalid())?;
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" | "kb" => KIB,
        "m" | "mib" | "mb" => MIB,
        "g" | "gib" | "gb" => 1024 * MIB,
        "t" | "tib" | "tb" => 1024 * 1024 * MIB,
        _ => return Err(invalid()),
    };
    number.checked_mul(factor).ok_or_else(invalid)
}

/// Splits an advertised `HOST:PORT` without resolving the host.
///
/// # Errors
/// Returns [`ConfigError::Address`] if the host or port is missing or invalid.
pub fn parse_advertised(value: &str) -> Result<(String, u16), ConfigError> {
    let invalid =
        |reason: &str| ConfigError::Address { value: value.to_owned(), reason: reason.into() };
    let (host, port) =
        value.rsplit_once(':').ok_or_else(|| invalid("the ':' before the port is missing"))?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Err(invalid("the host is empty"));
    }
    let port = port.parse().map_err(|_ignored: std::num::ParseIntError| {
        invalid("the port is not a number below 65536")
    })?;
    Ok((host.to_owned(), port))
}

/// Why a broker failed to start. Displays as one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port is in use, or the address does not belong to this machine.
    #[error("cannot listen for {what}: {error}")]
    Port { what: &'static str, error: io::Error },
    /// One of `[[listeners]]` cannot be opened.
    #[error("listener {name}: {reason}")]
    Listener { name: String, reason: String },
    /// The machine lacks something the broker needs.
    #[error("{0}")]
    Machine(String),
    /// The data directory cannot be used.
    #[error("data directory {}: {reason}", dir.display())]
    Directory { dir: PathBuf, reason: String },
    /// The cluster uses a format level that this release does not support.
    #[error("the cluster's {0}")]
    Formats(String),
    /// A broker-wide setting is unknown or has an invalid value.
    #[error("{0}")]
    Settings(String),
    /// A shard could not start.
    #[error("{0}")]
    Shard(String),
}

/// The bound addresses and identity of a running broker.
#[derive(Debug, Clone)]
pub struct ServingInfo {
    /// Address of the default Kafka listener.
    pub kafka: SocketAddr,
    /// Address of the native protocol listener.
    pub native: SocketAddr,
    /// Address of the metrics and health endpoints.
    pub admin: SocketAddr,
    /// Name and address of each additional listener.
    pub listeners: Vec<(String, SocketAddr)>,
    /// The cluster's id.
    pub cluster_id: String,
    /// Number of shards, one per core.
    pub shards: usize,
    /// The I/O backend of the first shard; `None` in a simulation.
    pub io: Option<IoBackend>,
}

#[cfg(test)]
mod tests;
